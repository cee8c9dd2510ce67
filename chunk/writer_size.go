package chunk

import (
	"encoding/binary"
	"fmt"

	"everpage/chunk/format"

	"everpage/redo"
	"everpage/wal/pg"
)

// This file has the Writer's operations on fork sizes and database directories. A record stores at most one size entry
// for each fork, whether or not its pages are owned. The locks are those of writer.go.

// sizeMemo is a direct-mapped cache of recently used sizes. Most WAL touches few forks, and a map lookup is slower.
type sizeMemo [16]sizeMemoSlot

type sizeMemoSlot struct {
	fork pg.RelFork
	size sizeEntry
	ok   bool
}

func (m *sizeMemo) slot(f pg.RelFork) *sizeMemoSlot {
	return &m[(f.Rel^f.DB+uint32(f.Fork)*5)%uint32(len(m))]
}

// holds reports whether a page of a relation is known to exist.
func (m *sizeMemo) holds(key *pg.PageKey) bool {
	s := m.slot(key.RelFork)
	return s.ok && key.Spc != 0 && sameFork(&s.fork, &key.RelFork) && s.size.exists && key.Block < s.size.blocks
}

func (m *sizeMemo) clear() { *m = sizeMemo{} }

// size returns a fork's size as of the current record, including that record's changes so far. It ignores newer
// entries, so that replaying WAL produces the same entries again.
func (w *Writer) size(fork pg.RelFork) (e sizeEntry, err error) {
	m := w.memo.slot(fork)
	if m.ok && m.fork == fork {
		return m.size, nil
	}
	var ok bool
	if w.replay != nil {
		e, ok = w.replay[fork]
	} else {
		e, ok = w.b.sizes[fork] // only the writer changes the map
	}
	if !ok {
		if err := w.gathered(); err != nil {
			return e, err
		}
		r, err := w.s.reader()
		if err != nil {
			return e, w.fail(err)
		}
		e, err = r.sizeAt(w.b.num, fork, w.lsn-1)
		r.release()
		if err != nil {
			return e, w.fail(err)
		}
		w.remember(fork, e)
	}
	*m = sizeMemoSlot{fork, e, true}
	return e, nil
}

func (w *Writer) remember(fork pg.RelFork, e sizeEntry) {
	if w.replay != nil {
		w.replay[fork] = e
		return
	}
	w.b.mu.Lock()
	w.b.sizes[fork] = e
	w.b.mu.Unlock()
}

// setSize stores a fork's new size at the writer's LSN.
func (w *Writer) setSize(fork pg.RelFork, e sizeEntry) error {
	e.lsn = w.lsn
	p := format.SizePrefix(w.b.num, fork)
	e.put(w.stage(&p, e.op, sizeBody))
	w.remember(fork, e)
	*w.memo.slot(fork) = sizeMemoSlot{fork, e, true}
	return nil
}

// cut stores a shrink. A second shrink by the same record is merged with the first.
func (w *Writer) cut(fork pg.RelFork, cur, e sizeEntry) error {
	e.link = cur.lastShrink()
	if cur.lsn == w.lsn && cur.shrinks() {
		e.link = cur.link
		if e.op != sizeCopy {
			e.left = min(e.left, cur.left)
		}
	}
	return w.setSize(fork, e)
}

// raise creates or extends a fork so that it has at least the given number of blocks.
func (w *Writer) raise(fork pg.RelFork, blocks uint32) error {
	cur, err := w.size(fork)
	if err != nil {
		return err
	}
	if cur.exists && cur.blocks >= blocks {
		return nil
	}
	if cur.lsn == w.lsn && cur.shrinks() {
		return w.fail(fmt.Errorf("lineage %d: %s is extended to %d blocks by the record at %s that truncated it", w.b.num, fork, blocks, w.lsn))
	}
	op := uint8(sizeGrow)
	if blocks == 0 {
		op = sizeCreate
	}
	return w.setSize(fork, sizeEntry{op: op, exists: true, inexact: cur.inexact, blocks: blocks, link: cur.lastShrink()})
}

// grow extends a page's fork to include the page.
func (w *Writer) grow(key pg.PageKey) error {
	fork, block := forkOf(key)
	return w.raise(fork, block+1)
}

// Create creates an empty fork, unless the fork exists (smgrcreate).
func (w *Writer) Create(fork pg.RelFork, lsn pg.LSN) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	cur, err := w.size(fork)
	if err != nil || cur.exists {
		return err
	}
	if cur.lsn == lsn && cur.shrinks() {
		// One record dropped and recreated the fork: keep the shrink, but mark the fork as existing.
		cur.exists, cur.blocks = true, 0
		return w.setSize(fork, cur)
	}
	return w.setSize(fork, sizeEntry{op: sizeCreate, exists: true, link: cur.lastShrink()})
}

// Extend creates or extends a fork to at least the given number of blocks. New blocks are zero. Only a base backup
// needs it, since writing a page extends its fork.
func (w *Writer) Extend(fork pg.RelFork, lsn pg.LSN, blocks uint32) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	return w.raise(fork, blocks)
}

// Truncate shortens a fork to at most the given number of blocks. A missing fork is created empty, as in smgr_redo.
func (w *Writer) Truncate(fork pg.RelFork, lsn pg.LSN, blocks uint32) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	cur, err := w.size(fork)
	if err != nil {
		return err
	}
	return w.cut(fork, cur, sizeEntry{op: sizeTruncate, exists: true, blocks: min(cur.blocks, blocks), left: blocks})
}

// LoseSize records that the record at lsn changed the fork's size in an unknown way. Its pages are unreadable until
// later records replace them.
func (w *Writer) LoseSize(fork pg.RelFork, lsn pg.LSN, origin Origin) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	cur, err := w.size(fork)
	if err != nil || !cur.exists && fork.Fork != pg.MainFork {
		return err
	}
	if err := w.cut(fork, cur, sizeEntry{op: sizeLost, exists: true, inexact: true, blocks: cur.blocks}); err != nil {
		return err
	}
	return mark(w, pg.PageKey{RelFork: fork, Block: pg.InvalidBlock}, origin)
}

// Drop removes a fork as of lsn. Dropping a missing fork is not an error.
func (w *Writer) Drop(fork pg.RelFork, lsn pg.LSN) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	cur, err := w.size(fork)
	if err != nil {
		return err
	}
	if cur.lsn == 0 || cur.op == sizeDrop && !cur.exists {
		return nil
	}
	return w.cut(fork, cur, sizeEntry{op: sizeDrop})
}

// directory lists the forks of a directory, or segments of an SLRU, as they are just before the writer's LSN.
func (w *Writer) directory(lo, hi format.Prefix, fn func(fork pg.RelFork, e sizeEntry)) error {
	if err := w.gathered(); err != nil {
		return err
	}
	r, err := w.s.reader()
	if err != nil {
		return w.fail(err)
	}
	defer r.release()
	err = r.eachSize(lo, hi, w.lsn-1, func(fork pg.RelFork, e sizeEntry) error {
		fn(fork, e)
		return nil
	})
	if err != nil {
		return w.fail(err)
	}
	return nil
}

func databaseRange(branch uint32, d redo.DatabaseDir) (lo, hi format.Prefix) {
	lo = format.MakePrefix(format.ClassSize, branch, d.Spc, d.DB, 0, 0, 0)
	hi = format.MakePrefix(format.ClassSize, branch, d.Spc, d.DB, 0xFFFFFFFF, 0xFF, 0xFFFFFFFF).Next()
	return lo, hi
}

// directoryMeta lists the kinds of metadata objects that belong to a database directory.
var directoryMeta = [...]redo.MetaKind{redo.MetaRelMap, redo.MetaDatabase}

// CopyDatabase replaces the directory to with a copy of from as of just before lsn: all forks, the relation map and
// PG_VERSION. Pages keep their page LSNs.
//
// Normally no page is copied. Each fork gets a size entry that refers reads to the original. Only deeply nested copies
// get images of their own.
func (w *Writer) CopyDatabase(from, to redo.DatabaseDir, lsn pg.LSN) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	if from == to || from.Spc == 0 || to.Spc == 0 {
		return w.fail(fmt.Errorf("lineage %d: invalid copy of database %d/%d to %d/%d at %s", w.b.num, from.Spc, from.DB, to.Spc, to.DB, lsn))
	}
	type fork struct {
		pg.RelFork
		blocks  uint32
		inexact bool
	}
	flat, err := w.nest(from, to)
	if err != nil {
		return err
	}
	var forks []fork
	target := map[pg.RelFork]bool{}
	lo, hi := databaseRange(w.b.num, from)
	err = w.directory(lo, hi, func(f pg.RelFork, e sizeEntry) {
		if e.exists {
			forks = append(forks, fork{f, e.blocks, e.inexact})
			f.Spc, f.DB = to.Spc, to.DB
			target[f] = true
		}
	})
	if err != nil {
		return err
	}
	var gone []pg.RelFork
	lo, hi = databaseRange(w.b.num, to)
	if err := w.directory(lo, hi, func(f pg.RelFork, e sizeEntry) {
		if !target[f] {
			gone = append(gone, f)
		}
	}); err != nil {
		return err
	}
	for _, f := range gone {
		if err := w.Drop(f, lsn); err != nil {
			return err
		}
	}
	for _, f := range forks {
		source := f.RelFileLocator
		f.Spc, f.DB = to.Spc, to.DB
		if flat {
			if err := w.copyPages(source, f.RelFork, f.blocks); err != nil {
				return err
			}
		}
		cur, err := w.size(f.RelFork)
		if err != nil {
			return err
		}
		if err := w.cut(f.RelFork, cur, sizeEntry{op: sizeCopy, exists: true, inexact: f.inexact, blocks: f.blocks, left: f.blocks, source: source}); err != nil {
			return err
		}
	}
	p := format.CopyPrefix(w.b.num, from.Spc, from.DB)
	binary.LittleEndian.PutUint32(w.stage(&p, 1, copyBody), to.Spc)
	binary.LittleEndian.PutUint32(w.heldBuf[len(w.heldBuf)-4:], to.DB)
	for _, kind := range directoryMeta {
		value, err := w.metaBefore(kind, [2]uint32{from.Spc, from.DB})
		if err != nil {
			return err
		}
		if err := w.Meta(kind, [2]uint32{to.Spc, to.DB}, lsn, value); err != nil {
			return err
		}
	}
	return nil
}

// copyBody is the length of a format.ClassCopy value: the tablespace and database of the copy.
const copyBody = 4 + 4

// copies returns the LSNs at which a database directory was copied, newest first. Its pages must stay readable just
// before each.
func (r *reader) copies(branch, spc, db uint32) (list []pg.LSN, err error) {
	if spc == 0 {
		return nil, nil
	}
	p := format.CopyPrefix(branch, spc, db)
	for r.seek(&p, ^pg.LSN(0)); ; {
		v, ok, err := r.next()
		if err != nil || !ok {
			return list, err
		}
		list = append(list, v.lsn)
	}
}

// copyTargets returns the directories to which one was copied up to an LSN, newest first.
func (r *reader) copyTargets(branch uint32, from redo.DatabaseDir, at pg.LSN) (list []redo.DatabaseDir, err error) {
	p := format.CopyPrefix(branch, from.Spc, from.DB)
	for r.seek(&p, at); ; {
		v, ok, err := r.next()
		if err != nil || !ok {
			return list, err
		}
		to := format.Body(v.value)
		if len(to) != copyBody {
			return nil, r.corrupt(&p, v.lsn, format.ErrShape)
		}
		list = append(list, redo.DatabaseDir{Spc: binary.LittleEndian.Uint32(to), DB: binary.LittleEndian.Uint32(to[4:])})
	}
}

// metaBefore returns a metadata object's value just before the writer's LSN, or nil if it does not exist then.
func (w *Writer) metaBefore(kind redo.MetaKind, id [2]uint32) ([]byte, error) {
	if err := w.gathered(); err != nil {
		return nil, err
	}
	r, err := w.s.reader()
	if err != nil {
		return nil, w.fail(err)
	}
	defer r.release()
	p := metaPrefix(w.b.num, kind, id)
	v, ok, err := r.newest(&p, w.lsn-1)
	if err != nil {
		return nil, w.fail(err)
	}
	if !ok || v.value[0] != metaSet {
		return nil, nil
	}
	return append([]byte{}, format.Body(v.value)...), nil
}

// DropDatabase drops every fork in the directory, its relation map and PG_VERSION.
func (w *Writer) DropDatabase(dir redo.DatabaseDir, lsn pg.LSN) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	var forks []pg.RelFork
	lo, hi := databaseRange(w.b.num, dir)
	if err := w.directory(lo, hi, func(f pg.RelFork, e sizeEntry) { forks = append(forks, f) }); err != nil {
		return err
	}
	for _, f := range forks {
		if err := w.Drop(f, lsn); err != nil {
			return err
		}
	}
	for _, kind := range directoryMeta {
		if err := w.Meta(kind, [2]uint32{dir.Spc, dir.DB}, lsn, nil); err != nil {
			return err
		}
	}
	return nil
}

// TruncateSLRU drops the existing segments of an SLRU for which remove returns true. Writing a page creates its
// segment.
func (w *Writer) TruncateSLRU(slru pg.SLRU, lsn pg.LSN, remove func(segment uint32) bool) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	var segments []pg.RelFork
	lo, hi := slruRange(w.b.num, slru)
	if err := w.directory(lo, hi, func(f pg.RelFork, e sizeEntry) {
		if e.exists && remove(f.Rel) {
			segments = append(segments, f)
		}
	}); err != nil {
		return err
	}
	for _, f := range segments {
		if err := w.Drop(f, lsn); err != nil {
			return err
		}
	}
	return nil
}
