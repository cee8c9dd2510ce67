package disk

import (
	"fmt"
	"io"
	"os"
)

const maxInput = 16 << 20

// ReadInput reads a file that a user has named, such as settings, a certificate or a script. It refuses a file that is
// far too large for any of these, and works on pipes. Text decodes the result.
func ReadInput(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxInput+1))
	if len(b) > maxInput {
		return nil, fmt.Errorf("%s is larger than %d MiB; check that it is the right file", path, maxInput>>20)
	}
	return b, err
}
