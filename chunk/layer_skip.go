package chunk

import (
	"bufio"
	"fmt"
	"io"

	"everpage/chunk/format"
)

// SkipLayer reads one layer from a stream of several, and returns its header. It verifies the layer's framing, but not
// its tables.
func SkipLayer(in *bufio.Reader) (l Layer, err error) {
	magic := make([]byte, len(layerMagic))
	if _, err := io.ReadFull(in, magic); err != nil {
		return l, truncated(err)
	}
	if string(magic) != layerMagic && string(magic) != plainMagic {
		return l, ErrFormat
	}
	if err := readJSON(in, &l); err != nil {
		return l, err
	}
	for {
		tag, err := in.ReadByte()
		if err != nil {
			return l, truncated(err)
		}
		if tag == tagEnd {
			break
		}
		if tag != tagTable {
			return l, fmt.Errorf("%w: unknown tag %q", format.ErrShape, tag)
		}
		size, err := readLength(in, maxTableBytes)
		if err != nil {
			return l, err
		}
		if _, err := in.Discard(int(size) + 1); err != nil { // a tag follows each table
			return l, truncated(err)
		}
	}
	var end layerEnd
	if err := readJSON(in, &end); err != nil {
		return l, err
	}
	l.Empty = end.Versions == 0 && !l.Metadata
	_, err = in.Discard(4 + len(layerFoot))
	return l, truncated(err)
}
