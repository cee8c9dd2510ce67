package notable

import (
	"bytes"
	"slices"

	"everpage/redo"
	"everpage/wal"
)

// Loss is a way in which a transaction destroys data. Undos, temporary tables, rewrites and REINDEX are none.
//
// Losses are inferred from the WAL alone. So the scratch tables of tools such as pg_repack count as drops, moving an empty
// table to another tablespace counts as a truncation, and the tuples of TOAST tables count as rows. Drops and truncations
// are missed once VACUUM FULL has rewritten the system catalogs. A node that replays WAL reports its losses at that time.
type Loss int

// The losses.
const (
	Drop       Loss = iota // of a table, a column or a database
	Truncation             // of a table
	MassChange             // massRows tuples were updated or deleted
	Losses                 // their number
)

func (l Loss) String() string { return [...]string{"drop", "truncate", "mass_change"}[l] }

const massRows = 1000

// evidence is what tells a transaction's losses from maintenance. It is not part of the tracker's state.
type evidence struct {
	rewrites       int64 // transient tables, as VACUUM FULL creates and drops them
	droppedColumns int64
}

// inspectCatalog handles a write to a system catalog.
func (t *Tracker) inspectCatalog(x *tally, rec *wal.Record, n redo.RowCounts) {
	switch file := &rec.Blocks[0].RelFileLocator; {
	case file.Rel == pgClass && n.Inserted > 0:
		delete(t.emptied, relationID{file.DB, t.temporary.created(rec)})
		x.rewrites += int64(bit(bytes.Contains(redo.NewTupleBytes(rec), []byte("pg_temp_"))))
	case file.Rel == pgAttribute && n.Updated > 0:
		x.droppedColumns += int64(bit(bytes.Contains(redo.NewTupleBytes(rec), []byte(".pg.dropped."))))
	}
}

// inspectFiles handles a record other than a heap record. The file that TRUNCATE creates differs from all others in that
// it gets neither a new row in pg_class, nor pages from an index build or a copy.
func (t *Tracker) inspectFiles(rec *wal.Record) {
	if file, ok := redo.CreatedFile(rec); ok && rec.XID != 0 && len(t.emptied) < maxEntries {
		t.emptied[relationID{file.DB, file.Rel}] = rec.XID
	} else if len(rec.Blocks) > 0 && !redo.IsHintImage(rec) {
		delete(t.emptied, relationID{rec.Blocks[0].DB, rec.Blocks[0].Rel})
	}
}

// endFiles forgets the files that a transaction created, and reports whether one came from a truncation.
func (t *Tracker) endFiles(o *redo.Completion) (truncated bool) {
	if !o.DropsFiles {
		return false
	}
	for file, xid := range t.emptied {
		if xid == o.XID || slices.Contains(o.Subtransactions, xid) {
			delete(t.emptied, file)
			truncated = true
		}
	}
	return truncated
}

// reportLosses handles a commit that has a note and is not an undo.
func (t *Tracker) reportLosses(x *tally, o *redo.Completion, truncated bool) {
	lost, modified := [Losses]bool{Drop: x.droppedColumns > 0 && t.temporary.lacksAny(o)}, int64(0)
	for _, f := range x.files {
		switch {
		case f.Rel == pgClass:
			lost[Truncation] = truncated
		case f.Rel == pgDatabase && f.Deleted > 0,
			f.Rel == pgType && f.Deleted > 2*x.rewrites && o.DropsFiles: // a table has a row type and an array type
			lost[Drop] = true
		case roleOf(f.Rel) == userData:
			modified += f.Updated + f.Deleted
		}
	}
	lost[MassChange] = modified >= massRows
	for loss := range Losses {
		if lost[loss] {
			t.OnLoss(loss)
		}
	}
}
