package undo

import (
	"context"
	"maps"
	"slices"

	"everpage/cmd/rows/rescue"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// Subscribers keep the rows of a dropped table, so the undo does not publish them again. That leaves a subscriber right
// if the drop is all that happened to the rows. If the transactions also wrote them, it has received those writes.

// publications returns those that published the dropped tables of a batch.
func (o *restoration) publications(b *batch) (names []string) {
	if o.recovery == nil {
		return nil
	}
	for oid := range b.leaves {
		names = append(names, o.recovery.Publications[oid]...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// unpublished encloses the statements that write a step's rows.
func (o *restoration) unpublished(s *step, write string) string {
	names := o.publications(s.batch)
	if names == nil {
		return write
	}
	if len(s.now.triggers) > 0 {
		return raise("subscribers have the rows of table "+s.now.name+" already, and would miss the work of its "+s.now.triggers[0],
			"Disable it for the undo.") + "\n"
	}
	return rescue.Mute(s.now.name, names) + write + rescue.Unmute
}

// findDiverged sets o.diverged.
func (o *restoration) findDiverged(ctx context.Context) error {
	if o.recovery == nil || len(o.recovery.Publications) == 0 {
		return nil
	}
	untouched, err := o.onlyDropped(ctx)
	if err != nil {
		return err
	}
	for _, b := range o.plan.batches {
		if o.publications(b) == nil || !o.mayWrite(b) {
			continue
		}
		o.plan.note("%s", rescue.UnpublishedNote)
		for _, oid := range slices.Sorted(maps.Keys(b.leaves)) {
			leaf := b.leaves[oid]
			if _, ok := untouched[oid]; ok || (!o.plan.Related && !o.plan.selectsTable(leaf)) {
				continue
			}
			o.diverged = append(o.diverged, LeftOut{
				Object: "the subscribers' rows of table " + leaf.String(),
				Reason: "they have received the writes, but not the drop; after the undo, " + rescue.CopyToSubscriber(leaf.Quoted()),
			})
		}
	}
	return nil
}

// onlyDropped returns the files of the dropped, published tables that the transactions neither wrote nor truncated.
func (o *restoration) onlyDropped(ctx context.Context) (map[pg.Oid]pg.RelFileLocator, error) {
	p := o.plan
	relations, err := p.relationsAt(ctx, p.Set.First().Start)
	if err != nil {
		return nil, err
	}
	files := map[pg.Oid]pg.RelFileLocator{}
	for oid := range o.recovery.Publications {
		if r := relations[oid]; r != nil {
			files[oid] = r.File
		}
	}
	for _, t := range p.Objects.DDL {
		names, err := p.namesAt(ctx, t.Start)
		if err != nil {
			return nil, err
		}
		if relations, err = p.relationsAt(ctx, t.Start); err != nil {
			return nil, err
		}
		maps.DeleteFunc(files, func(oid pg.Oid, file pg.RelFileLocator) bool {
			return relations[oid] != nil && relations[oid].File != file
		})
		err = names.FileVersions(ctx, p.databaseAt(p.databaseOID, t.Start), func(oid pg.Oid, file pg.RelFileLocator, xmin pg.TransactionID) {
			if file != files[oid] && p.Set.Of(xmin) != nil {
				delete(files, oid)
			}
		})
		if err != nil {
			return nil, err
		}
	}
	written := map[pg.RelFileLocator]bool{}
	known := 0
	end := pageapi.Position{Branch: p.Set.Branch, LSN: p.Set.Last().End}
	_, err = p.Source.Pages.Writes(ctx, end, p.Set.First().Start, func(c pageapi.CommitWrites) error {
		if p.Set.Contains(c.XID) && !c.Partial {
			known++
			for _, f := range c.Files {
				written[f.File] = true
			}
		}
		return nil
	})
	if err != nil || known < len(p.Set.Transactions) {
		return nil, err
	}
	maps.DeleteFunc(files, func(_ pg.Oid, file pg.RelFileLocator) bool { return written[file] })
	return files, nil
}
