package series

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// This file compares and describes the shapes and the sizes of transactions.

// sizeRatio is the factor by which the rows of alike transactions may differ. The batches of a job vary, but a statement
// that rewrites what a whole job wrote is not one of them.
const sizeRatio = 10

// variantRatio is how many writes a variant must share for each one that differs. So many rarely coincide unless the same
// code made them.
const variantRatio = 2

// Shape is what a transaction wrote. Both lists are sorted.
type Shape struct {
	Writes  []Write
	Columns []string // as "table.column"
}

// String returns a phrase such as "insert into journals, update tickets (status, updated_at)".
func (s Shape) String() string {
	var phrases []string
	for _, w := range s.Writes {
		var columns []string
		for _, column := range s.Columns {
			if name, ok := strings.CutPrefix(column, w.Table+"."); ok && w.Kind == Update {
				columns = append(columns, name)
			}
		}
		phrase := w.String()
		if len(columns) > 0 {
			phrase += " (" + strings.Join(columns, ", ") + ")"
		}
		phrases = append(phrases, phrase)
	}
	return strings.Join(phrases, ", ")
}

func (s *Shape) updates() bool {
	return slices.ContainsFunc(s.Writes, func(w Write) bool { return w.Kind == Update })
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
	return Shape{Writes: slices.DeleteFunc(slices.Clone(s.Writes), func(w Write) bool { return slices.Contains(o.Writes, w) })}
}

func countShared[T comparable](a, b []T) (n int) {
	for _, element := range a {
		if slices.Contains(b, element) {
			n++
		}
	}
	return n
}

// similarSize reports whether both transactions are small, or both are large and within sizeRatio of each other.
func similarSize(a, b *entry) bool { return max(a.Rows, b.Rows) <= sizeRatio*min(a.Rows, b.Rows) }

// shapes keeps one copy of each shape, so that equal shapes are equal pointers.
type shapes map[string]*Shape

func (known shapes) of(writes []Write, columns []string) *Shape {
	writes = slices.Clone(writes)
	slices.SortFunc(writes, func(a, b Write) int { return cmp.Or(cmp.Compare(a.Table, b.Table), cmp.Compare(a.Kind, b.Kind)) })
	writes = slices.Compact(writes)
	columns = slices.Compact(slices.Sorted(slices.Values(columns)))
	var key []byte
	for _, w := range writes {
		key = append(key, w.Table...)
		key = append(key, 0, byte(w.Kind))
	}
	key = append(key, strings.Join(columns, "\x00")...)
	if known[string(key)] == nil {
		known[string(key)] = &Shape{Writes: writes, Columns: columns}
	}
	return known[string(key)]
}
