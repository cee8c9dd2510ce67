package undo

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"strconv"

	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/spoolfile"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/wal/pg"
)

// A temporary table has up to three values for each column, and a value that is too short for TOAST takes up to 24 bytes
// of the page. The values of tables with more than maxUnpacked columns are therefore packed into arrays.
const (
	maxUnpacked = 100
	packedWidth = 32
)

func (t *table) packed() bool { return len(t.columns) > maxUnpacked }

// assignSlots sets each column's place in the temporary tables.
func (t *table) assignSlots() {
	for i := range t.columns {
		c := &t.columns[i]
		if c.index, c.slot = i, strconv.Itoa(c.number); t.packed() {
			c.slot = fmt.Sprintf("%d[%d]", i/packedWidth, i%packedWidth+1)
		}
	}
}

// field names a value in a temporary table that belongs to a column of the table, such as s.new3.
func field(prefix string) func(column) string {
	return func(c column) string { return prefix + c.slot }
}

// pack returns the columns of a temporary table that hold the fields of the wanted columns, and their values.
func (t *table) pack(prefix string, wanted func(column) bool, value func(column) string) (names, values []string) {
	if !t.packed() {
		columns := t.filter(wanted)
		return each(columns, field(prefix)), each(columns, value)
	}
	for group := range slices.Chunk(t.columns, packedWidth) {
		if slices.ContainsFunc(group, wanted) {
			names = append(names, prefix+strconv.Itoa(group[0].index/packedWidth))
			values = append(values, "ARRAY["+commas(each(group, func(c column) string {
				if !wanted(c) {
					return "NULL"
				}
				return value(c)
			})...)+"]")
		}
	}
	return names, values
}

func (s *step) stagingColumns() string {
	list := []string{
		`n bigint, action "char", selected boolean, untouched xid, writer xid, valid_from bigint, valid_until bigint`,
		"place tid, refusal text[], changed varbit, written varbit, stuck varbit",
	}
	typ := " text"
	if s.now.packed() {
		typ += "[]"
	}
	for _, prefix := range []string{"old", "new"} {
		names, _ := s.now.pack(prefix, func(column) bool { return true }, column.quoted)
		for _, name := range names {
			list = append(list, name+typ+` COLLATE "C"`)
		}
	}
	return commas(list...)
}

// selectsBy reports whether rows are found, filtered or related to others by a column.
func (s *step) selectsBy(c column) bool {
	return s.key == nil || s.owner.Where != "" || s.owner.Related || slices.Contains(s.key.child.columns, c.number) || s.referenced(c) ||
		slices.ContainsFunc(s.foreignKeys, func(k *constraint) bool { return s.needs(k.child, c) })
}

// sent reports whether any staged row has a value of a column from the history.
func (s *step) sent(c column) bool {
	return c.known() && (s.has(insertRow) || s.has(deleteRow) || c.touched || s.selectsBy(c))
}

// stagedRows returns the batch as COPY text, arranged by the destination's columns. Of an update it has only the columns
// that changed or that select the row.
func (s *step) stagedRows() io.Reader {
	p := &projection{step: s, in: s.records()}
	for _, c := range s.now.columns {
		p.always, p.parentKey = append(p.always, s.selectsBy(c)), append(p.parentKey, s.referenced(c))
	}
	p.olds, p.news, p.marks = make([][]byte, len(p.always)), make([][]byte, len(p.always)), make([]byte, len(p.always))
	return p
}

type projection struct {
	*step
	in                *bufio.Reader
	always, parentKey []bool // by column
	out               bytes.Buffer

	// The current row.
	n                  int64
	fields, olds, news [][]byte
	marks              []byte
}

func (p *projection) Read(b []byte) (_ int, err error) {
	for p.out.Len() < len(b) && p.n < p.rows {
		if p.fields, err = spoolfile.ReadRecord(p.in, p.fields[:0]); err != nil {
			return 0, err
		}
		if p.n++; p.project() {
			p.out.Write(p.appendLine(p.out.AvailableBuffer()))
		}
	}
	return p.out.Read(b)
}

// project fills olds, news and marks, and reports whether the program needs the row.
func (p *projection) project() (needed bool) {
	action, gone := p.fields[flagsField][0], rowlife.State(p.fields[flagsField][1]) == rowlife.Gone
	values, marks := p.fields[valuesField:], p.fields[marksField]
	needed = action == insertRow || (action == deleteRow && p.role == roleTarget)
	for i := range p.now.columns {
		c := &p.now.columns[i]
		source := c.old
		if element(marks, c.new)&markDiffers != 0 { // a successor has lost a value of its own
			source = c.new
		}
		before, after, mark := element(values, 2*source), element(values, 2*c.new+1), element(marks, source)
		switch {
		case action == insertRow:
			if source < 0 {
				before = c.missing
			}
			mark |= markDiffers
			if mark&markWritten != 0 {
				mark |= markStuck
			}
		case action == updateRow && c.filled:
			if c.new < 0 {
				after = c.missing
			}
			// A lost NULL replaces only the successor's initial value. That is unknown if a rewrite stored it.
			mark |= element(marks, c.new) & markWritten
			unknownInitial := c.defaulted && c.missing == nil && after == nil && mark&markWritten == 0
			nothingLost := rowout.Equal(before, after) || (before == nil && !rowout.Equal(after, c.missing))
			if gone || (nothingLost && !unknownInitial) {
				before, mark = nil, 0
			}
		}
		if action == updateRow && mark&markDiffers == 0 && !p.always[i] {
			after = nil
		}
		if mark&(markDiffers|markStuck) != 0 {
			needed = needed || (p.role == roleTarget && !c.generated) || (p.role == roleParent && (p.parentKey[i] || len(p.returned) > 0))
		}
		p.olds[i], p.news[i], p.marks[i] = before, after, mark
	}
	return needed
}

// refusal returns why the row is in conflict whatever the table holds, or nil.
func (p *projection) refusal() []byte {
	for leaf := range slices.Chunk(p.fields[leavesField], 4) {
		if oid := pg.Oid(binary.LittleEndian.Uint32(leaf)); p.now.expired[oid] {
			return misfitReason(fmt.Sprintf("partition %s has been dropped or detached since", p.leaves[oid])).text()
		}
	}
	flags := p.fields[flagsField]
	switch state := rowlife.State(flags[1]); {
	case rowtrace.Fate(flags[3]) == rowtrace.RowNotRestored && !p.accounted:
		return reason{codeUnidentified, "it may be among the rows that an earlier undo has restored"}.text()
	case state == rowlife.Pending:
		return nil
	case rowtrace.Fate(flags[3]) == rowtrace.RowRenumbered:
		return misfitReason("a later rewrite has changed the keys of the table").text()
	case state == rowlife.Unidentified:
		return unidentifiedReason.text()
	}
	return p.goneReason().text()
}

func (p *projection) appendLine(line []byte) []byte {
	flags := p.fields[flagsField]
	line = append(append(strconv.AppendInt(line, p.n, 10), '\t', flags[0], '\t', '0'+flags[2]), p.fields[writersField]...)
	var place []byte // it tells equal rows without a key apart
	if p.key == nil {
		tid, _ := parsePlace(p.fields[placeField])
		place = fmt.Appendf(nil, "(%d,%d)", tid.Block, tid.Item)
	}
	line = appendField(appendField(line, place), p.refusal())
	for _, bit := range [...]byte{markDiffers, markWritten, markStuck} {
		line = append(line, '\t')
		if bit != markDiffers && !slices.ContainsFunc(p.marks, func(mark byte) bool { return mark&bit != 0 }) {
			line = append(line, `\N`...)
			continue
		}
		for _, mark := range p.marks {
			line = append(line, '0'+min(mark&bit, 1))
		}
	}
	for _, values := range [...][][]byte{p.olds, p.news} {
		if p.now.packed() {
			for group := range slices.Chunk(values, packedWidth) {
				line = appendField(line, arrayText(group))
			}
			continue
		}
		for _, value := range values {
			line = appendField(line, value)
		}
	}
	return append(line, '\n')
}

// arrayText returns the input text of a text[] with at least one element.
func arrayText(values [][]byte) (text []byte) {
	for _, value := range values {
		if value == nil {
			text = append(text, ",NULL"...)
			continue
		}
		text = append(text, `,"`...)
		for _, b := range value {
			if b == '"' || b == '\\' {
				text = append(text, '\\')
			}
			text = append(text, b)
		}
		text = append(text, '"')
	}
	text[0] = '{'
	return append(text, '}')
}

// appendField appends a tab and a value. No server encoding has ASCII bytes inside of other characters.
func appendField(line, value []byte) []byte {
	line = append(line, '\t')
	if value == nil {
		return append(line, `\N`...)
	}
	const special = "\\\t\n\r\x1a"
	for {
		i := bytes.IndexAny(value, special)
		if i < 0 {
			return append(line, value...)
		}
		line = append(append(line, value[:i]...), '\\')
		switch value[i] {
		case '\t':
			line = append(line, 't')
		case '\n':
			line = append(line, 'n')
		case '\r':
			line = append(line, 'r')
		case '\x1a': // ends a text file on Windows
			line = append(line, "032"...)
		default:
			line = append(line, '\\')
		}
		value = value[i+1:]
	}
}
