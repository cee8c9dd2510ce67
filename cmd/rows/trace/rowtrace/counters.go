package rowtrace

import (
	"context"
	"errors"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/counting"
	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file collects the evidence for package counting: the old and new numbers in the updates of a sample of rows. From
// the selected transactions on, it traces the rows. No pointer leads backward, so for the time before them it takes the
// updates within the same blocks.

const (
	lookBack      = 16 << 20 // how many bytes of WAL are searched before the selected transactions
	sampleUpdates = 2000     // the most updates of other transactions in a sample
)

// updateSample has updates of one partition tree.
type updateSample struct {
	byColumn map[string][]counting.Update
	others   int // the number of those that are not selected
}

// Counters returns the names of the columns that the history shows counting. rows are a few versions in one partition
// tree, each from before a selected update.
//
// A second tracer follows those rows, only so that its onUpdate sees their updates. Those of undos are ignored.
func (t *Tracer) Counters(ctx context.Context, rows []rowchange.Place) ([]string, error) {
	sample := &updateSample{byColumn: map[string][]counting.Update{}}
	reader := &Tracer{Pages: t.Pages, From: t.Selected.First().Start, Until: t.Until, DatabaseAt: t.DatabaseAt}
	reader.onUpdate = func(commit mvcc.Commit, old, next version) error {
		if t.isUndo(commit) {
			return nil
		}
		return sample.add(ctx, counting.Update{Commit: commit.End, Selected: t.selects(commit.XID)}, old, next)
	}
	traces := map[*rowchange.Table][]*Trace{}
	blocks := map[*epoch][]pg.BlockNumber{}
	for _, row := range rows {
		v, err := reader.locate(ctx, row)
		if err != nil {
			return nil, err
		}
		traces[row.Table] = append(traces[row.Table], &Trace{TID: row.TID, Xmin: row.Xmin, At: row.At})
		blocks[v.epoch] = append(blocks[v.epoch], row.TID.Block)
	}
	for table, list := range traces {
		if err := reader.Follow(ctx, table, list); err != nil {
			return nil, err
		}
	}
	for e, list := range blocks {
		slices.Sort(list)
		if err := e.observeEarlierUpdates(ctx, slices.Compact(list)); err != nil {
			return nil, err
		}
	}
	var names []string
	for name, updates := range sample.byColumn {
		if !counting.IsCode(name) && counting.Shown(updates) {
			names = append(names, name)
		}
	}
	return names, nil
}

// add completes an update for each column that has a number in both versions.
func (s *updateSample) add(ctx context.Context, u counting.Update, old, next version) error {
	if !u.Selected {
		if s.others == sampleUpdates {
			return nil
		}
		s.others++
	}
	olds, err := old.values(ctx)
	if err != nil {
		return err
	}
	news, err := next.values(ctx)
	if err != nil {
		return err
	}
	u.Changed, err = old.differences(ctx, next)
	if err != nil {
		return err
	}
	for i, column := range old.table.Columns {
		u.Old = number(old.attributes[i], olds[i])
		u.New = number(next.attributes[i], news[i])
		if u.Old != nil && u.New != nil {
			s.byColumn[column.Name] = append(s.byColumn[column.Name], u)
		}
	}
	return nil
}

// observeEarlierUpdates passes the updates within some blocks before Tracer.From to Tracer.onUpdate. It looks back as far
// as the history is retained and the versions fit in memory. The undo does not need that history, so damage in it only
// means less evidence.
func (e *epoch) observeEarlierUpdates(ctx context.Context, blocks []pg.BlockNumber) error {
	until := e.tracer.From
	// The file of an epoch that began later has no earlier updates.
	if e.After > until {
		return nil
	}
	for window := min(lookBack, until/2); window > 0; window /= 2 {
		err := e.observeUpdates(ctx, blocks, mvcc.Range{After: until - window, Until: until})
		switch code := pageapi.CodeOf(err); {
		case errors.Is(err, errWindowFull), code == pageapi.OutOfWindow: // try a shorter range
		case errors.Is(err, mvcc.ErrDamaged), code == pageapi.Corrupt:
			return nil
		default:
			return err
		}
	}
	return nil
}

// observeUpdates passes the updates within some blocks in a range to Tracer.onUpdate. A version's Died is the commit
// that replaced it. withinMemory fails with errWindowFull if the versions are too many.
func (e *epoch) observeUpdates(ctx context.Context, blocks []pg.BlockNumber, r mvcc.Range) error {
	scan, err := e.versionScan(ctx, r, withinMemory(r, func(mvcc.Tuple) bool { return false }))
	if err != nil {
		return err
	}
	var replaced []*mvcc.Version
	versions := map[pageread.TupleID]*mvcc.Version{}
	err = scan(blocks, func(v *mvcc.Version) error {
		versions[pageread.TupleID{TID: v.TID, Xmin: v.Xmin()}] = v
		if updated(v) {
			replaced = append(replaced, v)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, v := range replaced {
		next := versions[successorOf(v)]
		if next == nil { // it is in another block
			continue
		}
		if err := e.tracer.onUpdate(v.Died, e.version(v.Tuple, v.Died.Start), e.version(next.Tuple, v.Died.End)); err != nil {
			return err
		}
	}
	return nil
}
