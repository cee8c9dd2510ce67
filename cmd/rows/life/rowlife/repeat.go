package rowlife

import (
	"regexp"
	"slices"
	"strings"
)

// This file recognizes an update that may be the statement which was meant, run after the one without WHERE. Such an
// update stores the values that the row has already, so the history shows no change, except in stamps. A stamp is a column
// that a trigger or an ORM sets in every update.
//
// After X: banned = true, edited = now(), another transaction changes:
//
//	edited          may repeat X: it is a time, and X set it too
//	updated_at      may repeat X: its name shows a stamp, which X may have bypassed
//	name, edited    does not: it has a purpose of its own
//	last_login      does not: X did not set that time
//
// To take a column for a stamp only ever keeps a value from being reverted.

// Stamp says when a column counts as a stamp.
type Stamp byte

// The values of Stamp.
const (
	NoStamp         Stamp = iota
	StampIfSelected       // if a selected transaction changed it in the row
	AlwaysStamp
)

var stampName = regexp.MustCompile(`(?i)update|modif|changed|touched|mtime|^write_(date|uid)$|^(lock|row)?_*version$|^etag$`)

// StampOf judges a column by its name, and by its type as format_type prints it.
func StampOf(name, typ string) Stamp {
	switch {
	case stampName.MatchString(name):
		return AlwaysStamp
	case strings.HasPrefix(typ, "timestamp"), typ == "tstzrange":
		return StampIfSelected
	}
	return NoStamp
}

// MayRepeatSelected reports whether one of the event's updates may repeat a selected statement. It may if it changed no
// value, or if it changed a stamp, and otherwise only generated columns and those that selected reports as changed
// before it.
func (e *Event) MayRepeatSelected(columns []Column, selected func(column int) bool) bool {
	isStamp := func(i int) bool {
		return columns[i].Stamp == AlwaysStamp || (columns[i].Stamp == StampIfSelected && selected(i))
	}
	isOwnWork := func(i int) bool { return !isStamp(i) && !selected(i) && !columns[i].Generated }
	return e.HasNoOpUpdate || slices.ContainsFunc(e.ChangedPerUpdate, func(changed []int) bool {
		return slices.ContainsFunc(changed, isStamp) && !slices.ContainsFunc(changed, isOwnWork)
	})
}
