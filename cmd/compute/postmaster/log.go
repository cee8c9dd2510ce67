package postmaster

import (
	"bytes"
	"io"
	"os"
	"strings"
)

// LastLines are the last lines of a log that tell of an error, or else its last line.
func LastLines(path string) string {
	f, err := os.Open(path)
	if err != nil {
		return err.Error()
	}
	defer f.Close()
	const tail = 8 << 10
	if info, err := f.Stat(); err == nil && info.Size() > tail {
		_, _ = f.Seek(-tail, io.SeekEnd)
	}
	b, err := io.ReadAll(f)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(bytes.ToValidUTF8(b, []byte("?")))), "\n")
	for i := len(lines) - 1; i >= 0; i-- {
		for _, level := range []string{"PANIC:", "FATAL:", "ERROR:"} {
			if at := strings.Index(lines[i], level); at >= 0 {
				text := strings.TrimSpace(lines[i][at+len(level):])
				if strings.HasSuffix(text, "contains errors") && i > 0 { // in a configuration file, which the line before names
					_, why, _ := strings.Cut(lines[i-1], "LOG:")
					text += ": " + strings.TrimSpace(why)
				}
				for _, more := range lines[i+1:] {
					if _, after, ok := strings.Cut(more, "HINT:"); ok {
						text += "; " + strings.TrimSpace(after)
					}
				}
				return text
			}
		}
	}
	return lines[len(lines)-1]
}
