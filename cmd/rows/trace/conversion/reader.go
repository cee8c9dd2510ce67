package conversion

import (
	"context"
	"math"

	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/stored"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/read/timeline"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file gives access to the history: the nodes' notes of DDL, the catalogs, and clones. One migration often alters
// many tables, so all of these are kept for the next table.

// History is the span between the old rows and today.
type History struct {
	Pages *pageapi.Client
	Clone stored.CloneFunc
	From  pg.LSN           // no value is older
	Until pageapi.Position // today

	// These may be zero.
	Newest     pg.LSN                      // no value is newer; by default, From
	Selected   func(pg.TransactionID) bool // the caller is undoing this transaction
	Undos      *undomark.Marks             // in the span
	DatabaseAt func(pg.Oid, pg.LSN) pg.Oid // the OID that a database had, if it was dropped and created again
}

// Reader checks conversions. It is for one goroutine. The caller closes it.
type Reader struct {
	Notes []string // for the user, about what could not be checked

	history   History
	ddlNotes  *pageapi.Notable // nil before readNotes
	snapshots map[position]*snapshot
	writes    map[mvcc.Commit]map[pageread.ColumnID]pageread.ColumnWrite
	updates   map[updateSearch]updates
	clones    stored.Clones
	sessions  map[position]*stored.Printer
}

// position is a database at an LSN.
type position struct {
	database pg.Oid
	lsn      pg.LSN
}

// NewReader returns a reader that has read nothing yet.
func NewReader(h History) *Reader {
	return &Reader{
		history:   h,
		snapshots: map[position]*snapshot{},
		writes:    map[mvcc.Commit]map[pageread.ColumnID]pageread.ColumnWrite{},
		updates:   map[updateSearch]updates{},
		clones:    stored.Clones{Clone: h.Clone, Branch: h.Until.Branch},
		sessions:  map[position]*stored.Printer{},
	}
}

// Close removes the clones.
func (r *Reader) Close() error {
	for _, s := range r.sessions {
		s.Conn.Close(context.Background())
	}
	clear(r.sessions)
	return r.clones.Close()
}

func (r *Reader) at(lsn pg.LSN) pageapi.Position {
	return pageapi.Position{Branch: r.history.Until.Branch, LSN: lsn}
}

func commitOf(n pageapi.NotableTransaction) mvcc.Commit {
	return mvcc.Commit{XID: n.XID, Start: n.Start, End: n.End, Time: n.Time}
}

// columnWrites tells what a commit did to columns.
func (r *Reader) columnWrites(ctx context.Context, commit mvcc.Commit, database pg.Oid) (_ map[pageread.ColumnID]pageread.ColumnWrite, err error) {
	if r.writes[commit] == nil {
		r.writes[commit], err = pageread.ColumnWrites(ctx, r.history.Pages, r.history.Until.Branch, commit, database)
	}
	return r.writes[commit], err
}

// isBeingUndone reports whether the caller is undoing a commit.
func (r *Reader) isBeingUndone(c mvcc.Commit) bool {
	return r.history.Selected != nil && r.history.Selected(c.XID)
}

// isCanceledByUndo reports whether what a commit did to the witnesses' values does not last, so that an old value fits
// among them as it is. That is so if the commit is being undone, has been undone, or is the undo of a commit in the
// span.
func (r *Reader) isCanceledByUndo(c mvcc.Commit) bool {
	if r.isBeingUndone(c) {
		return true
	}
	if r.history.Undos == nil {
		return false
	}
	// An undo's mark in the WAL names the transactions that it Covers. It is whole if it left nothing out.
	if _, whole := r.history.Undos.UndoneBy(c.XID, c.End); whole {
		return true
	}
	if mark := r.history.Undos.Of(c.XID); mark != nil {
		for _, n := range r.ddlNotes.Transactions {
			if n.DDL && mark.Covers(n.XID) {
				return true
			}
		}
	}
	return false
}

// readNotes lists the transactions of the span that ran DDL, once.
func (r *Reader) readNotes(ctx context.Context) (err error) {
	h := r.history
	if r.ddlNotes != nil {
		return nil
	}
	if h.From >= h.Until.LSN {
		r.ddlNotes = &pageapi.Notable{}
		return nil
	}
	// No transaction reaches this minimum of rows, so only those with DDL and undos are listed.
	r.ddlNotes, err = h.Pages.Notable(ctx, h.Until, h.From, math.MaxInt64)
	if pageapi.CodeOf(err) == pageapi.Invalid { // the node takes no notes
		r.ddlNotes = &pageapi.Notable{Gaps: []pageapi.LSNRange{{After: h.From, At: h.Until.LSN}}}
		return nil
	}
	return err
}

// snapshot is the catalogs at one position. It is empty if the database does not exist.
type snapshot struct {
	pageread.Catalog
	// stamps has for each relation a hash of the xmins of its rows in pg_attribute. Any DDL on a column changes that,
	// and none changes it back.
	stamps      map[pg.Oid]uint64
	definitions map[pg.Oid]*timeline.Definition // nil before Reader.definitions
	shapes      func(pg.Oid) tabledef.Shape     // nil before Reader.shape
}

func (s *snapshot) databaseExists() bool { return s.Database != "" }

const pgAttribute pg.Oid = 1249

// snapshot reads the catalogs at a position, or takes them from the cache, which is emptied when it is full.
func (r *Reader) snapshot(ctx context.Context, at position) (*snapshot, error) {
	const maxRelations = 1 << 16 // in the cache
	if s := r.snapshots[at]; s != nil {
		return s, nil
	}
	m, err := pageread.Open(ctx, r.history.Pages, r.history.Until.Branch, at.lsn)
	if err != nil {
		return nil, err
	}
	s := &snapshot{stamps: map[pg.Oid]uint64{}}
	if s.Catalog, err = m.Catalog(ctx, at.database); err != nil {
		return nil, err
	}
	if !s.databaseExists() {
		return s, nil
	}
	err = m.EachVisible(ctx, s.Relations[pgAttribute].File, func(_ heap.TID, t heap.Tuple) error {
		s.stamps[pageread.OidAt(t, 0)] += tabledef.Combine(0, uint64(t.Xmin())) // by attrelid
		return nil
	})
	if err != nil {
		return nil, err
	}
	if len(r.snapshots) > 4 && len(r.snapshots)*len(s.Relations) > maxRelations {
		clear(r.snapshots)
	}
	r.snapshots[at] = s
	return s, nil
}

func (r *Reader) scanner(ctx context.Context, at position) *tabledef.Scanner {
	return tabledef.Open(ctx, datadir.CatalogSource(r.history.Pages.Past(r.history.Until.Branch)), at.lsn, at.database)
}

// definitions describes all tables at a position.
func (r *Reader) definitions(ctx context.Context, at position) (map[pg.Oid]*timeline.Definition, error) {
	s, err := r.snapshot(ctx, at)
	if err != nil {
		return nil, err
	}
	if s.definitions == nil {
		isTable := func(oid pg.Oid) bool { return s.Relations[oid] != nil && pageread.IsTable(s.Relations[oid]) }
		s.definitions, err = timeline.Describe(ctx, r.scanner(ctx, at), s.Catalog, isTable)
	}
	return s.definitions, err
}

// connectToClones returns a session in the clone at each of some positions. They are valid until the next call, which
// removes all clones if it would exceed maxClones. The clones are all launched before any is waited for, so that they
// start in parallel.
func (r *Reader) connectToClones(ctx context.Context, positions ...position) (sessions []*stored.Printer, _ error) {
	const maxClones = 6
	needed := r.clones.Len()
	for _, at := range positions {
		if r.sessions[at] == nil {
			needed++
		}
	}
	if needed > maxClones {
		if err := r.Close(); err != nil {
			return nil, err
		}
	}
	for _, at := range positions {
		r.clones.Launch(ctx, at.lsn)
	}
	for _, at := range positions {
		if r.sessions[at] == nil {
			config, err := r.clones.Start(ctx, at.lsn)
			if err != nil {
				return nil, err
			}
			s, err := stored.OpenPrinter(ctx, config, at.database)
			if err != nil {
				return nil, err
			}
			r.sessions[at] = s
		}
		sessions = append(sessions, r.sessions[at])
	}
	return sessions, nil
}
