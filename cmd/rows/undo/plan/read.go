package plan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/schema/sequences"
	"everpage/cmd/rows/undo/report"
	"everpage/wal/pg"
)

// This file builds a Plan from an outline. planner.read has the order of the work.

// planner builds a Plan. Only its methods write to the plan, and it holds the state that the finished plan does not need.
type planner struct {
	*Plan
	pasts                 *Pasts             // a cache of the system catalogs at past positions
	history               *history           // applies the work of other transactions to rows
	claims                claims             // the inserted rows on which an earlier undo relies
	olderUndos            []*olderUndo       // the earlier undos whose rows have been traced
	relyingUndos          []pg.TransactionID // the earlier undos that rely on selected changes; see noteReliance
	reloads               map[pg.Oid]*reload // the tables that were dropped and loaded again; nil without Options.EmptyNewTables
	largeObjectCandidates map[pg.Oid]bool    // the OIDs in removed values, which may be those of large objects
}

func newPlanner(outline *Outline, options Options) *planner {
	plan := &Plan{
		Outline:          outline,
		Options:          options,
		Restoration:      &Restoration{Tables: map[*rowchange.Table]*Observed{}},
		XminHidesWriters: map[pg.Oid]bool{},
		paired:           map[pg.Oid]*PairedReload{},
	}
	return &planner{Plan: plan, pasts: NewPasts(outline), largeObjectCandidates: map[pg.Oid]bool{}}
}

// Read completes an outline to a plan. It fails if the selected changes are not known exactly. For an outline that
// Rebuilds, use ReadRebuild instead.
func Read(ctx context.Context, outline *Outline, options Options) (*Plan, error) {
	p := newPlanner(outline, options)
	if err := p.read(ctx); err != nil {
		p.Close()
		return nil, err
	}
	return p.Plan, nil
}

func (p *planner) read(ctx context.Context) (err error) {
	if p.Guard, err = p.Outline.newGuard(ctx); err != nil {
		return err
	}
	if p.Outline.dropsDatabase() {
		if err := p.beginRefill(ctx); err != nil {
			return err
		}
	}

	// First comes what the planning of rows depends on: the selected tables, the objects, and the earlier undos.
	if err := p.lookUpTables(ctx); err != nil {
		return err
	}
	if err := p.readObjects(ctx); err != nil {
		return err
	}
	if p.history, err = newHistory(ctx, p); err != nil {
		return err
	}
	if err := p.readOlderUndos(ctx); err != nil {
		return err
	}

	// The rows go into batches, which are then completed and checked.
	changes, err := p.spool(ctx)
	if err != nil {
		return err
	}
	p.noteReliance()
	if err := p.refuseRewrittenClaims(); err != nil {
		return err
	}
	if err := p.findScope(ctx); err != nil {
		return err
	}
	if err := p.findCounting(ctx); err != nil {
		return err
	}
	if err := p.completeObjects(ctx); err != nil {
		return err
	}
	if err := p.review(changes); err != nil || !p.hasDatabase() {
		return err
	}
	p.refreshSuccessors()
	if err := p.findUnreadable(ctx); err != nil {
		return err
	}

	// A refusal offers to rescue a table from before the first transaction, if it existed then.
	former, err := p.RelationsAt(ctx, p.Outline.Set.First().Start)
	if err != nil {
		return err
	}
	for _, b := range p.Batches {
		if r := former[p.FormerOID(b)]; r != nil {
			b.rescueXID, b.formerName = p.Outline.Set.First().XID, nameOf(r)
		}
	}
	if err := p.checkConversions(ctx); err != nil {
		return err
	}

	// Last come the foreign keys and sequences of the time, which package apply needs around its writes.
	if p.References, err = p.ReadReferences(ctx, p.pasts, p.Outline.Now, p.Outline.Undos); err != nil {
		return err
	}
	first := p.Outline.Set.First()
	db := p.Outline.databaseAt(p.DatabaseOID, first.Start)
	// All writes of a transaction follow its First.
	p.Sequences, err = sequences.Read(ctx, p.Outline.Source.Pages, p.Outline.Now.Branch, db, first.WritesAfter, first.Start, p.Outline.Set.Last().Start)
	return err
}

// review refuses what cannot be undone exactly, and removes the batches whose rows are not written.
//
// A table whose changes could not be read refuses the undo if it is selected, unless its loss is dealt with elsewhere.
// So does a surviving partition with inserts or deletes that is selected without its table. A batch is then:
//
//   - dropped silently, if it is empty or is of a materialized view that the transactions dropped or created;
//   - left out, if it is of another database, or of a materialized view that is not selected;
//   - refreshed, if it is of any other materialized view;
//   - or else kept in Plan.Batches.
func (p *planner) review(changes *rowchange.Report) error {
	p.Notes = append(p.Notes, changes.Notes...)
	p.Unchanged = changes.Unchanged
	p.RanDDL = slices.ContainsFunc(changes.Events, func(e rowchange.Event) bool { return e.Kind != rowchange.Truncated })
	had := func(t *rowchange.Table, kinds ...rowchange.EventKind) bool {
		return slices.ContainsFunc(changes.Events, func(e rowchange.Event) bool { return e.OID == t.OID && slices.Contains(kinds, e.Kind) })
	}
	for _, u := range changes.Unreadable {
		switch {
		case strings.HasPrefix(u.Table, "pg_catalog.pg_largeobject") && p.Restoration.Large.anyReferenced:
			p.note("deleted large objects are restored if a restored row refers to them; other changes to large objects stay")
		case p.isDroppedUnloggedForeignOrView(u.Table):
		case p.selectsName(u.Table):
			return p.refuseUnreadable(u.Table, cmp.Or(u.Err, errors.New(u.Reason)))
		default:
			p.LeftOut = append(p.LeftOut, report.LeftOut{Table: u.Table, Reason: report.NotSelected + ", and " + u.Reason})
		}
	}
	var written []*Batch
	for _, b := range p.Batches {
		for _, leaf := range b.partitionsSelectedAlone {
			if !had(leaf, rowchange.Dropped) {
				return fmt.Errorf("cannot undo %s in partition %s alone: rows may have moved between partitions, and would be lost or duplicated; "+
					"give --table the partitioned table %s", p.Subject(), rowout.Escape(leaf.String()), rowout.Escape(b.Table.String()))
			}
		}
		switch {
		case b.Rows == 0, b.Table.Materialized && had(b.Table, rowchange.Dropped, rowchange.Created):
		case b.Table.DatabaseOID != p.DatabaseOID, b.Table.Materialized && b.SelectedRows == 0:
			p.LeftOut = append(p.LeftOut, b.LeftOut(b.Rows))
		case b.Table.Materialized:
			p.ViewsToRefresh = append(p.ViewsToRefresh, b)
			p.note("materialized view %s is refreshed after the rows are written", b.Table)
		default:
			written = append(written, b)
		}
	}
	p.Batches = written
	// If no table is repaired, a refresh would not bring the view's old rows back.
	if len(p.ViewsToRefresh) > 0 && p.Empty() && p.AlreadyUndone == 0 {
		return p.Refuse(p.ViewsToRefresh[0], "%s is a materialized view, which can only be refreshed", p.ViewsToRefresh[0].Table)
	}
	return nil
}

// useDatabase sets the database in which the undo runs, and fails if that is a second one. A dropped database is
// ignored, since its successor stands for it.
func (p *planner) useDatabase(oid pg.Oid, name string) error {
	if p.Outline.dropsDatabase() && oid == p.Outline.DroppedDatabase.OID {
		return nil
	}
	if p.hasDatabase() && p.DatabaseOID != oid {
		return fmt.Errorf("the transactions changed databases %q and %q, which one transaction cannot undo: run the command once for each database",
			p.Database, name)
	}
	p.DatabaseOID, p.Database = oid, name
	return nil
}

func (p *planner) note(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(p.Notes, text) {
		p.Notes = append(p.Notes, text)
	}
}
