package rowchange

import "slices"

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

// advance adds to the pages that have been read, and to all that are to be read.
func (o *output) advance(done, total int) {
	if o.done, o.total = o.done+int64(done), o.total+int64(total); o.Progress != nil && done > 0 {
		o.Progress(o.done, o.total)
	}
}

// wanted is false for an update that changed no value that the filter asks for.
func (o *output) wanted(c *Change) bool {
	columns := c.Table.Columns
	if c.Kind != Update || len(c.Earlier) > 0 || !c.Unwritten && (o.Unchanged || !sameRow(columns, c.Old, c.New)) {
		return true
	}
	for i := range columns {
		if o.DroppedColumns && columns[i].Dropped && (c.Old[i] != nil || successor(columns, i) >= 0) {
			return true
		}
	}
	return false
}

// successor returns the index of the column that took the name of a dropped one, or -1.
func successor(columns []Column, dropped int) int {
	d := &columns[dropped]
	return slices.IndexFunc(columns, func(c Column) bool { return !c.Dropped && (c.Name == d.Name || c.Name == d.OldName) })
}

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
