package plan

import (
	"context"
	"maps"
	"slices"

	"everpage/cmd/rows/schema/replication"
	"everpage/cmd/rows/undo/report"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file concerns dropped tables that were published for logical replication. Subscribers keep the rows of a dropped
// table, so the undo does not publish them again. That leaves a subscriber right if the drop is all that happened to the
// rows. If the transactions also wrote them, it has received those writes but will not receive their undo: it has
// diverged.

// Publications returns the names of the publications that had the dropped tables of a batch.
func (p *Plan) Publications(b *Batch) (names []string) {
	// Recovery is nil if there are no objects to restore. Its Publications are by the OIDs of dropped tables.
	if p.Restoration.Recovery == nil {
		return nil
	}
	for oid := range b.Leaves {
		names = append(names, p.Restoration.Recovery.Publications[oid]...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// findDiverged lists in Restoration.DivergedOnSubscribers the published leaves that the undo writes, and that were not
// merely dropped.
func (p *planner) findDiverged(ctx context.Context) error {
	if p.Restoration.Recovery == nil || len(p.Restoration.Recovery.Publications) == 0 {
		return nil
	}
	untouched, err := p.onlyDropped(ctx)
	if err != nil {
		return err
	}
	for _, b := range p.Batches {
		if p.Publications(b) == nil || !p.mayWrite(b) {
			continue
		}
		p.note("%s", replication.UnpublishedNote)
		for _, oid := range slices.Sorted(maps.Keys(b.Leaves)) {
			leaf := b.Leaves[oid]
			if _, ok := untouched[oid]; ok || (!p.Options.Related && !p.SelectsTable(leaf)) {
				continue
			}
			p.Restoration.DivergedOnSubscribers = append(p.Restoration.DivergedOnSubscribers, report.LeftOut{
				Object: "the subscribers' rows of table " + leaf.String(),
				Reason: "they have received the writes, but not the drop; after the undo, " + replication.CopyToSubscriber(leaf.Quoted()),
			})
		}
	}
	return nil
}

// onlyDropped returns the files of the dropped, published tables that the transactions neither wrote nor truncated. It
// begins with all of them, and removes those that got another file, between the transactions or within one, and then
// those whose files were written. If the writes of any transaction are not known, it returns none.
func (p *planner) onlyDropped(ctx context.Context) (map[pg.Oid]pg.RelFileLocator, error) {
	relations, err := p.RelationsAt(ctx, p.Outline.Set.First().Start)
	if err != nil {
		return nil, err
	}
	files := map[pg.Oid]pg.RelFileLocator{}
	for oid := range p.Restoration.Recovery.Publications {
		if r := relations[oid]; r != nil {
			files[oid] = r.File
		}
	}
	for _, t := range p.Outline.Objects.DDL {
		names, err := p.namesAt(ctx, t.Start)
		if err != nil {
			return nil, err
		}
		if relations, err = p.RelationsAt(ctx, t.Start); err != nil {
			return nil, err
		}
		maps.DeleteFunc(files, func(oid pg.Oid, file pg.RelFileLocator) bool {
			return relations[oid] != nil && relations[oid].File != file
		})
		// FileVersions also sees uncommitted rows of pg_class, and so a TRUNCATE in the transaction that drops the
		// table.
		err = names.FileVersions(ctx, p.Outline.databaseAt(p.DatabaseOID, t.Start), func(oid pg.Oid, file pg.RelFileLocator, xmin pg.TransactionID) {
			if file != files[oid] && p.Outline.Set.Of(xmin) != nil {
				delete(files, oid)
			}
		})
		if err != nil {
			return nil, err
		}
	}
	written := map[pg.RelFileLocator]bool{}
	known := 0
	end := pageapi.Position{Branch: p.Outline.Set.Branch, LSN: p.Outline.Set.Last().End}
	_, err = p.Outline.Source.Pages.Writes(ctx, end, p.Outline.Set.First().Start, func(c pageapi.CommitWrites) error {
		// A Partial record may lack writes of its transaction.
		if p.Outline.Set.Contains(c.XID) && !c.Partial {
			known++
			for _, f := range c.Files {
				written[f.File] = true
			}
		}
		return nil
	})
	if err != nil || known < len(p.Outline.Set.Transactions) {
		return nil, err
	}
	maps.DeleteFunc(files, func(_ pg.Oid, file pg.RelFileLocator) bool { return written[file] })
	return files, nil
}
