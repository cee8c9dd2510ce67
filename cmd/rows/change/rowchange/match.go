package rowchange

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"slices"

	"everpage/cmd/rows/spoolfile"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file pairs gone and fresh tuples that no chain connects, as after a rewrite, by the text of their keys. It is a
// merge join of two external sorts.

// matchMemory is the size of the rows that a matcher holds in memory.
const matchMemory = 32 << 20

// A matcher turns the rows that disappeared and those that appeared into net changes. It sorts both and joins them,
// so its memory depends neither on their number nor on how many are equal.
//
// Rows are first matched within each leaf. What remains is matched across the leaves, to find rows that moved. Keys can
// repeat there, because each is unique only within its leaf, so that round must not guess.
type matcher struct {
	key, rest         []int // indexes of the columns that both sides have: those of the key, and the others
	columns           []Column
	acrossPartitions  bool     // different rows are paired only if no other row has their key
	shared            [][]byte // a row with the latest key that several rows of one side had
	emitEqualPairs    bool     // equal rows yield an Update too, for Filter.IncludeUnchanged and IncludeDroppedValues
	deleted, inserted sorter
}

// newMatcher returns a matcher for the rows of one partition tree. key has indexes into columns. If it is empty, or one
// side lacks a part of it, rows only cancel each other. The caller closes the matcher. The old side lacks the Added
// columns, and the new side the Dropped ones.
func newMatcher(key []int, columns []Column) *matcher {
	m := &matcher{columns: columns}
	if !slices.ContainsFunc(key, func(i int) bool { return columns[i].Added || columns[i].Dropped }) {
		m.key = key
	}
	for i, c := range columns {
		if !c.Added && !c.Dropped && !slices.Contains(m.key, i) {
			m.rest = append(m.rest, i)
		}
	}
	m.deleted = sorter{compare: m.compare, memory: matchMemory / 2}
	m.inserted = m.deleted
	return m
}

// add takes an Insert or a Delete, and keeps its values. One of each kind may be added concurrently.
func (m *matcher) add(c Change) error {
	switch n := len(m.columns); {
	case c.Kind == Delete && len(c.Old) == n:
		return m.deleted.add(storedRow{c.Table, c.OldTID, c.OldXmin, c.Old})
	case c.Kind == Insert && len(c.New) == n:
		return m.inserted.add(storedRow{c.Table, c.NewTID, c.NewXmin, c.New})
	}
	return fmt.Errorf("cannot match %s of %d old and %d new values in %s", c.Kind, len(c.Old), len(c.New), c.Table)
}

// flush calls fn with the net changes in key order. A deleted and an inserted row with the same key are an Update, or
// nothing if they are the same. It is called once.
func (m *matcher) flush(fn func(Change) error) error {
	before, after := m.deleted.sorted(), m.inserted.sorted()
	for before.err == nil && after.err == nil && (before.row != nil || after.row != nil) {
		var c Change
		switch order := m.order(before, after); {
		case order < 0:
			r := before.take()
			c = Change{Table: r.table, Kind: Delete, Old: r.values, OldTID: r.tid, OldXmin: r.xmin}
		case order > 0:
			r := after.take()
			c = Change{Table: r.table, Kind: Insert, New: r.values, NewTID: r.tid, NewXmin: r.xmin}
		default:
			o, n := before.take(), after.take()
			if !m.emitEqualPairs && sameRow(m.columns, o.values, n.values) {
				continue
			}
			c = Change{Table: n.table, Kind: Update, Old: o.values, New: n.values, OldTID: o.tid, NewTID: n.tid, OldXmin: o.xmin, NewXmin: n.xmin}
			if o.table.OID != n.table.OID {
				c.Moved = o.table
			}
		}
		if err := fn(c); err != nil {
			return err
		}
	}
	return cmp.Or(before.err, after.err)
}

// order is negative if the next deleted row has no partner, positive if the next inserted one has none, and 0 if they
// are a pair. Among rows with one key, equal ones are paired first.
//
// If the keys are equal and the other values are not, the two rows are normally an update. But the smaller one is left
// without a partner if the row after it has that key too, since that row may be an exact match. Without a key, or across
// partitions with a shared key, only equal rows are pairs.
func (m *matcher) order(before, after *cursor) int {
	switch {
	case after.row == nil:
		return -1
	case before.row == nil:
		return 1
	}
	if order := compareColumns(m.key, before.row.values, after.row.values); order != 0 {
		return order
	}
	order, smaller := compareColumns(m.rest, before.row.values, after.row.values), before
	if order > 0 {
		smaller = after
	}
	if m.acrossPartitions && m.keyIsShared(before, after) {
		return order
	}
	keyRepeats := smaller.next != nil && compareColumns(m.key, smaller.row.values, smaller.next.values) == 0
	if len(m.key) == 0 || keyRepeats {
		return order
	}
	return 0
}

// keyIsShared reports whether one side has or had several rows with the key that the next row of both has.
func (m *matcher) keyIsShared(before, after *cursor) bool {
	for _, c := range []*cursor{before, after} {
		if c.next != nil && compareColumns(m.key, c.row.values, c.next.values) == 0 {
			m.shared = c.row.values
		}
	}
	return m.shared != nil && compareColumns(m.key, m.shared, before.row.values) == 0
}

// close removes the temporary files.
func (m *matcher) close() {
	m.deleted.close()
	m.inserted.close()
}

// compare is the order of both sorts: by key, by the other values, and then by location, which makes it deterministic.
func (m *matcher) compare(a, b storedRow) int {
	if order := compareColumns(m.key, a.values, b.values); order != 0 {
		return order
	}
	if order := compareColumns(m.rest, a.values, b.values); order != 0 {
		return order
	}
	return cmp.Or(cmp.Compare(a.table.OID, b.table.OID), cmp.Compare(a.tid.Block, b.tid.Block), cmp.Compare(a.tid.Item, b.tid.Item))
}

func compareColumns(columns []int, a, b [][]byte) int {
	for _, i := range columns {
		if sameValue(a[i], b[i]) {
			continue
		}
		return cmp.Or(cmp.Compare(rank(a[i]), rank(b[i])), bytes.Compare(a[i], b[i]))
	}
	return 0
}

// rank puts NULL first, then natural numbers by their length, so that 9 precedes 10, and then all other text.
func rank(value []byte) int {
	const longest = 20
	switch {
	case value == nil:
		return -1
	case len(value) > longest || slices.ContainsFunc(value, func(c byte) bool { return c < '0' || c > '9' }):
		return longest + 1
	}
	return len(value)
}

func sameValue(a, b []byte) bool { return (a == nil) == (b == nil) && bytes.Equal(a, b) }

// sameRow reports whether two rows have the same text. Dropped columns do not count. An added one does if
// its value is not the one that rows get without being written.
func sameRow(columns []Column, before, after [][]byte) bool {
	for i, c := range columns {
		was := before[i]
		// In an added column, an old value of nil stands for that default, which is Missing.
		if c.Added && was == nil {
			was = c.Missing
		}
		if !c.Dropped && !sameValue(was, after[i]) {
			return false
		}
	}
	return true
}

// storedRow is one version of a row, and where it is stored.
type storedRow struct {
	table  *Table
	tid    heap.TID
	xmin   pg.TransactionID
	values [][]byte
}

// A sorter sorts rows. Those that exceed its memory go to a temporary file in sorted runs, which are merged at the end.
type sorter struct {
	compare func(a, b storedRow) int
	memory  int

	rows   []storedRow
	size   int // of rows, in bytes
	file   *os.File
	ends   []int64  // of the runs in file
	tables []*Table // runs refer to them by index
	fields [][]byte // of the last record written
}

func (s *sorter) add(r storedRow) error {
	const rowOverhead, valueOverhead = 80, 32
	s.rows, s.size = append(s.rows, r), s.size+rowOverhead
	for _, v := range r.values {
		s.size += valueOverhead + len(v)
	}
	if s.size < s.memory {
		return nil
	}
	if err := s.spill(); err != nil {
		return fmt.Errorf("could not write rows to a temporary file (TMPDIR selects the directory): %w", err)
	}
	return nil
}

// spill appends the rows in memory to the file as one sorted run.
func (s *sorter) spill() (err error) {
	if s.file == nil {
		if s.file, err = spoolfile.Create(); err != nil {
			return err
		}
	}
	slices.SortFunc(s.rows, s.compare)
	w := bufio.NewWriterSize(s.file, 256<<10) // it keeps its first error
	for _, r := range s.rows {
		w.Write(s.encode(w.AvailableBuffer(), r))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	end, err := s.file.Seek(0, io.SeekCurrent)
	clear(s.rows)
	s.rows, s.size, s.ends = s.rows[:0], 0, append(s.ends, end)
	return err
}

// encode appends a row's record. Its first field has the table's index, the TID and the xmin, and the values follow.
func (s *sorter) encode(b []byte, r storedRow) []byte {
	table := slices.Index(s.tables, r.table)
	if table < 0 {
		table, s.tables = len(s.tables), append(s.tables, r.table)
	}
	header := make([]byte, 0, 16)
	for _, n := range [...]uint32{uint32(table), r.tid.Block, uint32(r.tid.Item), r.xmin} {
		header = binary.LittleEndian.AppendUint32(header, n)
	}
	s.fields = append(append(s.fields[:0], header), r.values...)
	return spoolfile.AppendRecord(b, s.fields)
}

// A run returns sorted rows one by one, and then nil.
type run func() (*storedRow, error)

// sorted returns all rows in order. Nothing may be added afterwards.
func (s *sorter) sorted() *cursor {
	slices.SortFunc(s.rows, s.compare)
	rows := s.rows
	runs := []run{func() (r *storedRow, _ error) {
		if len(rows) > 0 {
			r, rows = &rows[0], rows[1:]
		}
		return r, nil
	}}
	var start int64
	for _, end := range s.ends {
		buffer := max(4<<10, min(256<<10, s.memory/len(s.ends)))
		runs, start = append(runs, s.read(bufio.NewReaderSize(io.NewSectionReader(s.file, start, end-start), buffer))), end
	}
	return newCursor(s.merge(runs))
}

func (s *sorter) read(in *bufio.Reader) run {
	return func() (*storedRow, error) {
		if _, err := in.Peek(1); err == io.EOF {
			return nil, nil
		}
		fields, err := spoolfile.ReadRecord(in, make([][]byte, 0, len(s.fields)))
		if err != nil {
			return nil, err
		}
		word := func(i int) uint32 { return binary.LittleEndian.Uint32(fields[0][4*i:]) }
		return &storedRow{s.tables[word(0)], heap.TID{Block: word(1), Item: pg.OffsetNumber(word(2))}, word(3), fields[1:]}, nil
	}
}

// merge joins runs by a balanced tree of two-way merges.
func (s *sorter) merge(runs []run) run {
	if len(runs) == 1 {
		return runs[0]
	}
	a, b := newCursor(s.merge(runs[:len(runs)/2])), newCursor(s.merge(runs[len(runs)/2:]))
	return func() (*storedRow, error) {
		switch {
		case a.err != nil:
			return nil, a.err
		case b.err != nil:
			return nil, b.err
		case b.row == nil || a.row != nil && s.compare(*a.row, *b.row) <= 0:
			return a.take(), nil
		}
		return b.take(), nil
	}
}

func (s *sorter) close() {
	if s.file != nil {
		s.file.Close()
	}
}

// A cursor shows the next two rows of a run. They mean nothing once err is set.
type cursor struct {
	run       run
	row, next *storedRow
	err       error
}

func newCursor(r run) *cursor {
	c := &cursor{run: r}
	c.take()
	c.take()
	return c
}

// take returns the current row and advances.
func (c *cursor) take() *storedRow {
	r := c.row
	if c.row = c.next; c.err == nil {
		c.next, c.err = c.run()
	}
	return r
}
