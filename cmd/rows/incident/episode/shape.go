package episode

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// This file compares and describes the shapes of transactions, with the columns that their updates changed.

// variantRatio is how many writes a variant must share for each one that differs. So many rarely coincide unless the same
// code made them.
const variantRatio = 2

// Column is a column of a family of tables.
type Column struct{ Family, Name string }

// Shape is what a transaction wrote. Both lists are sorted.
type Shape struct {
	Writes  []Activity
	Columns []Column
}

// String returns a phrase such as "insert into journals, update tickets (status, updated_at)", without the database.
func (s Shape) String() string {
	var phrases []string
	for _, w := range s.Writes {
		var columns []string
		for _, column := range s.Columns {
			if column.Family == w.Family && w.Verb == Update {
				columns = append(columns, column.Name)
			}
		}
		phrase := w.Verb.String() + " " + strings.TrimPrefix(w.Family, w.Database+".")
		if len(columns) > 0 {
			phrase += " (" + strings.Join(columns, ", ") + ")"
		}
		phrases = append(phrases, phrase)
	}
	return strings.Join(phrases, ", ")
}

func (s *Shape) updates() bool {
	return slices.ContainsFunc(s.Writes, func(w Activity) bool { return w.Verb == Update })
}

func (s *Shape) sharesWrite(o *Shape) bool { return countShared(s.Writes, o.Writes) > 0 }

// resembles reports whether two shapes have more writes and columns in common than not.
func (s *Shape) resembles(o *Shape) bool {
	shared := countShared(s.Writes, o.Writes) + countShared(s.Columns, o.Columns)
	different := len(s.Writes) + len(s.Columns) + len(o.Writes) + len(o.Columns) - 2*shared
	return shared > different
}

// isVariantOf reports whether two shapes change the same columns, and differ at most in a few of many writes.
func (s *Shape) isVariantOf(o *Shape) bool {
	shared := countShared(s.Writes, o.Writes)
	different := len(s.Writes) + len(o.Writes) - 2*shared
	return shared > variantRatio*different && slices.Equal(s.Columns, o.Columns)
}

// Beside describes a shape for a reader who knows another, as in "the same with insert into mails".
func (s Shape) Beside(known Shape) string {
	const writesNamed = 3 // so that several shapes fit a sentence
	switch {
	case s.isVariantOf(&known):
	case len(s.Writes) > writesNamed:
		return fmt.Sprintf("%s and %d more", Shape{s.Writes[:writesNamed], s.Columns}, len(s.Writes)-writesNamed)
	default:
		return s.String()
	}
	text := "the same"
	if added := s.without(known); len(added.Writes) > 0 {
		text += " with " + added.String()
	}
	if missing := known.without(s); len(missing.Writes) > 0 {
		text += " without " + missing.String()
	}
	if slices.Equal(s.Writes, known.Writes) {
		text += " at another size or pace"
	}
	return text
}

func (s Shape) without(o Shape) Shape {
	return Shape{Writes: slices.DeleteFunc(slices.Clone(s.Writes), func(w Activity) bool { return slices.Contains(o.Writes, w) })}
}

func countShared[T comparable](a, b []T) (n int) {
	for _, element := range a {
		if slices.Contains(b, element) {
			n++
		}
	}
	return n
}

// shapes keeps one copy of each shape, so that equal shapes are equal pointers.
type shapes map[string]*Shape

func (known shapes) of(writes []Activity, columns []Column) *Shape {
	writes = slices.Compact(slices.SortedFunc(slices.Values(writes), compareActivities))
	columns = slices.Compact(slices.SortedFunc(slices.Values(columns), func(a, b Column) int {
		return cmp.Or(cmp.Compare(a.Family, b.Family), cmp.Compare(a.Name, b.Name))
	}))
	var key []byte
	for _, w := range writes {
		key = append(key, w.Family...)
		key = append(key, 0, byte(w.Verb))
	}
	for _, c := range columns {
		key = fmt.Appendf(key, "%s\x00%s\x00", c.Family, c.Name)
	}
	if known[string(key)] == nil {
		known[string(key)] = &Shape{Writes: writes, Columns: columns}
	}
	return known[string(key)]
}
