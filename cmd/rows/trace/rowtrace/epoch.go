package rowtrace

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/stored"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/read/timeline"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file divides the history of a traced table into epochs, and reads tuples within one. A TID means something only in
// its own file, so a trace follows updates within an epoch, and has to find its row again in the next.

// epoch is a period in which one file holds the rows of a traced table, or of its successor.
type epoch struct {
	timeline.Period
	tracer         *Tracer
	table          *rowchange.Table
	relation       *pgcatalog.Relation // at the start
	previous, next *epoch              // nil unless they adjoin

	// open sets these.
	end             *pageread.Moment
	finalBlockCount pg.BlockNumber // at the end

	// describe sets these.
	definition *tabledef.Table
	attributes []*tabledef.Attribute // by Table.Columns; nil for those that the relation lacks
	toast      stored.Toast

	initial           *tabledef.Table          // the definition at the start of span; nil before beganWithout
	changedBlocks     []pg.BlockNumber         // the blocks written since Tracer.From; nil before listChangedBlocks
	listedFrom        pg.LSN                   // before the first write of any commit since then; 0 if that is unknown
	blocksWithInserts []pg.BlockNumber         // those of changedBlocks that may have got new rows; nil before listBlocksWithInserts
	tracedRows        int                      // how many rows have been followed in it
	rebuild           *pageread.Rebuild        // how its rows passed into next; nil before examineRebuild
	copies            *arrivalIndex            // the tuples at the start
	inserted          map[string]*arrivalIndex // the inserted tuples, for each list of identifying columns
}

// epochs are those of a table, in order. They have gaps where no readable table has its OID or its name.
type epochs []*epoch

func (list epochs) at(lsn pg.LSN) *epoch {
	for _, e := range list {
		if e.After <= lsn && lsn <= e.Until {
			return e
		}
	}
	return nil
}

type catalogAt struct {
	db  pg.Oid
	lsn pg.LSN
}

func (t *Tracer) catalog(ctx context.Context, db pg.Oid, lsn pg.LSN) (pageread.Catalog, error) {
	const maxRelations = 1 << 18 // in the cache
	if c, ok := t.catalogs[catalogAt{db, lsn}]; ok {
		return c, nil
	}
	m, err := t.moment(ctx, lsn)
	if err != nil {
		return pageread.Catalog{}, err
	}
	c, err := m.Catalog(ctx, t.database(db, lsn))
	if err != nil {
		return c, err
	}
	if t.catalogs == nil || (len(t.catalogs) > 8 && len(t.catalogs)*len(c.Relations) > maxRelations) {
		t.catalogs = map[catalogAt]pageread.Catalog{}
	}
	t.catalogs[catalogAt{db, lsn}] = c
	return c, nil
}

// timeline returns the epochs of a table which exists at an LSN. They begin before the selected transactions. It keeps
// those of one partition tree, and forgets them when it is asked about another.
func (t *Tracer) timeline(ctx context.Context, table *rowchange.Table, exists pg.LSN) (epochs, error) {
	if t.tree != table.Top().OID {
		t.tree = table.Top().OID
		t.timelines = map[*rowchange.Table]epochs{}
		t.accounts = map[*undomark.Mark]*account{}
	}
	if list, ok := t.timelines[table]; ok {
		return list, nil
	}
	periods := timeline.Timeline[*pgcatalog.Relation]{
		Lineage: t.lineage(),
		Define: func(ctx context.Context, at pg.LSN) (*pgcatalog.Relation, error) {
			return t.tableOrSuccessor(ctx, table, at)
		},
		Equal: func(a, b *pgcatalog.Relation) bool {
			return a == b || (a != nil && b != nil && a.Oid == b.Oid && a.File == b.File)
		},
	}
	probes, err := t.probes(ctx, table, exists)
	if err != nil {
		return nil, err
	}
	if err := periods.Read(ctx, probes, nil); err != nil {
		return nil, err
	}
	var list epochs
	for i, relation := range periods.Definitions {
		if relation == nil {
			continue
		}
		e := &epoch{Period: periods.Periods[i], tracer: t, table: table, relation: relation, inserted: map[string]*arrivalIndex{}}
		if i > 0 && periods.Definitions[i-1] != nil {
			e.previous = list[len(list)-1]
			e.previous.next = e
		}
		list = append(list, e)
	}
	t.timelines[table] = list
	return list, nil
}

// probes returns the ascending LSNs at which a timeline is read in any case. A file is never used again, so bisection can
// miss only a table that came and went, such as one that an undo restored.
func (t *Tracer) probes(ctx context.Context, table *rowchange.Table, exists pg.LSN) ([]pg.LSN, error) {
	probes := []pg.LSN{t.From, t.Until.LSN}
	if t.Selected != nil {
		probes = append(probes, t.Selected.First().Start)
	}
	final, err := t.catalog(ctx, table.DatabaseOID, t.Until.LSN)
	if final.Relations[table.OID] == nil {
		probes = append(probes, exists)
		for _, m := range cmp.Or(t.Undos, &undomark.Marks{}).All {
			probes = append(probes, min(max(m.End, t.From), t.Until.LSN))
		}
	}
	slices.Sort(probes)
	return probes, err
}

// tableOrSuccessor returns the readable relation that has the table's OID or else its name at an LSN, or nil.
func (t *Tracer) tableOrSuccessor(ctx context.Context, table *rowchange.Table, at pg.LSN) (*pgcatalog.Relation, error) {
	c, err := t.catalog(ctx, table.DatabaseOID, at)
	if err != nil {
		return nil, err
	}
	r := c.Relations[table.OID]
	if r == nil {
		r = namesake(c, table)
	}
	if r == nil { // a copy may get the name after the original was dropped
		final, err := t.catalog(ctx, table.DatabaseOID, t.Until.LSN)
		if err != nil {
			return nil, err
		}
		if successor := namesake(final, table); successor != nil {
			r = c.Relations[successor.Oid]
		}
	}
	if r == nil || !hasReadableFile(r) {
		return nil, nil
	}
	return r, nil
}

func hasReadableFile(r *pgcatalog.Relation) bool {
	return r.Kind != pageread.PartitionedTable && pageread.WhyUnreadable(r) == ""
}

// namesake returns the table that has the name of another, or nil.
func namesake(c pageread.Catalog, table *rowchange.Table) *pgcatalog.Relation {
	return c.Table(table.Schema, table.Name)
}

// open reads the end of the epoch, once.
func (e *epoch) open(ctx context.Context) error {
	if e.end != nil {
		return nil
	}
	end, err := e.tracer.moment(ctx, e.Until)
	if err != nil {
		return err
	}
	if e.finalBlockCount, err = end.Past.Blocks(ctx, pg.RelFork{RelFileLocator: e.relation.File}, e.Until); err != nil {
		return err
	}
	e.end = end
	return nil
}

// describe reads the relation's definition once. A column is found by its number, or else by its name.
func (e *epoch) describe(ctx context.Context) error {
	if e.definition != nil {
		return nil
	}
	described, err := e.definitionAt(ctx, e.Until)
	if err != nil {
		return err
	}
	e.definition = described.Table
	e.toast = described.ToastFiles
	e.bindColumns()
	return nil
}

// definitionAt reads the relation's definition at an LSN of the epoch.
func (e *epoch) definitionAt(ctx context.Context, at pg.LSN) (*timeline.Definition, error) {
	const cachedPages = 2048 // of system catalogs
	t := e.tracer
	c, err := t.catalog(ctx, e.table.DatabaseOID, at)
	if err != nil {
		return nil, err
	}
	if t.definitions == nil {
		t.definitions = tabledef.Cached(datadir.CatalogSource(t.lineage()), cachedPages)
	}
	s := tabledef.Open(ctx, t.definitions, at, t.database(e.table.DatabaseOID, at))
	described, err := timeline.Describe(ctx, s, c, func(oid pg.Oid) bool { return oid == e.relation.Oid })
	if err != nil {
		return nil, err
	}
	return described[e.relation.Oid], nil
}

// bindColumns sets e.attributes. A match by number counts only in the traced table itself, and overrides one by name.
func (e *epoch) bindColumns() {
	e.attributes = make([]*tabledef.Attribute, len(e.table.Columns))
	for i, column := range e.table.Columns {
		for j := range e.definition.Attributes {
			a := &e.definition.Attributes[j]
			byNumber := e.relation.Oid == e.table.OID && a.Number == column.Number
			byName := e.attributes[i] == nil && a.Name == column.Name
			if !a.Hidden && (byNumber || byName) {
				e.attributes[i] = a
			}
		}
	}
}

// isFinal reports whether the epoch lasts until the end of the history.
func (e *epoch) isFinal() bool { return e.Until == e.tracer.Until.LSN }

// mayHaveChanged reports whether a block may have been written since Tracer.From. Before listChangedBlocks, any may.
func (e *epoch) mayHaveChanged(block pg.BlockNumber) bool {
	_, listed := slices.BinarySearch(e.changedBlocks, block)
	return listed || e.changedBlocks == nil
}

// span is the part of the epoch from Tracer.From on.
func (e *epoch) span() mvcc.Range {
	return mvcc.Range{After: max(e.After, e.tracer.From), Until: e.Until}
}

// listChangedBlocks sets e.changedBlocks, once. Its cost grows with the table or with the range's WAL, whichever is
// smaller.
//
// A transaction that commits after Tracer.From may have written its rows earlier, so the list begins at the first write
// of the oldest such transaction. If the history does not reach back that far, all blocks count as changed.
func (e *epoch) listChangedBlocks(ctx context.Context) error {
	if err := e.open(ctx); err != nil || e.changedBlocks != nil {
		return err
	}
	t := e.tracer
	since := e.After // a later epoch begins with an exclusive lock, so no other writer is open then
	if since <= t.From {
		if t.firstWrite == nil {
			from, err := t.moment(ctx, t.From)
			if err != nil {
				return err
			}
			if since, err = pageread.Since(ctx, t.Pages, from, t.Until); err != nil {
				return err
			}
			t.firstWrite = new(since)
		}
		since = *t.firstWrite
	}
	changed, err := pageread.ChangedBlocks(ctx, t.Pages, e.end.At, since, []pg.RelFileLocator{e.relation.File})
	if err != nil {
		return err
	}
	// e.changedBlocks must not be nil once it is listed. The map is nil if the history does not reach back far enough.
	e.changedBlocks = append([]pg.BlockNumber{}, changed[e.relation.File]...)
	if changed == nil {
		e.changedBlocks = pageread.BlockRange(0, e.finalBlockCount)
	} else {
		e.listedFrom = since
	}
	return nil
}

// readTuples calls fn with the index of each TID and its version, whose Tuple is nil unless it is visible at a moment.
func (e *epoch) readTuples(ctx context.Context, m *pageread.Moment, tids []heap.TID, fn func(int, version) error) error {
	byBlock := map[pg.BlockNumber][]int{}
	for i, tid := range tids {
		byBlock[tid.Block] = append(byBlock[tid.Block], i)
	}
	for blocks := range slices.Chunk(slices.Sorted(maps.Keys(byBlock)), pageapi.MaxBatch) {
		pages, err := m.ReadPages(ctx, e.relation.File, blocks)
		if err != nil {
			return err
		}
		for n, block := range blocks {
			for _, i := range byBlock[block] {
				tuple, err := m.VisibleAt(ctx, pages[n], tids[i])
				if err != nil {
					return err
				}
				if err := fn(i, version{e, tuple, tids[i], m.LSN}); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// versionScan returns a function that passes on the committed versions that some blocks had in a range.
func (e *epoch) versionScan(ctx context.Context, r mvcc.Range, filter mvcc.Filter) (func([]pg.BlockNumber, func(*mvcc.Version) error) error, error) {
	lineage := e.tracer.lineage()
	span, err := mvcc.OpenSpan(ctx, lineage, r)
	if err != nil {
		return nil, err
	}
	whole := func(pg.BlockNumber) []mvcc.Range { return []mvcc.Range{r} }
	return func(blocks []pg.BlockNumber, fn func(*mvcc.Version) error) error {
		return mvcc.ScanVersions(ctx, lineage, e.relation.File, blocks, whole, filter, func(found []*mvcc.Version, _ int) error {
			found, err := span.Resolve(ctx, found)
			if err != nil {
				return err
			}
			for _, v := range found {
				if err := fn(v); err != nil {
					return err
				}
			}
			return nil
		})
	}, nil
}
