package changelist

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"

	"everpage/cmd/rows/incident/episode"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file reads from the pages of tables what the nodes' notes lack: how many rows a table had, and which commits
// wrote the rows of a small one. Both only order and extend the list, so pages that cannot be read are no error.

const (
	sampledPages     = 64  // a larger table's rows are estimated from so many, which one request reads
	sampleError      = 0.1 // the planner's estimate is better than the sample's if it is this close
	maxCountedTables = 128 // in one search, at some milliseconds each; further ones have the planner's estimate
	smallTablePages  = 64  // hold two versions of MinRows rows of 2 kB, from which TOAST shortens them
)

// sizes is the state of a history for this file.
type sizes struct {
	named    map[string][]*pgcatalog.Named // the relations that have had each full name
	families map[string][]*pgcatalog.Named // the tables with small writes, the one that was written last first
	counted  int                           // the number of tables whose pages were counted
}

func (s *sizes) addName(n *pgcatalog.Named) {
	name := n.String()
	if !slices.ContainsFunc(s.named[name], func(o *pgcatalog.Named) bool { return o.Oid == n.Oid }) {
		s.named[name] = append(s.named[name], n)
	}
}

func lacksPages(err error) bool {
	return isUnreadable(err) || errors.Is(err, mvcc.ErrAbsent) || errors.Is(err, mvcc.ErrOutside) || errors.Is(err, mvcc.ErrDamaged)
}

// TableRows implements episode.History. object is the full name of a table, or the name of a database.
func (h *history) TableRows(ctx context.Context, object string, at pg.LSN) (int64, error) {
	rows, err := h.rowsOfObject(ctx, object, at)
	if lacksPages(err) {
		return 0, nil
	}
	return rows, err
}

func (h *history) rowsOfObject(ctx context.Context, object string, at pg.LSN) (int64, error) {
	relations := h.named[object]
	if len(relations) > 0 && h.counted >= maxCountedTables {
		return plannedRows(relations[0]), nil
	}
	m, err := pageread.Open(ctx, h.Source.Pages, h.list.Branch, at)
	if err != nil {
		return 0, err
	}
	if len(relations) == 0 {
		return h.rowsOfDatabase(ctx, m, object)
	}
	names, err := m.Names(ctx)
	if err != nil {
		return 0, err
	}
	for _, r := range relations {
		if !r.HasStorage {
			continue
		}
		then, exists, err := names.ByOid(ctx, r.File.DB, r.Oid)
		if err != nil {
			return 0, err
		}
		if exists && (len(relations) == 1 || then.String() == object) {
			return h.countRows(ctx, m, &then)
		}
	}
	return 0, nil
}

// rowsOfDatabase adds up the rows of a database's tables.
func (h *history) rowsOfDatabase(ctx context.Context, m *pageread.Moment, name string) (sum int64, _ error) {
	const pgClass = 1259
	source := datadir.CatalogSource(m.Past)
	databases, err := pgcatalog.DatabaseNames(ctx, source, m.LSN)
	if err != nil {
		return 0, err
	}
	for db := range databases {
		if databases[db] != name {
			continue
		}
		var tables []pg.Oid
		var oid pg.Oid
		var kind, persistence byte
		fields := tabledef.Fields{"oid": tabledef.Int(&oid), "relkind": tabledef.Int(&kind), "relpersistence": tabledef.Int(&persistence)}
		scanner := tabledef.Open(ctx, source, m.LSN, db)
		scanner.Each(ctx, pgClass, fields, func() {
			if kind == 'r' && persistence == 'p' && oid >= pg.FirstNormalOid {
				tables = append(tables, oid)
			}
		})
		if scanner.Err != nil {
			return 0, scanner.Err
		}
		names, err := pgcatalog.OpenNames(ctx, (&resolver{source: source}).cached(), m.LSN)
		if err != nil {
			return 0, err
		}
		for _, oid := range tables {
			table, _, err := names.ByOid(ctx, db, oid)
			if err != nil {
				return 0, err
			}
			rows, err := h.countRows(ctx, m, &table)
			if err != nil {
				return 0, err
			}
			sum += rows
		}
	}
	return sum, nil
}

func plannedRows(table *pgcatalog.Named) int64 { return int64(max(table.Rows, 0)) }

// countRows counts the visible rows in evenly spaced pages of a table, or in all of a small one.
func (h *history) countRows(ctx context.Context, m *pageread.Moment, table *pgcatalog.Named) (int64, error) {
	planned := plannedRows(table)
	h.counted++
	if h.counted > maxCountedTables {
		return planned, nil
	}
	size, err := m.Past.Blocks(ctx, pg.RelFork{RelFileLocator: table.File}, m.LSN)
	if err != nil {
		return 0, err
	}
	blocks := make([]pg.BlockNumber, min(size, sampledPages))
	for i := range blocks {
		blocks[i] = pg.BlockNumber(int64(i) * int64(size) / int64(len(blocks)))
	}
	pages, err := m.ReadPages(ctx, table.File, blocks)
	if err != nil {
		return 0, err
	}
	var rows int64
	for i, page := range pages {
		for item := range pg.OffsetNumber(page.ItemCount()) {
			tuple, err := m.VisibleAt(ctx, page, heap.TID{Block: blocks[i], Item: item + 1})
			if err != nil {
				return 0, err
			}
			if tuple != nil {
				rows++
			}
		}
	}
	if size <= sampledPages {
		return rows, nil
	}
	rows = rows * int64(size) / sampledPages
	if math.Abs(float64(planned-rows)) <= sampleError*float64(rows) {
		return planned, nil
	}
	return rows, nil
}

// RowVersions implements episode.History. Of a table that was truncated or rewritten, it reads only the latest file.
func (h *history) RowVersions(ctx context.Context, family string, from, until pg.LSN) ([]episode.RowVersion, error) {
	tables := h.families[family]
	if len(tables) == 0 || slices.ContainsFunc(tables, func(n *pgcatalog.Named) bool { return n.Partition || n.RelName != tables[0].RelName }) {
		return nil, nil
	}
	versions, err := h.versionsIn(ctx, tables[0].File, mvcc.Range{After: from, Until: until})
	if lacksPages(err) {
		return nil, nil
	}
	return versions, err
}

func (h *history) versionsIn(ctx context.Context, file pg.RelFileLocator, r mvcc.Range) (versions []episode.RowVersion, _ error) {
	lineage := pageread.NewLineage(h.Source.Pages, h.list.Branch)
	size, err := lineage.Blocks(ctx, pg.RelFork{RelFileLocator: file}, r.Until)
	if err != nil || size > smallTablePages {
		return nil, err
	}
	span, err := mvcc.OpenSpan(ctx, lineage, r)
	if err != nil {
		return nil, err
	}
	whole := func(pg.BlockNumber) []mvcc.Range { return []mvcc.Range{r} }
	err = mvcc.ScanVersions(ctx, lineage, file, pageread.BlockRange(0, size), whole, nil, func(found []*mvcc.Version, _ int) error {
		found, err := span.Resolve(ctx, found)
		if err != nil {
			return err
		}
		for _, v := range found {
			if died := cmp.Or(v.Died.End, episode.Never); died != v.Born.End {
				versions = append(versions, episode.RowVersion{Born: v.Born.End, Died: died})
			}
		}
		return nil
	})
	return versions, err
}
