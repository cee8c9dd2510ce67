package disk

import "testing"

func TestText(t *testing.T) {
	for name, saved := range map[string]string{
		"plain":        "a\né\n",
		"UTF-8 mark":   "\ufeffa\r\né\r\n",
		"concatenated": "\ufeffa\n\ufeffé\n",
		"CR":           "a\ré\r",
		"UTF-16LE":     "\xff\xfea\x00\r\x00\n\x00\xe9\x00\r\x00\n\x00",
		"UTF-16BE":     "\xfe\xff\x00a\x00\n\x00\xe9\x00\n",
	} {
		if got := string(Text([]byte(saved))); got != "a\né\n" {
			t.Errorf("%s: %q", name, got)
		}
	}
}
