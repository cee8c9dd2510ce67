package disk

import (
	"bytes"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Text returns the content of a text file as UTF-8 with Unix line ends, however an editor or a shell saved it. It
// decodes UTF-16, which Windows PowerShell writes for a redirection, and removes byte order marks, including those in
// the middle of concatenated files.
func Text(b []byte) []byte {
	b, _, _ = transform.Bytes(unicode.BOMOverride(transform.Nop), b) // these replace what is invalid, and never fail
	b = bytes.ReplaceAll(b, []byte("\ufeff"), nil)
	b = bytes.ReplaceAll(b, []byte("\r\n"), []byte("\n"))
	return bytes.ReplaceAll(b, []byte("\r"), []byte("\n"))
}

// IsUTF16 reports whether a file begins with the byte order mark of UTF-16. UTF-8 must not be appended to such a file.
func IsUTF16(b []byte) bool {
	return bytes.HasPrefix(b, []byte{0xFF, 0xFE}) || bytes.HasPrefix(b, []byte{0xFE, 0xFF})
}
