package chunk

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"

	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// A copy of a database is made of what its source was, and that may be a copy itself, and so on: tools that keep a snapshot of a database as another database
// make thousands. So that no read has to look at all of them, a copy under which maxNested others lie bears images of its pages, at its own LSN. A read finds
// them instead of what the page is a copy of, or goes on if it doesn't: a store may lack them, as one does that got the pages later, or that an older release
// wrote.

// maxNested is how many copies a page may lie under before it is stored anew: more make reads slower, fewer take more space.
const maxNested = 32

// metaNested tells of a database directory how many copies lie under it, down to one that bears its pages. ID = {tablespace, database}; value = uint32. Older releases
// pass over it.
const metaNested redo.MetaKind = 128

// nest counts the copy at the writer's LSN, and tells whether it is to bear its pages.
func (w *Writer) nest(from, to redo.DatabaseDir) (flat bool, err error) {
	value, _, err := w.metaBefore(metaNested, [2]uint32{from.Spc, from.DB})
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

// copyOrigin is the record that copies a database.
var copyOrigin = Origin{Rmgr: uint8(wal.RmDatabase)}

// copyPages stores images of the pages that a fork gets as the copy of another one.
func (w *Writer) copyPages(from pg.RelFileLocator, to pg.RelFork, blocks uint32) error {
	if !w.s.isRetained(w.b.current(), w.lsn-1) {
		return nil // WAL is read again from where on much is collected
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

// before makes a page as it is just before the writer's LSN; ok is false if it can't be made from what is here.
func (w *Writer) before(key pg.PageKey, page pg.Page) (ok bool, err error) {
	r, view, err := w.s.view(context.Background(), w.b)
	if err != nil {
		return false, err
	}
	defer r.release()
	view.src = nil // the writer waits for nobody
	err = r.page(view, w.b, key, w.lsn-1, page)
	var damage *DamagedError
	var corrupt *CorruptError
	if errors.As(err, &damage) || errors.As(err, &corrupt) || errors.Is(err, ErrNotHere) || errors.Is(err, ErrNotFound) {
		return false, nil // reads go on there, and say why
	}
	return err == nil, err
}
