package datadir

import (
	"regexp"
	"strings"
)

// Purpose says what a restore was asked for. It follows the reason in the timeline history file, from which the nodes
// learn it even after a recovery. Restores of releases before 0.7 have the zero Purpose.
type Purpose struct {
	Latest   bool   // it was given no target, so it is meant to have every commit
	TakeOver string // ID of the take-over whose successor it is
}

const (
	latestMark   = ", latest"
	takeOverMark = ", take-over "
)

// TakeOverID matches the ID of a take-over.
var TakeOverID = regexp.MustCompile(`^[0-9a-z]{1,32}$`)

// String returns the suffix of the reason.
func (p Purpose) String() string {
	suffix := ""
	if p.Latest {
		suffix += latestMark
	}
	if p.TakeOver != "" {
		suffix += takeOverMark + p.TakeOver
	}
	return suffix
}

// ParsePurpose finds the purpose in the reason of a restore.
func ParsePurpose(reason string) Purpose {
	p := Purpose{Latest: strings.Contains(reason, latestMark)}
	_, rest, _ := strings.Cut(reason, takeOverMark)
	if id, _, _ := strings.Cut(rest, ","); TakeOverID.MatchString(id) {
		p.TakeOver = id
	}
	return p
}
