package apply

import (
	"fmt"
	"slices"
	"strconv"

	"everpage/cmd/rows/undo/plan"
)

// This file defines the layout of a step's temporary tables.

// A temporary table has up to three values for each column, and a value that is too short for TOAST takes up to 24 bytes
// of the page. The values of tables with more than maxUnpacked columns are therefore packed into arrays.
const (
	maxUnpacked = 100
	packedWidth = 32
)

func (t *table) packed() bool { return len(t.columns) > maxUnpacked }

// assignSlots sets each column's place in the temporary tables. The old value of the third column is old3, by its
// attnum, or in a packed table old0[3].
func (t *table) assignSlots() {
	for i := range t.columns {
		c := &t.columns[i]
		c.index, c.slot = i, strconv.Itoa(c.number)
		if t.packed() {
			c.slot = fmt.Sprintf("%d[%d]", i/packedWidth, i%packedWidth+1)
		}
	}
}

// field names a value in a temporary table that belongs to a column of the table, such as s.new3.
func field(prefix string) func(column) string {
	return func(c column) string { return prefix + c.slot }
}

// pack returns the columns of a temporary table that hold the fields of the wanted columns, and their values.
//
// For the prefix "after" and the second of three columns, that is after2 with its value. If those three were a packed
// group, it would be after0 with ARRAY[NULL, value, NULL].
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

// stagingColumns defines the table staged. Besides those that the package comment describes, its columns are:
//
//   - untouched: the xmin of the row's last version that the history has shown;
//   - valid_from, valid_until: the positions between which its old values were in use;
//   - place: its TID in the history, if the table has no key;
//   - refusal: the reason why it is in conflict whatever the table holds, or NULL;
//   - changed, written, stuck, edited: a bit for each column, as in plan.Row.Marks. The last three are NULL if no bit is set.
func (s *step) stagingColumns() string {
	list := []string{
		`n bigint, action "char", selected boolean, untouched xid, writer xid, valid_from bigint, valid_until bigint`,
		"place tid, refusal text[], changed varbit, written varbit, stuck varbit, edited varbit",
	}
	typ := " text"
	if s.dest.packed() {
		typ += "[]"
	}
	for _, prefix := range []string{"old", "new"} {
		names, _ := s.dest.pack(prefix, func(column) bool { return true }, column.quoted)
		for _, name := range names {
			list = append(list, name+typ+` COLLATE "C"`)
		}
	}
	return commas(list...)
}

// selectsRowsBy reports whether rows are found, filtered or related to others by a column. Its value is then staged even
// where an update left it unchanged. A row without a key is found by all columns, and --where and --related may read
// any. With TrustKeys, a row that is newer than the history is merged or not by its values.
func (s *step) selectsRowsBy(c column) bool {
	if s.program.plan.Options.TrustKeys && c.guardsMerge() {
		return true
	}
	if options := &s.program.plan.Options; !s.hasKey() || options.Where != "" || options.Related {
		return true
	}
	return s.inRowKey(c) || s.isReferencedKey(c) ||
		slices.ContainsFunc(s.foreignKeys, func(k *constraint) bool { return s.checksNeed(k.child, c) })
}

// isStaged reports whether any staged row has a value of a column from the history.
func (s *step) isStaged(c column) bool {
	return c.inBatch() && (s.Has(plan.Insert) || s.Has(plan.Delete) || c.updated || s.selectsRowsBy(c))
}
