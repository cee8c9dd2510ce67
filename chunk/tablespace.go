package chunk

import (
	"maps"
	"slices"

	"everpage/chunk/format"

	"everpage/redo"
	"everpage/wal/pg"
)

// This file drops tablespaces. The invariants and locks are those of writer.go.

// DropTablespace drops the relations, relation maps and PG_VERSION files of all databases in a tablespace. PostgreSQL
// only drops empty tablespaces, but an administrator may have deleted files that a crash left, which WAL does not
// record.
func (w *Writer) DropTablespace(spc uint32, lsn pg.LSN) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	dirs := map[uint32]bool{}
	lo, hi := format.MakePrefix(format.ClassSize, w.b.num, spc, 0, 0, 0, 0), format.MakePrefix(format.ClassSize, w.b.num, spc+1, 0, 0, 0, 0)
	if err := w.directory(lo, hi, func(f pg.RelFork, e sizeEntry) {
		if e.op != sizeDrop {
			dirs[f.DB] = true
		}
	}); err != nil {
		return err
	}
	r, err := w.s.reader()
	if err != nil {
		return w.fail(err)
	}
	for _, kind := range directoryMeta {
		lo, hi := metaPrefix(w.b.num, kind, [2]uint32{spc, 0}), metaPrefix(w.b.num, kind, [2]uint32{spc + 1, 0})
		if err == nil {
			err = r.each(lo, hi, lsn-1, func(p *format.Prefix, v version) error {
				if v.value[0] == metaSet {
					dirs[p.Num(2)] = true
				}
				return nil
			})
		}
	}
	r.release()
	if err != nil {
		return w.fail(err)
	}
	for _, db := range slices.Sorted(maps.Keys(dirs)) {
		if err := w.DropDatabase(redo.DatabaseDir{Spc: spc, DB: db}, lsn); err != nil {
			return err
		}
	}
	return nil
}

// droppedSpaces returns the LSN of each tablespace's latest drop at or before at. Older objects in it no longer exist,
// but releases without DropTablespace did not record that for files that a crash had left.
func (r *reader) droppedSpaces(branch uint32, at pg.LSN) (map[uint32]pg.LSN, error) {
	var spaces []uint32
	lo, hi := metaPrefix(branch, redo.MetaTablespace, [2]uint32{}), metaPrefix(branch, redo.MetaTablespace+1, [2]uint32{})
	err := r.each(lo, hi, at, func(p *format.Prefix, _ version) error {
		spaces = append(spaces, p.Num(1))
		return nil
	})
	dropped := map[uint32]pg.LSN{}
	for _, spc := range spaces {
		p := metaPrefix(branch, redo.MetaTablespace, [2]uint32{spc})
		for r.seek(&p, at); err == nil; {
			var v version
			var ok bool
			if v, ok, err = r.next(); !ok || err != nil {
				break
			}
			if v.value[0] == metaGone {
				dropped[spc] = v.lsn
				break
			}
		}
	}
	return dropped, err
}
