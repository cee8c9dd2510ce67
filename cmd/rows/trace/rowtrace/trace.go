package rowtrace

import (
	"cmp"
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file has the loop that takes traces through the epochs of a table, and what a trace records on its way.

// Fate is what has become of a traced row.
type Fate int

// The values of Fate.
const (
	RowExists      Fate = iota
	RowRekeyed          // it exists with another key or, if its table has none, with other values
	RowBack             // the selected transactions only deleted it, and others inserted it again; it may have been updated since
	RowDeleted          // also by TRUNCATE or DROP
	RowLost             // it moved to another partition, or its table was rebuilt in a way that cannot be followed
	RowRenumbered       // it was deleted, and a later rewrite has given the keys of its table another meaning
	RowNotRestored      // it was deleted, and has not been found among the rows that an undo inserted; see Tracer.UndoInsertsExplained
)

// Trace is a tuple, which Tracer.Follow advances to the last version of its row.
type Trace struct {
	TID  heap.TID
	Xmin pg.TransactionID
	At   pg.LSN // the end of the commit that wrote the tuple, or a later LSN at which it is visible
	// FollowReinsert continues the trace of a deleted row in any later insertion with its key and equal values. Without it,
	// that holds only for the lives of selected changes, and other rows return only through an undo. See acceptsEqual.
	FollowReinsert bool
	// FollowKeylessReinsert does the same in a table without a key. An equal row may only be a duplicate there, so this
	// is for rows whose return is a conflict, and whose absence is none.
	FollowKeylessReinsert bool

	Fate Fate
	// MayContinueAsInsert says that after the row was deleted, a selected transaction inserted it again, or renumbered
	// its table and so may have. What follows is then among the selected changes, as the life of an inserted row.
	MayContinueAsInsert bool
	// Events are appended to. Their columns are those of the traced table, where a dropped one stands for its successor.
	Events []rowlife.Event

	onVisit func(Visit) // unless nil, it sees each write

	originalKey  uint64  // the row's identity before its key first changed; 0 until then
	last         version // the tuple at which t_ctid ended
	firstDeleted tupleAt // the version with which the row was first deleted

	departure          rowlife.Passage // by which the row last disappeared
	returnUnproven     bool            // it has returned with stored values that are not known to be equal
	reinsertedByOthers bool            // others have deleted a selected version and inserted it again, and the row still exists
}

// tupleAt names a tuple in a table's timeline.
type tupleAt struct {
	epoch *epoch
	pageread.TupleID
}

// Tracer follows rows up to a position. It is not safe for concurrent use.
type Tracer struct {
	Pages *pageapi.Client
	From  pg.LSN // no trace begins earlier
	Until pageapi.Position
	Undos *undomark.Marks // may be nil; none is among Selected
	// Selected, unless nil, are the transactions whose changes the traces continue. See Lives.
	Selected  *rowchange.Set
	TrustKeys bool // the user vouches that a key means the same row before and after a rebuild
	// PairedTrees are the partition trees in which the caller has found all rows that the selected transactions
	// inserted again.
	PairedTrees []pg.Oid
	// DatabaseAt, unless nil, returns the database that stands for another at an LSN.
	DatabaseAt func(pg.Oid, pg.LSN) pg.Oid

	onUpdate           func(commit mvcc.Commit, old, next version) error // unless nil, it sees each update of a traced row
	searchesDuplicates bool                                              // see Duplicates

	firstWrite      *pg.LSN                 // the first write of any transaction that commits after From; nil until it is needed
	insertions      *insertions             // the files into which rows were inserted; nil until it is needed
	namesUnselected map[*undomark.Mark]bool // whether an undo names transactions that are not selected
	definitions     pgcatalog.Source
	catalogs        map[catalogAt]pageread.Catalog
	tree            pg.Oid // the partition tree that timelines and accounts are of
	timelines       map[*rowchange.Table]epochs
	accounts        map[*undomark.Mark]*account
}

// continuesSelected reports whether the traces continue the changes of the selected transactions, as in Lives.
func (t *Tracer) continuesSelected() bool { return t.Selected != nil }

func (t *Tracer) isUndo(commit mvcc.Commit) bool { return t.Undos.Label(commit).IsUndo() }

func (t *Tracer) selects(xid pg.TransactionID) bool {
	return t.Selected != nil && t.Selected.Contains(xid)
}

func (t *Tracer) database(db pg.Oid, at pg.LSN) pg.Oid {
	if t.DatabaseAt == nil {
		return db
	}
	return t.DatabaseAt(db, at)
}

func (t *Tracer) lineage() pageread.Lineage { return pageread.NewLineage(t.Pages, t.Until.Branch) }

func (t *Tracer) moment(ctx context.Context, at pg.LSN) (*pageread.Moment, error) {
	return pageread.Open(ctx, t.Pages, t.Until.Branch, at)
}

// Follow advances traces of one table or partition to Until.
func (t *Tracer) Follow(ctx context.Context, table *rowchange.Table, traces []*Trace) error {
	traces = slices.DeleteFunc(slices.Clone(traces), func(r *Trace) bool { return r.At >= t.Until.LSN })
	if len(traces) == 0 {
		return nil
	}
	// timeline needs a position at which the table exists. For a deleted row that is last.at, since At may follow a
	// DROP.
	epochs, err := t.timeline(ctx, table, cmp.Or(traces[0].last.at, traces[0].At))
	if err != nil {
		return err
	}
	for _, r := range traces {
		if r.exists() && epochs.at(r.At) == nil {
			return pageapi.Errorf(pageapi.Internal, "table %s does not exist at %s", table, r.At)
		}
	}
	for _, e := range epochs {
		if err := e.advance(ctx, traces); err != nil {
			return err
		}
	}
	return nil
}

// advance takes traces through the epoch, and into the next one. A row may be deleted and return many times, so it
// alternates between following the present rows and searching for the absent ones, until no more return.
func (e *epoch) advance(ctx context.Context, traces []*Trace) error {
	var present, absent []*Trace
	for _, r := range traces {
		switch {
		case r.At > e.Until:
		case r.exists():
			present = append(present, r)
		default:
			absent = append(absent, r)
		}
	}
	reached := slices.Concat(present, absent)
	if len(reached) == 0 {
		return nil
	}
	for len(present)+len(absent) > 0 {
		if err := e.followUpdates(ctx, present); err != nil {
			return err
		}
		absent = append(absent, slices.DeleteFunc(present, (*Trace).exists)...)
		var err error
		if present, err = e.findReturns(ctx, absent); err != nil {
			return err
		}
		absent = nil
	}
	if e.isFinal() {
		return nil
	}
	return e.leave(ctx, reached)
}

func (r *Trace) exists() bool { return r.Fate < RowDeleted }

func (r *Trace) wasEverDeleted() bool { return r.firstDeleted.epoch != nil }

func (r *Trace) wasEverRekeyed() bool { return r.originalKey != 0 }

// record appends the event of a commit. old or next may be absentVersion.
//
// Values are hashed only for an undo and for an event that one names, so that rowlife can tell whether the undo restored
// them.
func (r *Trace) record(ctx context.Context, commit mvcc.Commit, e rowlife.Event, old, next version) (err error) {
	tracer := cmp.Or(old.epoch, next.epoch).tracer
	e.Label = tracer.Undos.Label(commit)
	e.XID = commit.XID
	e.At = commit.Start
	// The selected changes from here on are those of another trace, and only one of the two can write the row.
	e.IdentityUnknown = e.IdentityUnknown || (e.Kind == rowlife.Update && tracer.selects(commit.XID))
	r.visit(e, old)
	r.visit(e, next)
	if e.IsUndo() && !next.isAbsent() {
		if e.NewHashes, err = next.hashes(ctx); err != nil {
			return err
		}
	}
	// Absorb combines consecutive updates of other transactions. The combined event keeps the first one's OldHashes.
	if n := len(r.Events); n > 0 && r.Events[n-1].Absorb(e) {
		return nil
	}
	if (e.IsUndo() || len(e.UndoneBy) > 0) && !old.isAbsent() {
		if e.OldHashes, err = old.hashes(ctx); err != nil {
			return err
		}
	}
	r.Events = append(r.Events, e)
	return nil
}

// recordRemoval records that a commit removed the last version. The departure is Doubtful if the row may live on elsewhere.
func (r *Trace) recordRemoval(ctx context.Context, commit mvcc.Commit, departure rowlife.Passage) error {
	r.departure = departure
	r.reinsertedByOthers = false
	r.Fate = RowDeleted
	if departure.Doubtful() {
		r.Fate = RowLost
	}
	r.At = commit.End
	r.last.at = commit.Start
	r.firstDeleted = cmp.Or(r.firstDeleted, r.lastTuple())
	return r.record(ctx, commit, rowlife.Event{Kind: rowlife.Delete, IdentityUnknown: departure.Doubtful()}, r.last, absentVersion)
}

func (r *Trace) lastTuple() tupleAt {
	return tupleAt{r.last.epoch, pageread.TupleID{TID: r.TID, Xmin: r.Xmin}}
}

// move advances the trace to the next version of its row, and returns the columns in which the two differ. The row is
// RowRekeyed while its identity is not the one that it began with, so a key that changes and changes back is kept.
func (r *Trace) move(ctx context.Context, old, next version) ([]int, error) {
	columns, err := old.differences(ctx, next)
	if err != nil {
		return nil, err
	}
	r.TID, r.Xmin, r.At = next.TID, next.Xmin(), next.at
	r.Fate = RowExists
	key := old.identifyingColumns(next.epoch)
	if !r.wasEverRekeyed() && slices.ContainsFunc(columns, func(i int) bool { return slices.Contains(key, i) }) {
		if r.originalKey, err = old.identity(ctx, key); err != nil {
			return nil, err
		}
	}
	if !r.wasEverRekeyed() {
		return columns, nil
	}
	now, err := next.identity(ctx, key)
	if now != r.originalKey {
		r.Fate = RowRekeyed
	}
	return columns, err
}

// KeepsKey reports whether the row is known to exist under the key with which its trace began.
func (r *Trace) KeepsKey(table *rowchange.Table) bool {
	return r.Fate == RowExists && (len(r.Events) == 0 || !rowlife.HasUnknownLink(r.Events, len(table.Columns)))
}
