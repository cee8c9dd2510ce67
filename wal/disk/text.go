package disk

import (
	"bytes"
	"encoding/binary"
	"unicode/utf16"
)

// Text returns the content of a text file as UTF-8 with Unix line ends, however an editor or a shell saved it. It
// decodes UTF-16, which Windows PowerShell writes for a redirection, and removes byte order marks, including those in
// the middle of concatenated files.
func Text(b []byte) []byte {
	if order := utf16Order(b); order != nil {
		units := make([]uint16, len(b)/2)
		for i := range units {
			units[i] = order.Uint16(b[2*i:])
		}
		b = []byte(string(utf16.Decode(units)))
	}
	b = bytes.ReplaceAll(b, []byte("\ufeff"), nil)
	b = bytes.ReplaceAll(b, []byte("\r\n"), []byte("\n"))
	return bytes.ReplaceAll(b, []byte("\r"), []byte("\n"))
}

// IsUTF16 reports whether a file begins with the byte order mark of UTF-16. UTF-8 must not be appended to such a file.
func IsUTF16(b []byte) bool { return utf16Order(b) != nil }

func utf16Order(b []byte) binary.ByteOrder {
	switch {
	case bytes.HasPrefix(b, []byte{0xFF, 0xFE}):
		return binary.LittleEndian
	case bytes.HasPrefix(b, []byte{0xFE, 0xFF}):
		return binary.BigEndian
	}
	return nil
}
