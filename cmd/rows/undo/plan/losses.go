package plan

import (
	"context"
	"slices"

	"everpage/pageapi"
	"everpage/wal/pg"
)

// A row that the transactions inserted may be one that an older accident had removed. The undo of that accident would then
// count it as back, and it must stay. A run learns of such an undo from its mark, but a script cannot. For a script, this
// file therefore finds the tables in which that is possible at all: those that lost rows before. It reads only the notes
// that nodes take of each commit.

// losses is where the history before the transactions may have removed rows.
type losses struct {
	anywhere  bool // the notes are incomplete
	deletedIn map[pg.RelFileLocator]bool
	redefined map[pg.Oid]bool // by any DDL, which includes TRUNCATE and the creation of a dropped table's successor
}

// findEarlierLosses sets Batch.LostRowsBefore.
func (p *planner) findEarlierLosses(ctx context.Context) error {
	if p.Options.HistoryStart == 0 || !slices.ContainsFunc(p.Batches, func(b *Batch) bool { return b.Has(Delete) }) {
		return nil
	}
	until := p.Outline.Set.Last().Start
	found, err := p.readLosses(ctx, min(p.Options.HistoryStart, until), until)
	// No lease protects that history, and a node of an older release takes no notes.
	if code := pageapi.CodeOf(err); code == pageapi.OutOfWindow || code == pageapi.Invalid {
		found = &losses{anywhere: true}
	} else if err != nil {
		return err
	}
	relations, err := p.RelationsAt(ctx, until)
	if err != nil {
		return err
	}
	for _, b := range p.Batches {
		b.LostRowsBefore = found.anywhere || found.redefined[b.Table.OID]
		for oid := range b.Leaves {
			leaf := relations[oid] // nil if the last transaction created it
			if leaf == nil || found.redefined[oid] || found.deletedIn[leaf.File] {
				b.LostRowsBefore = true
			}
		}
	}
	return nil
}

// readLosses reads the rates of the small transactions of a span, and the notes of the large ones and those with DDL.
func (p *planner) readLosses(ctx context.Context, from, until pg.LSN) (*losses, error) {
	pages := p.Outline.Source.Pages
	end := pageapi.Position{Branch: p.Outline.Now.Branch, LSN: until}
	// One interval suffices, and no minimum of rows applies. Gaps are ranges without records; a Partial note may omit
	// tables.
	rates, err := pages.WriteRates(ctx, end, from, 1)
	if err != nil {
		return nil, err
	}
	notes, err := pages.Notable(ctx, end, from, 0)
	if err != nil {
		return nil, err
	}
	found := &losses{anywhere: len(rates.Gaps)+len(notes.Gaps) > 0, deletedIn: map[pg.RelFileLocator]bool{}, redefined: map[pg.Oid]bool{}}
	for _, series := range rates.Series {
		if series.Kinds&pageapi.Deletes != 0 {
			found.deletedIn[series.File] = true
		}
	}
	for _, note := range notes.Transactions {
		found.anywhere = found.anywhere || note.Partial
		for _, f := range note.Files {
			if f.Deleted > 0 {
				found.deletedIn[f.File] = true
			}
		}
		for _, oid := range note.Relations {
			found.redefined[oid] = true
		}
	}
	return found, nil
}
