package stream

import (
	"fmt"
	"strings"

	"everpage/wal/disk"
)

// WithPasswordFile is WithPassword for the password in a file. The end of its line is not part of it.
func WithPasswordFile(conninfo, file string) (string, error) {
	content, err := disk.ReadInput(file)
	if err != nil {
		return "", err
	}
	password := strings.TrimRight(string(disk.Text(content)), "\r\n")
	if password == "" || strings.ContainsAny(password, "\r\n\x00") {
		return "", fmt.Errorf("%s must contain the password on one line, and nothing else", file)
	}
	return WithPassword(conninfo, password)
}
