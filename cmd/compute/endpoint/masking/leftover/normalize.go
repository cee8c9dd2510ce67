package leftover

import (
	"bytes"
	"encoding/hex"
	"html"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"
)

// normalize returns a form of text that is the same however a copy of it was quoted. It decodes the escapes of JSON,
// arrays, URLs and HTML, composes accents, and lowers the case. Each run of white space and double quotes becomes one
// space, or none at either end. Each run of apostrophes, which SQL doubles, becomes one. The result reuses buffer.
func normalize(buffer, text []byte) []byte {
	if bytes.ContainsRune(text, '%') {
		text = decodePercents(text)
	}
	out := buffer[:0]
	for len(text) > 0 {
		r, size := rune(text[0]), 1
		if r == '\\' {
			r, size = decodeEscape(text)
		} else if r >= utf8.RuneSelf {
			r, size = decodeRune(text)
		}
		if r == '&' {
			var more int
			r, more = decodeEntity(text[size:])
			size += more
		}
		text = text[size:]
		if r == '\'' && bytes.HasSuffix(out, []byte("'")) {
			continue
		}
		if r != '"' && !unicode.IsSpace(r) {
			out = utf8.AppendRune(out, r)
		} else if len(out) > 0 && out[len(out)-1] != ' ' {
			out = append(out, ' ')
		}
	}
	composed := norm.NFC.Bytes(bytes.TrimSuffix(out, []byte(" ")))
	return append(out[:0], bytes.ToLower(composed)...)
}

// decodeRune takes a byte that is not UTF-8 as Latin-1. In other encodings, equal bytes still give equal results.
func decodeRune(text []byte) (r rune, size int) {
	r, size = utf8.DecodeRune(text)
	if size == 1 {
		return rune(text[0]), 1
	}
	return r, size
}

// decodeEscape decodes the escape at the start of text. Any number of backslashes count as one, because each level of
// nested quoting doubles them.
func decodeEscape(text []byte) (r rune, size int) {
	if r, size = decodeUTF16(text); size > 0 {
		if !utf16.IsSurrogate(r) {
			return r, size
		}
		low, lowSize := decodeUTF16(text[size:])
		return utf16.DecodeRune(r, low), size + lowSize
	}
	rest := bytes.TrimLeft(text, `\`)
	backslashes := len(text) - len(rest)
	if len(rest) == 0 {
		return ' ', backslashes
	}
	switch rest[0] {
	case 'n', 'r', 't':
		return ' ', backslashes + 1
	case '/', '\'':
		return rune(rest[0]), backslashes + 1
	}
	return ' ', backslashes
}

// decodeUTF16 decodes \uXXXX at the start of text. The size is 0 if there is none.
func decodeUTF16(text []byte) (r rune, size int) {
	const length = len("uXXXX")
	rest := bytes.TrimLeft(text, `\`)
	backslashes := len(text) - len(rest)
	if backslashes == 0 || len(rest) < length || rest[0] != 'u' {
		return 0, 0
	}
	var unit [2]byte
	if _, err := hex.Decode(unit[:], rest[1:length]); err != nil {
		return 0, 0
	}
	return rune(unit[0])<<8 | rune(unit[1]), backslashes + length
}

// decodeEntity decodes what follows the ampersand of an HTML entity. If that is no entity, it returns the ampersand and 0.
func decodeEntity(text []byte) (r rune, size int) {
	const longest = len("#x10FFFF;")
	size = bytes.IndexByte(text[:min(len(text), longest)], ';') + 1
	decoded := []rune(html.UnescapeString("&" + string(text[:size])))
	if len(decoded) != 1 {
		return '&', 0
	}
	return decoded[0], size
}

// decodePercents replaces each %XX. Unlike url.PathUnescape, it accepts other percent signs.
func decodePercents(text []byte) []byte {
	out := make([]byte, 0, len(text))
	for len(text) > 0 {
		if text[0] == '%' && len(text) >= 3 {
			if decoded, err := hex.AppendDecode(out, text[1:3]); err == nil {
				out = decoded
				text = text[3:]
				continue
			}
		}
		out = append(out, text[0])
		text = text[1:]
	}
	return out
}
