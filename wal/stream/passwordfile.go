package stream

import (
	"fmt"
	"slices"
	"strings"

	"everpage/wal/disk"
)

// WithPasswordFile is WithPassword for the password in a file. The end of its line is not part of it, and neither are
// blank lines around it.
func WithPasswordFile(conninfo, file string) (string, error) {
	password, err := ReadPassword(file)
	if err != nil {
		return "", err
	}
	return WithPassword(conninfo, password)
}

// ReadPassword returns the only line of a file.
func ReadPassword(file string) (string, error) {
	content, err := disk.ReadInput(file)
	if err != nil {
		return "", err
	}
	lines := strings.FieldsFunc(string(disk.Text(content)), func(r rune) bool { return r == '\r' || r == '\n' })
	if len(lines) > 1 { // the only line is the password, even if it has only blanks
		lines = slices.DeleteFunc(lines, func(line string) bool { return strings.TrimSpace(line) == "" })
	}
	if len(lines) != 1 || strings.Contains(lines[0], "\x00") {
		return "", fmt.Errorf("%s must contain the password on one line, and nothing else", file)
	}
	return lines[0], nil
}
