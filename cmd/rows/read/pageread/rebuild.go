package pageread

import (
	"bytes"
	"context"
	"errors"
	"hash/maphash"
	"slices"

	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file tells whether a row is still the same after its table got a new file. No pointer leads from the old tuple to
// the new one, so rows are paired by key. That is right after CLUSTER, and wrong after TRUNCATE with a load or after
// ALTER id TYPE int USING id + 1. The verdict is a rowlife.Passage.
//
// A copy is a tuple with which PostgreSQL filled the new file. It looks like an inserted one, but was there already when
// pg_class first named the file.

// Rebuild is the evidence of how rows passed from one file of a table to the next. The zero value is a truncation.
type Rebuild struct {
	Passage  rowlife.Passage // of the table as a whole
	Inserted TIDSet          // the tuples of the new file that are known not to be copies
	Updated  TIDSet          // the copies that the transaction may also have updated, other than to fill columns that it added
	Reloaded bool            // the table was dropped and created again, so its rows were written anew even if they are equal
}

// To returns the passage to a tuple of the new file, from the tuple with its key in the old one.
func (r *Rebuild) To(tid heap.TID) rowlife.Passage {
	if r.Inserted.Has(tid) {
		return rowlife.Removed
	}
	return r.Passage
}

// FileChange is a commit that gave a table a new file, or replaced it with its successor.
type FileChange struct {
	Branch    uint32
	Commit    mvcc.Commit
	Old, New  *pgcatalog.Relation // New is as of the commit's end
	Key       []int16             // the columns by which the caller pairs the rows; empty if it uses all
	TrustKeys bool                // where the evidence is missing, rows count as copied
}

// Examine reads the evidence. Rows count as copied if PostgreSQL filled each file from the one before, and neither that
// nor an UPDATE of the transaction changed a key.
//
// The passage is one of these:
//
//   - Copied: the rows with equal keys are the same, apart from those in Rebuild.Inserted.
//   - Removed: the table was emptied, so the new rows were inserted.
//   - Renumbered: keys may have changed, so a row may have the former key of another.
//   - Opaque: the pages do not show where the new rows came from, as when another table took the name.
func (c FileChange) Examine(ctx context.Context, pages *pageapi.Client) (r *Rebuild, err error) {
	switch {
	case c.Old.Oid != c.New.Oid:
		r = &Rebuild{Passage: rowlife.Opaque}
		if r.Reloaded, err = c.reloads(ctx, pages); err != nil {
			return nil, err
		}
	case c.Old.File.Rel == c.New.File.Rel: // ALTER DATABASE SET TABLESPACE
		r = &Rebuild{Passage: rowlife.Copied}
	case !Rewritten(c.Old, c.New):
		r = &Rebuild{Passage: rowlife.Removed}
	default:
		e := &examination{FileChange: c, insertedKeys: map[uint64]bool{}, updatedKeys: map[uint64]bool{}, contents: map[uint64]bool{}}
		if e.commitReader, err = openCommit(ctx, pages, c.Branch, c.Commit, c.Old.File.DB); err != nil {
			return nil, err
		}
		if r, err = e.run(ctx); err != nil {
			return nil, err
		}
	}
	// The doubtful passages are Opaque and Renumbered. With --trust-keys, the user vouches that no key was changed.
	if c.TrustKeys && len(c.Key) > 0 && r.Passage.Doubtful() {
		r.Passage = rowlife.Copied
	}
	return r, nil
}

// reloads reports whether the commit created the successor only after it had dropped the table, as a dump does. For a copy
// both must exist at once, so one of them has had another name.
func (c FileChange) reloads(ctx context.Context, pages *pageapi.Client) (bool, error) {
	// The XID is 0 if no commit made the change, so there is no transaction to look into.
	if c.TrustKeys || c.Commit.XID == 0 || c.Old.File.DB != c.New.File.DB {
		return false, nil
	}
	r, err := openCommit(ctx, pages, c.Branch, c.Commit, c.Old.File.DB)
	// r.catalog is from before the commit, so a successor that is in it has existed beside the table.
	if err != nil || r.catalog.Relations[c.New.Oid] != nil {
		return false, err
	}
	renamed := false
	err = r.eachWritten(ctx, r.catalog.Relations[pgClass].File, r.first, func(t writtenTuple) error {
		if oid := OidAt(t.Tuple.Tuple, 0); oid == c.Old.Oid || oid == c.New.Oid {
			renamed = renamed || SecondName(t.Tuple.Tuple) != c.New.Name
		}
		return nil
	})
	return !renamed, err
}

// examination collects what a transaction did to a table that it rewrote. If it did so more than once, the layouts of
// the intermediate files are unknown, so only the headers of their tuples can be read.
//
// The commitReader supplies the moments before and after the commit, the catalog before it, and first, an LSN that
// precedes the transaction's writes. Its eachWritten visits the tuples that the transaction created or removed.
type examination struct {
	FileChange
	*commitReader
	oldLayout, newLayout tabledef.Layout

	emptied      bool            // a file had no copies, or lost them by TRUNCATE
	unlogged     bool            // a file is not in the history
	deleted      bool            // it deleted rows
	hiddenInsert bool            // it inserted rows into an intermediate file
	insertedKeys map[uint64]bool // of the other rows that it inserted
	hiddenUpdate bool            // it updated rows in an intermediate file
	updatedKeys  map[uint64]bool // of the other rows of Rebuild.Updated
	contents     map[uint64]bool // see noteUpdate
	// keyBalance adds a hash of the key and the new TID for each old version of an update, and subtracts the same for
	// each new version. It is 0 if no key changed.
	keyBalance uint64
}

// run examines a rewrite. It notes what the transaction wrote in the old file, and in each new file after the copies,
// and then gives the verdict. Inserts into an intermediate file have unknown keys, so together with any delete they may
// have replaced a row.
func (e *examination) run(ctx context.Context) (*Rebuild, error) {
	opaque := &Rebuild{Passage: rowlife.Opaque}
	for _, r := range e.catalog.Relations {
		if r.File == e.New.File { // it was filled beforehand, as by pg_repack
			return opaque, nil
		}
	}
	keyed, err := e.readLayouts(ctx)
	if err != nil || !keyed {
		return opaque, err
	}
	files, err := e.newFiles(ctx, e.Old)
	if err != nil || len(files) == 0 {
		return opaque, err
	}
	err = e.eachWritten(ctx, e.Old.File, e.first, func(t writtenTuple) error { return e.note(t, &e.oldLayout) })
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		if err := e.readNew(ctx, f); err != nil {
			return nil, err
		}
	}
	switch kept, err := e.copiesKeptKeys(ctx, files[len(files)-1]); {
	case err != nil:
		return nil, err
	case !kept:
		return &Rebuild{Passage: rowlife.Renumbered}, nil
	case e.emptied:
		return &Rebuild{Passage: rowlife.Removed}, nil
	case e.keyBalance != 0:
		return &Rebuild{Passage: rowlife.Renumbered}, nil
	case e.unlogged, e.hiddenInsert && e.deleted:
		return opaque, nil
	}
	return e.findWritten(ctx)
}

// readLayouts reports whether there is a key whose columns exist both before and after the commit.
func (e *examination) readLayouts(ctx context.Context) (keyed bool, _ error) {
	for m, layout := range map[*Moment]*tabledef.Layout{e.before: &e.oldLayout, e.after: &e.newLayout} {
		s := tabledef.Open(ctx, datadir.CatalogSource(m.Past), m.LSN, e.Old.File.DB)
		*layout = s.Layouts(ctx, func(oid pg.Oid) bool { return oid == e.Old.Oid })[e.Old.Oid]
		missing := func(n int16) bool { return int(n) > len(layout.Attributes) || layout.Attributes[n-1].Hidden }
		if s.Err != nil || slices.ContainsFunc(e.Key, missing) {
			return false, s.Err
		}
	}
	return len(e.Key) > 0, nil
}

// readNew notes the writes to a file after it was filled. TRUNCATE either assigns an empty file, or empties a new one
// in place, so that other tuples may take the TIDs of the copies. f.filled is the LSN at which pg_class first named the
// file.
func (e *examination) readNew(ctx context.Context, f newFile) error {
	size, err := e.before.Past.Blocks(ctx, pg.RelFork{RelFileLocator: f.RelFileLocator}, f.filled)
	switch {
	case errors.Is(err, mvcc.ErrAbsent):
		e.unlogged = true
		return nil
	case err != nil:
		return err
	case size == 0:
		e.emptied = true
		return nil
	}
	var layout *tabledef.Layout
	if f.RelFileLocator == e.New.File {
		layout = &e.newLayout
	}
	probe := TupleProbe{Pages: e.before.Past, File: f.RelFileLocator}
	return e.eachWritten(ctx, f.RelFileLocator, f.filled, func(t writtenTuple) error {
		copied, err := probe.At(ctx, t.TID, f.filled)
		if err != nil {
			return err
		}
		if copied == nil {
			return e.note(t, layout)
		}
		if copied.Xmin() != t.Xmin() || !bytes.Equal(DataOf(copied), DataOf(t.Tuple.Tuple)) {
			e.emptied = true
			return nil
		}
		live, err := e.after.Visible(ctx, copied) // CLUSTER also copies the versions that the transaction has removed
		if err != nil || !live {
			return err
		}
		// A copy may bear the transaction's xmin, but is no insertion. Only its removal counts.
		t.created = false
		return e.note(t, layout)
	})
}

// note accounts for a tuple. layout is nil in an intermediate file.
//
// The two versions of an update share the new TID, so they cancel in keyBalance exactly if they have the same key.
// Where the keys cannot be compared, the balance is upset on purpose: for a move to another partition, and in an
// intermediate file for an update whose header says that it changed a key.
func (e *examination) note(t writtenTuple, layout *tabledef.Layout) error {
	inserted := t.created && t.Infomask()&HeapUpdated == 0
	updated := t.removed && HasSuccessor(t.TID, t.Tuple.Tuple)
	e.deleted = e.deleted || (t.removed && !updated)
	if t.removed && MovedAway(t.Tuple.Tuple) {
		e.keyBalance++
	}
	if layout == nil {
		e.hiddenInsert = e.hiddenInsert || inserted
		e.hiddenUpdate = e.hiddenUpdate || (updated && !e.addsColumns())
		if updated && t.Infomask2()&heap.KeysUpdated != 0 {
			e.keyBalance++
		}
		return nil
	}
	key, err := layout.KeyHash(t.Tuple.Tuple, e.Key)
	if err != nil {
		return err
	}
	at := func(tid heap.TID) uint64 { return tabledef.Combine(key, uint64(tid.Block)<<16|uint64(tid.Item)) }
	if inserted {
		e.insertedKeys[key] = true
	} else if t.created {
		e.keyBalance -= at(t.TID)
		e.noteUpdate(t, key, at(t.TID))
	}
	if updated {
		e.keyBalance += at(t.Ctid())
		e.noteUpdate(t, key, at(t.Ctid()))
	}
	return nil
}

func (e *examination) addsColumns() bool {
	return len(e.newLayout.Attributes) > len(e.oldLayout.Attributes)
}

var contentSeed = maphash.MakeSeed()

// noteUpdate takes the old and the new version of an update, in any order. update is a hash that both have. If the
// transaction added columns, the update may have filled those, so it counts only if both versions have the same data.
func (e *examination) noteUpdate(t writtenTuple, key, update uint64) {
	if e.addsColumns() {
		content := tabledef.Combine(update, maphash.Bytes(contentSeed, DataOf(t.Tuple.Tuple)))
		if !e.contents[content] {
			e.contents[content] = true
			return
		}
	}
	e.updatedKeys[key] = true
}

// findWritten returns the evidence for a table whose rows were copied.
func (e *examination) findWritten(ctx context.Context) (*Rebuild, error) {
	r := &Rebuild{Passage: rowlife.Copied}
	if len(e.insertedKeys)+len(e.updatedKeys) == 0 && !e.hiddenUpdate {
		return r, nil
	}
	r.Inserted = TIDSet{}
	r.Updated = TIDSet{}
	return r, e.after.EachVisible(ctx, e.New.File, func(tid heap.TID, t heap.Tuple) error {
		key, err := e.newLayout.KeyHash(t, e.Key)
		switch {
		case err != nil:
			return err
		case e.insertedKeys[key]:
			r.Inserted.Add(tid)
		case e.updatedKeys[key], e.hiddenUpdate:
			r.Updated.Add(tid)
		}
		return nil
	})
}

// copiesKeptKeys reports whether the rewrites left the keys as they were. They did if no column of the key was altered.
// Otherwise the last file must have been filled with the keys of the first, in their physical order.
//
// A synchronized scan may have begun at any multiple of syncScanBlocks, and wrapped around. The keys are therefore
// compared as cycles, and the first copy must be that of the first row from such a block on.
func (e *examination) copiesKeptKeys(ctx context.Context, last newFile) (bool, error) {
	const syncScanBlocks = 16 // SYNC_SCAN_REPORT_INTERVAL
	altered, err := e.alteredColumns(ctx, e.Old.Oid)
	if err != nil {
		return false, err
	}
	if !slices.ContainsFunc(e.Key, func(n int16) bool { return slices.Contains(altered, e.newLayout.Attributes[n-1].Name) }) {
		return true, nil
	}
	var input, output cycle
	err = e.eachKey(ctx, last.RelFileLocator, last.filled, e.newLayout, func(_ pg.BlockNumber, key uint64) { output.add(key) })
	if err != nil || output.length == 0 {
		return true, err
	}
	mayBegin := false
	var previous pg.BlockNumber
	err = e.eachKey(ctx, e.Old.File, e.before.LSN, e.oldLayout, func(block pg.BlockNumber, key uint64) {
		if key == output.first && (input.length == 0 || block/syncScanBlocks != previous/syncScanBlocks) {
			mayBegin = true
		}
		previous = block
		input.add(key)
	})
	return mayBegin && input.hash() == output.hash(), err
}

// eachKey calls fn for the rows that the transaction itself saw in a file at an LSN, in physical order.
func (e *examination) eachKey(ctx context.Context, file pg.RelFileLocator, at pg.LSN, l tabledef.Layout, fn func(pg.BlockNumber, uint64)) error {
	return mvcc.Scan(ctx, e.before.Past, file, at, func(block, _ pg.BlockNumber, tuples []mvcc.Tuple) error {
		for _, t := range tuples {
			visible, err := e.after.Visible(ctx, t.Tuple)
			if err != nil {
				return err
			}
			if !visible {
				continue
			}
			key, err := l.KeyHash(t.Tuple, e.Key)
			if err != nil {
				return err
			}
			fn(block, key)
		}
		return nil
	})
}

// cycle hashes a sequence so that all its rotations are equal. It sums a hash of each element with the next, and of the
// last with the first.
type cycle struct {
	length           int64
	first, last, sum uint64
}

func (c *cycle) add(key uint64) {
	if c.length == 0 {
		c.first = key
	} else {
		c.sum += tabledef.Combine(c.last, key)
	}
	c.last = key
	c.length++
}

func (c *cycle) hash() uint64 { return c.sum + tabledef.Combine(c.last, c.first) }
