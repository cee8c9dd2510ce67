package rowout

import (
	"bufio"
	"encoding/json"
	"fmt"
)

// This file prints rows as one JSON object. It is written piece by piece, because the rows need not fit into memory.

// Object is a row in JSON: an object from column name to text or null, in column order. Its text is UTF-8.
type Object struct {
	Names  []string
	Values [][]byte
}

// MarshalJSON implements json.Marshaler.
func (o Object) MarshalJSON() ([]byte, error) {
	if len(o.Names) != len(o.Values) {
		return nil, fmt.Errorf("a row has %d values for %d columns", len(o.Values), len(o.Names))
	}
	b := []byte{'{'}
	for i, name := range o.Names {
		b = appendField(b, name, o.Values[i])
	}
	return append(b, '}'), nil
}

// appendField adds a field to the object that b has opened.
func appendField(b []byte, name string, value []byte) []byte {
	if b[len(b)-1] != '{' {
		b = append(b, ", "...)
	}
	b = append(appendString(b, name), ": "...)
	if value == nil {
		return append(b, "null"...)
	}
	return appendString(b, value)
}

// appendString also escapes DEL and the C1 controls, which JSON allows but terminals act on.
func appendString[T string | []byte](b []byte, text T) []byte {
	b = append(b, '"')
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '"' || c == '\\':
			b = append(b, '\\', c)
		case c == '\n':
			b = append(b, `\n`...)
		case c < ' ' || c == 0x7f:
			b = fmt.Appendf(b, `\u%04x`, c)
		case c == 0xc2 && i+1 < len(text) && text[i+1] < 0xa0:
			i++
			b = fmt.Appendf(b, `\u%04x`, text[i])
		default:
			b = append(b, c)
		}
	}
	return append(b, '"')
}

// jsonFormat prints one object, with a line for each row. head is the command's own JSON object, if any. Old rows lack
// the Added columns, and new rows the Dropped ones.
type jsonFormat struct {
	out    *bufio.Writer
	head   json.RawMessage
	opened bool
	line   []byte
}

func (*jsonFormat) table(*Table) error { return nil }

// open begins the object with the fields of f.head, and opens the array of rows.
func (f *jsonFormat) open() error {
	f.opened = true
	f.out.WriteString("{")
	if err := writeFields(f.out, f.head); err != nil {
		return err
	}
	_, err := f.out.WriteString("\n  \"rows\": [")
	return err
}

func (f *jsonFormat) row(r Row) error {
	b := f.line[:0]
	if f.opened {
		b = append(b, ',')
	} else if err := f.open(); err != nil {
		return err
	}
	b = appendString(append(b, "\n    {\"database\": "...), r.Table.Database)
	b = appendString(append(b, `, "table": `...), r.Table.Name)
	b = appendString(append(b, `, "kind": `...), string(r.Kind))
	// The old and the new row are only known to share their key.
	if r.Replaced {
		b = append(b, `, "replaced": true`...)
	}
	if r.Kind != Insert {
		b = append(b, `, "old": {`...)
		for i, c := range r.Table.Columns {
			if !c.Added {
				b = appendField(b, c.Name, r.Old[i])
			}
		}
		b = append(b, '}')
	}
	if r.Kind != Delete {
		b = append(b, `, "new": {`...)
		for i, c := range r.Table.Columns {
			if !c.Dropped {
				b = appendField(b, c.Name, r.New[i])
			}
		}
		b = append(b, '}')
	}
	f.line = append(b, '}')
	_, err := f.out.Write(f.line)
	return err
}

// finish closes the array of rows, and continues the object with the summary, whose own opening brace it drops. Its
// lists are copied so that empty ones appear as [] and not as null.
func (f *jsonFormat) finish(r report) error {
	tail, err := json.MarshalIndent(struct {
		Omitted    int64        `json:"omitted_rows"`
		Tables     []Total      `json:"tables"`
		Events     []Event      `json:"events"`
		Notes      []string     `json:"notes"`
		Unreadable []Unreadable `json:"unreadable"`
		Effect     *Effect      `json:"net_effect,omitempty"`
	}{
		r.omitted, append([]Total{}, r.totals...), append([]Event{}, r.Events...),
		append([]string{}, r.Notes...), append([]Unreadable{}, r.Unreadable...), r.Effect,
	}, "", "  ")
	if err != nil {
		return err
	}
	if f.opened {
		f.out.WriteString("\n  ")
	} else if err := f.open(); err != nil {
		return err
	}
	f.out.WriteString("],")
	if err := writeFields(f.out, r.supplement.Fields); err != nil {
		return err
	}
	_, err = fmt.Fprintf(f.out, "%s\n", tail[1:])
	return err
}

// abort leaves the object open.
func (f *jsonFormat) abort(error) {
	if f.opened {
		f.out.WriteString("\n")
	}
}
