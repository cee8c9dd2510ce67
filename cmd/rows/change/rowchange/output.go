package rowchange

import (
	"slices"
	"strings"
)

// This file decides which changes the caller gets, and counts them for the report.

// output passes changes and progress to the caller, and collects the report.
type output struct {
	Filter
	fn          func(Change) error
	report      Report
	counts      map[*Table]int // indexes in report.Tables
	done, total int64          // pages
}

// callbackError is an error of the caller's function, which must not be taken for a fault of a table.
type callbackError struct{ error }

// addProgress adds to the pages that have been read, and to all that are to be read.
func (o *output) addProgress(done, total int) {
	o.done += int64(done)
	o.total += int64(total)
	if o.Progress != nil && done > 0 {
		o.Progress(o.done, o.total)
	}
}

func (o *output) expectPages(n int) { o.addProgress(0, n) }

func (o *output) finishPages(n int) { o.addProgress(n, 0) }

// wanted is false for an update that changed no value that the filter asks for.
//
// Insertions, deletions and rows with several steps are always wanted. A single update is wanted if it changed a value,
// or if the filter asks for its kind: a write of equal values, or the loss of a value to a dropped column.
func (f Filter) wanted(c *Change) bool {
	columns := c.Table.Columns
	if c.Kind != Update || len(c.Steps) > 1 {
		return true
	}
	// Unwritten marks a row that only lost values to dropped columns.
	if !c.Unwritten && (f.IncludeUnchanged || !sameRow(columns, c.Old, c.New)) {
		return true
	}
	for i := range columns {
		if f.IncludeDroppedValues && columns[i].Dropped && f.losesValue(c.Table, i, c.Old[i]) {
			return true
		}
	}
	return false
}

// Differs reports whether a change would be listed without IncludeUnchanged.
func (f Filter) Differs(c *Change) bool {
	f.IncludeUnchanged = false
	return f.wanted(c)
}

// losesValue reports whether dropping a column loses anything of a row. NULL counts where the row could get a default
// instead: from the column's successor, or from its type, which may be a domain unless it is built in.
func (f Filter) losesValue(t *Table, dropped int, value []byte) bool {
	c := &t.Columns[dropped]
	if value != nil || successor(t.Columns, dropped) >= 0 {
		return true
	}
	userDefinedType := strings.Contains(c.Type, ".") // types are printed under the search path pg_catalog
	return userDefinedType || (f.MayHaveSuccessor != nil && f.MayHaveSuccessor(t, c))
}

// successor returns the index of the column that took the name of a dropped one, or -1.
func successor(columns []Column, dropped int) int {
	d := &columns[dropped]
	return slices.IndexFunc(columns, func(c Column) bool { return !c.Dropped && (c.Name == d.Name || c.Name == d.OldName) })
}

// countIfUnchanged adds a row to Report.Unchanged if updates wrote it, and it has lost nothing, not even a column.
func (o *output) countIfUnchanged(c *Change) {
	if !c.Unwritten && !(Filter{IncludeDroppedValues: true}).wanted(c) {
		o.report.Unchanged++
	}
}

// emit counts a wanted change, and passes it to the caller.
func (o *output) emit(change Change) error {
	if !o.wanted(&change) {
		return nil
	}
	if o.counts == nil {
		o.counts = map[*Table]int{}
	}
	i, ok := o.counts[change.Table]
	if !ok {
		i = len(o.report.Tables)
		o.counts[change.Table], o.report.Tables = i, append(o.report.Tables, Count{Table: change.Table})
	}
	switch n := &o.report.Tables[i]; change.Kind {
	case Insert:
		n.Inserted++
	case Update:
		n.Updated++
	case Delete:
		n.Deleted++
	}
	if err := o.fn(change); err != nil {
		return callbackError{err}
	}
	return nil
}

// appendNew appends the elements that a list does not have yet.
func appendNew[T comparable](list []T, elements ...T) []T {
	for _, e := range elements {
		if !slices.Contains(list, e) {
			list = append(list, e)
		}
	}
	return list
}
