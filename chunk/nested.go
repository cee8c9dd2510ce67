package chunk

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"

	"everpage/chunk/format"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file bounds the nesting of database copies. A read of a copy continues in the original, which may itself be a
// copy; tools that snapshot databases this way create thousands of levels. After maxNested levels, the writer therefore
// stores images of the copy's pages at the LSN of the copy. It holds no lock while it reads them.
//
// The images are optional, and a read that finds none continues in the original. A store lacks them if it received the
// pages later or an older release wrote it.

// maxNested is the maximum depth of copies without images. More slows reads; less takes more space.
const maxNested = 32

// metaNested holds a database directory's depth of copies since the last one with images. The ID is {tablespace,
// database} and the value a uint32. Older releases ignore it.
const metaNested redo.MetaKind = 128

// nest records the depth of the copy at the writer's LSN, and reports whether the copy needs images.
func (w *Writer) nest(from, to redo.DatabaseDir) (flat bool, err error) {
	value, err := w.metaBefore(metaNested, [2]uint32{from.Spc, from.DB})
	if err != nil {
		return false, err
	}
	n := uint32(1)
	if len(value) == 4 {
		n += binary.LittleEndian.Uint32(value)
	}
	if n > cmp.Or(w.s.opt.testNested, maxNested) {
		flat, n = true, 0
	}
	return flat, w.Meta(metaNested, [2]uint32{to.Spc, to.DB}, w.lsn, binary.LittleEndian.AppendUint32(nil, n))
}

// nestedCopies returns the directories that have ever been the copy of a copy. Only those can have images.
func (s *Store) nestedCopies(branch uint32) (map[redo.DatabaseDir]bool, error) {
	r, err := s.reader()
	if err != nil {
		return nil, err
	}
	defer r.release()
	var copies []redo.DatabaseDir
	lo := metaPrefix(branch, metaNested, [2]uint32{})
	hi := metaPrefix(branch, metaNested+1, [2]uint32{})
	err = r.each(lo, hi, ^pg.LSN(0), func(p *format.Prefix, _ version) error {
		copies = append(copies, redo.DatabaseDir{Spc: p.Num(1), DB: p.Num(2)})
		return nil
	})
	if err != nil {
		return nil, err
	}
	nested := map[redo.DatabaseDir]bool{}
	for _, from := range copies {
		targets, err := r.copyTargets(branch, from, ^pg.LSN(0))
		if err != nil {
			return nil, err
		}
		for _, to := range targets {
			nested[to] = true
		}
	}
	return nested, nil
}

// copyOrigin is the record that copies a database.
var copyOrigin = Origin{Rmgr: uint8(wal.RmDatabase)}

// copyPages stores images of the pages of a copied fork.
func (w *Writer) copyPages(from pg.RelFileLocator, to pg.RelFork, blocks uint32) error {
	if !w.s.isRetained(w.b.current(), w.lsn-1) {
		return nil // WAL is being replayed below the horizon
	}
	page := make(pg.Page, pg.BlockSize)
	for block := range blocks {
		key := pg.PageKey{RelFork: to, Block: block}
		if !w.chunkOf(&key).kept {
			continue
		}
		source := key
		source.RelFileLocator = from
		ok, err := w.before(source, page)
		if err != nil {
			return w.fail(err)
		}
		if !ok {
			continue
		}
		if err := w.page(&key, KindImage, copyOrigin, page, false); err != nil {
			return err
		}
	}
	return nil
}

// before reconstructs a page just before the writer's LSN. ok is false if local versions do not allow that.
func (w *Writer) before(key pg.PageKey, page pg.Page) (ok bool, err error) {
	r, view, err := w.s.view(context.Background(), w.b)
	if err != nil {
		return false, err
	}
	defer r.release()
	view.src = nil // ingest must not wait for remote reads
	err = r.page(view, w.b, key, w.lsn-1, page)
	var damage *DamagedError
	var corrupt *CorruptError
	if errors.As(err, &damage) || errors.As(err, &corrupt) || errors.Is(err, ErrNotHere) || errors.Is(err, ErrNotFound) {
		return false, nil // reads will continue in the original and handle the error
	}
	return err == nil, err
}
