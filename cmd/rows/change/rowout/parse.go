package rowout

import (
	"errors"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"
)

var (
	singleQuoted = regexp.MustCompile(`^(?:'[^']*')+$`)
	doubleQuoted = regexp.MustCompile(`^"[^"]*"$`) // as in JSON and CSV
)

// ParseValue reads the value of a key as Value prints it, also after a shell has removed its quotes. It fails for NULL,
// and for a value that was cut.
func ParseValue(text string) (string, error) {
	hasDots := strings.HasPrefix(text, "...") || strings.HasSuffix(text, "...")
	switch {
	case text == "NULL":
		return "", errors.New("NULL cannot identify a row; use other columns")
	case hasDots && utf8.RuneCountInString(text) > valueWidth, hasDots && singleQuoted.MatchString(strings.Trim(text, ".")):
		return "", errors.New("the dots mark a value that was cut for the terminal; -o json and -o csv print it whole")
	case singleQuoted.MatchString(text):
		return unescape(strings.ReplaceAll(text[1:len(text)-1], "''", "'")), nil
	case doubleQuoted.MatchString(text):
		return unescape(text[1 : len(text)-1]), nil
	case strings.HasPrefix(text, "'"):
		return "", errors.New("the value begins with a quote, but does not end with the closing one")
	}
	return unescape(text), nil
}

// unescape reverses the escapes of Value. It does not change a text that Value would not have printed, such as
// C:\Users, nor a bytea as PostgreSQL writes it.
func unescape(text string) string {
	if strings.HasPrefix(text, `\x`) {
		return text
	}
	value, err := strconv.Unquote(`"` + strings.ReplaceAll(text, `"`, `\"`) + `"`)
	if err != nil || Escape(strings.ReplaceAll(value, `\`, `\\`)) != text {
		return text
	}
	return value
}
