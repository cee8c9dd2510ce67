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
// A time with a longer name may be the row's stamp (page_touched), or belong to a task of its own (page_links_updated).
// If X set one time with the name of a stamp, it did not bypass the stamps. Such a time that it left alone is then none.
//
// Here, to take a column for a stamp only ever keeps a value from being reverted. A merge also goes on past a later
// change of a stamp, so it warns of those that only their type suggests.

// Stamp says when a column counts as a stamp.
type Stamp byte

// The values of Stamp.
const (
	NoStamp         Stamp = iota
	StampIfSelected       // if a selected transaction changed it in the row
	AlwaysStamp           // it has the name of a stamp, and is no time
	PlainTime             // always: it is a time whose name says only that the row was written
	QualifiedTime         // unless the selected transactions changed a PlainTime or QualifiedTime, but not this one
)

// IsNamed reports whether the column's name shows the stamp.
func (s Stamp) IsNamed() bool { return s != NoStamp && s != StampIfSelected }

var stampName = regexp.MustCompile(`(?i)update|modif|changed|touched|mtime|^write_(date|uid)$|^(lock|row)?_*version$|^etag$`)

var plainTimeName = regexp.MustCompile(`(?i)^(_|row|last|date|time|at|on|updated?|modified|changed|touched|mtime|write)+$`)

// StampOf judges a column by its name, and by its type as format_type prints it.
func StampOf(name, typ string) Stamp {
	isNamed := stampName.MatchString(name)
	isTime := strings.HasPrefix(typ, "timestamp") || typ == "tstzrange"
	switch {
	case isNamed && !isTime:
		return AlwaysStamp
	case isNamed && plainTimeName.MatchString(name):
		return PlainTime
	case isNamed:
		return QualifiedTime
	case isTime:
		return StampIfSelected
	}
	return NoStamp
}

// MayRepeatSelected reports whether one of the event's updates may repeat a selected statement. It may if it changed no
// value, or if it changed a stamp, and otherwise only generated columns and those that selected reports as changed
// before it.
func (e *Event) MayRepeatSelected(columns []Column, selected func(column int) bool) bool {
	isStamp := func(i int) bool {
		switch columns[i].Stamp {
		case AlwaysStamp, PlainTime:
			return true
		case QualifiedTime:
			return selected(i) || !setsNamedTime(columns, selected)
		case StampIfSelected:
			return selected(i)
		}
		return false
	}
	isOwnWork := func(i int) bool { return !isStamp(i) && !selected(i) && !columns[i].Generated }
	return e.HasNoOpUpdate || slices.ContainsFunc(e.ChangedPerUpdate, func(changed []int) bool {
		return slices.ContainsFunc(changed, isStamp) && !slices.ContainsFunc(changed, isOwnWork)
	})
}

// setsNamedTime reports whether the selected transactions changed a time that has the name of a stamp.
func setsNamedTime(columns []Column, selected func(column int) bool) bool {
	for i, c := range columns {
		if (c.Stamp == PlainTime || c.Stamp == QualifiedTime) && selected(i) {
			return true
		}
	}
	return false
}
