package stream

import (
	"strings"

	"github.com/xdg-go/stringprep"
	"golang.org/x/text/unicode/norm"
)

// SCRAMPassword returns the form of a password that PostgreSQL hashes for SCRAM. The error is always nil.
//
// That is SASLprep as PostgreSQL applies it, which turns "²" into "2". A zero-width space counts as a space, the characters
// are checked before they are normalized, and a password that fails the check stays as it is.
func SCRAMPassword(password string) (string, error) {
	profile := stringprep.SASLprep
	profile.Normalize = false
	mapped, err := profile.Prepare(strings.ReplaceAll(password, "\u200b", " "))
	if err != nil || mapped == "" {
		return password, nil
	}
	return norm.NFKC.String(mapped), nil
}
