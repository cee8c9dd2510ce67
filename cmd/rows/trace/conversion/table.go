package conversion

import (
	"cmp"
	"context"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/read/timeline"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file reads the timeline of a table's columns. It follows the original table, which had the old rows, and once that
// is dropped, the table that has its name.

// TableID identifies the original table.
type TableID struct {
	Database, OID pg.Oid
	Schema, Name  string // by which a successor is found; if empty, those at History.From
}

// Table is a table whose columns DDL has touched.
type Table struct {
	reader   *Reader
	id       TableID
	original []*period // not empty
	today    []*period // the same as original, or else those of its successor; nil if there is neither
}

// period is a span in which no DDL touched the columns of a table.
type period struct {
	timeline.Period
	database pg.Oid
	table    *timeline.Definition // at the start; its files may change within the period
}

// columns lists those that the table stores.
func (p *period) columns() (columns []Column) {
	for _, a := range p.table.Attributes {
		if !a.Hidden {
			columns = append(columns, Column{Number: a.Number, Names: []string{a.Name}})
		}
	}
	return columns
}

// column is one column in one period.
type column struct {
	*period
	tabledef.Attribute
	tabledef.Declaration
}

// sameType includes the modifier, such as a length.
func (c column) sameType(other column) bool {
	return c.Type == other.Type && c.Modifier == other.Modifier
}

// lifeOf returns a column in each of the periods that have it.
func lifeOf(periods []*period, number int) (life []column) {
	for _, p := range periods {
		if number > 0 && p.table.Has(number) {
			life = append(life, column{p, p.table.Attributes[number-1], p.table.Declarations[number-1]})
		}
	}
	return life
}

func last[T any](list []T) T { return list[len(list)-1] }

// Today lists the columns at History.Until. It is empty if the table is gone without a successor.
func (t *Table) Today() []Column {
	if t.today == nil {
		return nil
	}
	return last(t.today).columns()
}

// TodayOID returns the OID of the table that Today describes, or 0.
func (t *Table) TodayOID() pg.Oid {
	if t.today == nil {
		return 0
	}
	return t.today[0].table.Oid
}

// Succeeded reports whether the original table has been dropped, so that Today is of another table, if any.
func (t *Table) Succeeded() bool { return t.today == nil || t.today[0] != t.original[0] }

// version is what distinguishes periods. It is zero while there is no table.
type version struct {
	database, table pg.Oid
	stamp           uint64 // a hash of the xmins of its rows in pg_attribute, which any DDL on a column changes
}

// Open reads the periods of a table and of its successor. It returns nil if no DDL has touched the table's columns, so
// that its old rows need no conversion.
func (r *Reader) Open(ctx context.Context, id TableID) (*Table, error) {
	if err := r.readNotes(ctx); err != nil {
		return nil, err
	}
	ranDDL := func(n pageapi.NotableTransaction) bool { return n.DDL || n.Partial }
	if len(r.notes.Gaps) == 0 && !slices.ContainsFunc(r.notes.Transactions, ranDDL) {
		return nil, nil
	}
	t := &Table{reader: r, id: id}
	line, err := t.readTimeline(ctx)
	if err != nil || len(line.Periods) == 1 {
		return nil, err
	}
	first := slices.IndexFunc(line.Definitions, func(v version) bool { return v.table == id.OID })
	if first < 0 { // it existed only within one transaction
		return nil, nil
	}
	if t.original, err = r.periodsOf(ctx, line, line.Definitions[first]); err != nil {
		return nil, err
	}
	switch final := last(line.Definitions); {
	case last(t.original).Period == last(line.Periods):
		t.today = t.original
	case final.table != 0:
		if t.today, err = r.periodsOf(ctx, line, final); err != nil {
			return nil, err
		}
	}
	return t, nil
}

// readTimeline divides the history into periods with one version each. The commits that the nodes noted as DDL on the
// table are likely boundaries. They only save searching: the stamps reveal any DDL that the notes lack.
func (t *Table) readTimeline(ctx context.Context) (*timeline.Timeline[version], error) {
	h := t.reader.history
	first, err := t.versionAt(ctx, h.From)
	if err != nil {
		return nil, err
	}
	final, err := t.versionAt(ctx, h.Until.LSN)
	if err != nil {
		return nil, err
	}
	untouched := first == final && first.table == t.id.OID
	var commits []mvcc.Commit
	for _, n := range t.reader.notes.Transactions {
		if !untouched && (n.Partial || slices.Contains(n.Relations, t.id.OID) || slices.Contains(n.Relations, final.table)) {
			commits = append(commits, mvcc.Commit{XID: n.XID, Start: n.Start, End: n.End, Time: n.Time})
		}
	}
	line := &timeline.Timeline[version]{
		Lineage: pageread.NewLineage(h.Pages, h.Until.Branch),
		Define:  t.versionAt,
		Equal:   func(a, b version) bool { return a == b },
	}
	return line, line.Read(ctx, []pg.LSN{h.From, h.Until.LSN}, commits)
}

// versionAt finds the table by its OID, or else by its name. The first call completes a TableID without a name.
func (t *Table) versionAt(ctx context.Context, lsn pg.LSN) (version, error) {
	at := position{t.id.Database, lsn}
	if databaseAt := t.reader.history.DatabaseAt; databaseAt != nil {
		at.database = databaseAt(at.database, lsn)
	}
	s, err := t.reader.snapshot(ctx, at)
	if err != nil {
		return version{}, err
	}
	relation := cmp.Or(s.Relations[t.id.OID], s.Table(t.id.Schema, t.id.Name))
	if relation == nil || !pageread.IsTable(relation) {
		return version{}, nil
	}
	if t.id.Name == "" {
		t.id.Schema, t.id.Name = relation.Schema, relation.Name
	}
	return version{at.database, relation.Oid, s.stamps[relation.Oid]}, nil
}

// periodsOf describes the periods of one table, given any of its versions.
func (r *Reader) periodsOf(ctx context.Context, line *timeline.Timeline[version], of version) (periods []*period, _ error) {
	for i, v := range line.Definitions {
		if v.database != of.database || v.table != of.table {
			continue
		}
		definitions, err := r.definitions(ctx, position{v.database, line.Periods[i].After})
		if err != nil {
			return nil, err
		}
		periods = append(periods, &period{line.Periods[i], v.database, definitions[v.table]})
	}
	return periods, nil
}
