package conversion

import (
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
	reader            *Reader
	id                TableID
	versions          *timeline.Timeline[version]
	originalPeriods   []*period   // not empty
	droppedSuccessors [][]*period // of each table that had the name after the original, and is gone too
	currentPeriods    []*period   // those of the original, or else those of its successor; nil if there is neither

	partitionsWithOwnDDL []*Table // those with DDL of their own
	root                 *Table   // of which this is such a partition, or nil
}

// existsToday reports whether the original table or a successor exists at History.Until.
func (t *Table) existsToday() bool { return t.currentPeriods != nil }

func (t *Table) isPartition() bool { return t.root != nil }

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

// noColumn is the number of a column that a table lacks.
const noColumn = 0

// columnNumber returns that of the column with a name, or noColumn.
func (p *period) columnNumber(name string) int { return numberIn(p.table, name) }

func numberIn(table *timeline.Definition, name string) int {
	return 1 + slices.IndexFunc(table.Attributes, func(a tabledef.Attribute) bool { return a.Name == name })
}

// column is one column in one period.
type column struct {
	*period
	tabledef.Attribute
	tabledef.Declaration
}

func (c column) id() pageread.ColumnID {
	return pageread.ColumnID{Table: c.table.Oid, Number: c.Number}
}

func (c column) isIdentity() bool { return c.Identity != 0 }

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
	if !t.existsToday() {
		return nil
	}
	return last(t.currentPeriods).columns()
}

// TodayOID returns the OID of the table that Today describes, or 0.
func (t *Table) TodayOID() pg.Oid {
	if !t.existsToday() {
		return 0
	}
	return t.currentPeriods[0].table.Oid
}

// OriginalDropped reports whether the original table has been dropped, so that Today is of another table, if any.
func (t *Table) OriginalDropped() bool {
	return !t.existsToday() || t.currentPeriods[0] != t.originalPeriods[0]
}

// version is what distinguishes periods. It is zero while there is no table.
type version struct {
	database, table pg.Oid
	stamp           uint64 // a hash of the xmins of its rows in pg_attribute, which any DDL on a column changes
}

func (v version) tableExists() bool { return v.table != 0 }

// Open reads the periods of a table and of its successor. It returns nil if no DDL has touched the table's columns, so
// that its old rows need no conversion.
func (r *Reader) Open(ctx context.Context, id TableID) (*Table, error) {
	if err := r.readNotes(ctx); err != nil {
		return nil, err
	}
	ranDDL := func(n pageapi.NotableTransaction) bool { return n.DDL || n.Partial }
	if len(r.ddlNotes.Gaps) == 0 && !slices.ContainsFunc(r.ddlNotes.Transactions, ranDDL) {
		return nil, nil
	}
	t := &Table{reader: r, id: id}
	if err := t.readTimeline(ctx); err != nil {
		return nil, err
	}
	if err := t.openPartitions(ctx); err != nil {
		return nil, err
	}
	if len(t.versions.Periods) == 1 && len(t.partitionsWithOwnDDL) == 0 {
		return nil, nil
	}
	if err := t.readPeriods(ctx); err != nil {
		return nil, err
	}
	if t.originalPeriods == nil { // it existed only within one transaction
		return nil, nil
	}
	return t, nil
}

// readPeriods describes the periods of the timeline, from the original table on, and groups them by their tables.
func (t *Table) readPeriods(ctx context.Context) error {
	var tables [][]*period
	indexes := map[version]int{} // in tables, by a version without its stamp
	current := -1
	for i, v := range t.versions.Definitions {
		current = -1
		beforeOriginal := tables == nil && v.table != t.id.OID
		if !v.tableExists() || beforeOriginal {
			continue
		}
		definitions, err := t.reader.definitions(ctx, position{v.database, t.versions.Periods[i].After})
		if err != nil {
			return err
		}
		v.stamp = 0
		if _, known := indexes[v]; !known {
			indexes[v] = len(tables)
			tables = append(tables, nil)
		}
		current = indexes[v]
		tables[current] = append(tables[current], &period{t.versions.Periods[i], v.database, definitions[v.table]})
	}
	if tables != nil {
		t.originalPeriods = tables[0]
	}
	if current >= 0 {
		t.currentPeriods = tables[current]
	}
	if current > 0 {
		t.droppedSuccessors = tables[1:current]
	}
	return nil
}

// readTimeline divides the history into periods with one version each. The commits that the nodes noted as DDL on the
// table are likely boundaries. They only save searching: the stamps reveal any DDL that the notes lack.
func (t *Table) readTimeline(ctx context.Context) error {
	h := t.reader.history
	first, err := t.versionAt(ctx, h.From)
	if err != nil {
		return err
	}
	final, err := t.versionAt(ctx, h.Until.LSN)
	if err != nil {
		return err
	}
	untouched := first == final && first.table == t.id.OID
	var commits []mvcc.Commit
	for _, n := range t.reader.ddlNotes.Transactions {
		if !untouched && (n.Partial || slices.Contains(n.Relations, t.id.OID) || slices.Contains(n.Relations, final.table)) {
			commits = append(commits, commitOf(n))
		}
	}
	t.versions = &timeline.Timeline[version]{
		Lineage: pageread.NewLineage(h.Pages, h.Until.Branch),
		Define:  t.versionAt,
		Equal:   func(a, b version) bool { return a == b },
	}
	return t.versions.Read(ctx, []pg.LSN{h.From, h.Until.LSN}, commits)
}

// versionAt finds the table by its OID, or else by its name. The first call completes a TableID without a name.
func (t *Table) versionAt(ctx context.Context, lsn pg.LSN) (version, error) {
	at := t.positionAt(lsn)
	s, err := t.reader.snapshot(ctx, at)
	if err != nil {
		return version{}, err
	}
	relation := s.Relations[t.id.OID]
	if relation == nil {
		relation = s.Table(t.id.Schema, t.id.Name)
	}
	if relation == nil || !pageread.IsTable(relation) {
		return version{}, nil
	}
	if t.id.Name == "" {
		t.id.Schema, t.id.Name = relation.Schema, relation.Name
	}
	return version{at.database, relation.Oid, s.stamps[relation.Oid]}, nil
}

// positionAt returns the table's database at an LSN.
func (t *Table) positionAt(lsn pg.LSN) position {
	if databaseAt := t.reader.history.DatabaseAt; databaseAt != nil {
		return position{databaseAt(t.id.Database, lsn), lsn}
	}
	return position{t.id.Database, lsn}
}
