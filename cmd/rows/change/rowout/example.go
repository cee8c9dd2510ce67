package rowout

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"unicode/utf8"
)

// This file chooses and prints the rows that illustrate a net effect. They are kept in memory, so long values are
// clipped at once.

// Role says which values a Cell has.
type Role int

// The values of Role.
const (
	Identifies Role = iota // Before: the key of an updated row, or without a key any value that stays
	Changes                // Before and After
	Appears                // After: the row or the column is new
	Disappears             // Before: the row is deleted, or the column is dropped
)

// Cell is one column of a row. A nil value is NULL.
type Cell struct {
	Name          string
	Role          Role
	Before, After []byte
}

// Example is a changed row.
type Example struct {
	Kind     Kind
	Replaced bool // as in Row
	// DropsColumns says that it shows the values of dropped columns, and no write.
	DropsColumns bool

	cells []clippedCell
}

type clippedCell struct {
	name          string
	role          Role
	before, after clipped
}

// clipped is at most valueWidth characters of a value.
type clipped struct {
	text                 string
	null                 bool
	lacksStart, lacksEnd bool
}

func (e Example) isLike(other Example) bool {
	return e.Kind == other.Kind && e.DropsColumns == other.DropsColumns
}

// Offer keeps an example if there is room, or if it is the first of its kind and another kind has several. Only then does
// it call cells.
func (t *TableEffect) Offer(example Example, cells func() []Cell) {
	if len(t.Examples) == ExampleRows && (slices.ContainsFunc(t.Examples, example.isLike) || !t.removeRepetition()) {
		return
	}
	for _, c := range cells() {
		from := 0
		if c.Role == Changes {
			from = nearDifference(t.Encoding, c.Before, c.After)
		}
		example.cells = append(example.cells, clippedCell{c.Name, c.Role, clip(t.Encoding, c.Before, from), clip(t.Encoding, c.After, from)})
	}
	t.Examples = append(t.Examples, example)
}

// removeRepetition removes the last example that is like an earlier one, and reports whether there was any.
func (t *TableEffect) removeRepetition() bool {
	for i, example := range slices.Backward(t.Examples) {
		if slices.ContainsFunc(t.Examples[:i], example.isLike) {
			t.Examples = slices.Delete(t.Examples, i, i+1)
			return true
		}
	}
	return false
}

// skipCharacters returns the offset that is n characters after from, or the end of the value.
func skipCharacters(encoding string, value []byte, from, n int) int {
	for ; n > 0 && from < len(value); n-- {
		if value[from] < utf8.RuneSelf || isReadAsUTF8(encoding) {
			_, size := utf8.DecodeRune(value[from:])
			from += size
		} else {
			from += characterLength(encoding, value[from])
		}
	}
	return min(from, len(value))
}

// nearDifference returns the offset from which to show two values, so that their first difference is visible.
func nearDifference(encoding string, before, after []byte) int {
	if !clip(encoding, before, 0).lacksEnd && !clip(encoding, after, 0).lacksEnd {
		return 0
	}
	equal := 0 // characters
	for at := 0; at < len(before); equal++ {
		next := skipCharacters(encoding, before, at, 1)
		if !bytes.HasPrefix(after[at:], before[at:next]) {
			break
		}
		at = next
	}
	if equal < valueWidth-valueContext {
		return 0
	}
	return skipCharacters(encoding, before, 0, equal-valueContext)
}

func clip(encoding string, value []byte, from int) clipped {
	to := skipCharacters(encoding, value, from, valueWidth)
	return clipped{text: string(value[from:to]), null: value == nil, lacksStart: from > 0, lacksEnd: to < len(value)}
}

func (c clipped) isWhole() bool { return !c.lacksStart && !c.lacksEnd }

// String shows the value as Value does.
func (c clipped) String() string {
	switch {
	case c.null:
		return "NULL"
	case c.isWhole() && number.MatchString(c.text):
		return c.text
	}
	return c.withDots("'" + Escape(quoted.Replace(c.text)) + "'")
}

func (c clipped) withDots(text string) string {
	if c.lacksStart {
		text = "..." + text
	}
	if c.lacksEnd {
		text += "..."
	}
	return text
}

// line returns a text such as "update  id=1  quantity: 2 -> 0".
func (e Example) line() string {
	var values, changes []string
	for _, c := range e.cells {
		name := Escape(c.name)
		switch {
		case e.Kind == Insert:
			values = append(values, name+"="+c.after.String())
		case e.Kind == Delete, c.role == Identifies:
			values = append(values, name+"="+c.before.String())
		case c.role == Appears:
			changes = append(changes, name+": (added) -> "+c.after.String())
		case c.role == Disappears:
			changes = append(changes, name+": "+c.before.String()+" -> (dropped)")
		default:
			changes = append(changes, name+": "+c.before.String()+" -> "+c.after.String())
		}
	}
	parts := []string{string(e.Kind), joinColumns(values), joinColumns(changes)}
	if e.Replaced {
		parts = append(parts, replacedLabel)
	}
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), "  ")
}

// MarshalJSON implements json.Marshaler.
func (e Example) MarshalJSON() ([]byte, error) {
	out := struct {
		Kind    Kind   `json:"kind"`
		Key     Object `json:"key"`
		Before  Object `json:"before,omitzero"`
		After   Object `json:"after,omitzero"`
		Clipped bool   `json:"clipped"`
	}{Kind: e.Kind}
	add := func(o *Object, name string, c clipped) {
		var value []byte
		if !c.null {
			value = []byte(c.withDots(c.text))
		}
		o.Names = append(o.Names, name)
		o.Values = append(o.Values, value)
		out.Clipped = out.Clipped || !c.isWhole()
	}
	for _, c := range e.cells {
		switch c.role {
		case Identifies:
			add(&out.Key, c.name, c.before)
		case Changes:
			add(&out.Before, c.name, c.before)
			add(&out.After, c.name, c.after)
		case Appears:
			add(&out.After, c.name, c.after)
		case Disappears:
			add(&out.Before, c.name, c.before)
		}
	}
	return json.Marshal(out)
}
