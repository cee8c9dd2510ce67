package chunk

import (
	"encoding/binary"
	"fmt"
	"slices"

	"everpage/chunk/format"

	"everpage/redo"
	"everpage/wal/pg"
)

// This file reads metadata objects and restore points. They do not depend on coverage. Reads hold a reader and no lock.

// Kinds of the values of metadata objects.
const (
	metaSet  = 1
	metaGone = 2
)

// Meta returns a copy of a metadata object's value at an LSN, and the LSN of that version. ok is false if the object
// does not exist then. Unlike pages, metadata objects are readable from Progress.Start, even before the lineage is
// consistent, because ingest needs them to resume.
func (s *Store) Meta(branch uint32, kind redo.MetaKind, id [2]uint32, at pg.LSN) (value []byte, lsn pg.LSN, ok bool, err error) {
	if err := s.openMeta(branch, at); err != nil {
		return nil, 0, false, err
	}
	r, err := s.readerAt(s.branch(branch), at)
	if err != nil {
		return nil, 0, false, err
	}
	defer r.release()
	p := metaPrefix(branch, kind, id)
	v, ok, err := r.newest(&p, at)
	if err != nil || !ok || v.value[0] != metaSet {
		return nil, 0, false, err
	}
	return append([]byte{}, format.Body(v.value)...), v.lsn, true, nil
}

func (s *Store) openMeta(branch uint32, at pg.LSN) error {
	p := s.branch(branch).current()
	switch {
	case p == nil:
		return fmt.Errorf("lineage %d: %w", branch, ErrNoBranch)
	case at < p.Start:
		return fmt.Errorf("lineage %d at %s: %w: the import starts at %s", branch, at, ErrBelowHorizon, p.Start)
	case !s.isRetained(p, at):
		return s.belowHorizon(branch, p, at)
	case at > p.Readable:
		return fmt.Errorf("lineage %d at %s: %w: the latest readable LSN is %s", branch, at, ErrNotYet, p.Readable)
	}
	return nil
}

// MetaAll calls fn for each object of a kind that exists at an LSN, in ID order. It accepts the same LSNs as Meta.
// value is valid only during the call.
func (s *Store) MetaAll(branch uint32, kind redo.MetaKind, at pg.LSN, fn func(id [2]uint32, lsn pg.LSN, value []byte) error) error {
	if err := s.openMeta(branch, at); err != nil {
		return err
	}
	r, err := s.readerAt(s.branch(branch), at)
	if err != nil {
		return err
	}
	defer r.release()
	var dropped map[uint32]pg.LSN
	if slices.Contains(directoryMeta[:], kind) {
		if dropped, err = r.droppedSpaces(branch, at); err != nil {
			return err
		}
	}
	lo := format.MakePrefix(format.ClassMeta, branch, uint32(kind), 0, 0, 0, 0)
	hi := format.MakePrefix(format.ClassMeta, branch, uint32(kind)+1, 0, 0, 0, 0)
	return r.each(lo, hi, at, func(p *format.Prefix, v version) error {
		if v.value[0] != metaSet || v.lsn < dropped[p.Num(1)] {
			return nil
		}
		return fn([2]uint32{p.Num(1), p.Num(2)}, v.lsn, format.Body(v.value))
	})
}

const (
	restoreKind = 1
	restoreBody = 16
)

// RestorePoints returns the restore points with the given name, in WAL order.
func (s *Store) RestorePoints(branch uint32, name string) ([]RestorePoint, error) {
	r, p, err := s.latestReader(branch)
	if err != nil {
		return nil, err
	}
	defer r.release()
	var out []RestorePoint
	key := restorePrefix(branch, name)
	r.seek(&key, p)
	for {
		v, ok, err := r.next()
		if err != nil {
			return nil, err
		}
		if !ok {
			break
		}
		b := format.Body(v.value)
		if len(b) < restoreBody {
			return nil, r.corrupt(&key, v.lsn, format.ErrShape)
		}
		if string(b[restoreBody:]) == name {
			out = append(out, RestorePoint{
				Name: name, Time: pg.Timestamp(binary.LittleEndian.Uint64(b)),
				Start: pg.LSN(binary.LittleEndian.Uint64(b[8:])), End: v.lsn,
			})
		}
	}
	slices.Reverse(out)
	return out, nil
}

// AllRestorePoints returns the newest restore point of each name, in no particular order.
func (s *Store) AllRestorePoints(branch uint32) ([]RestorePoint, error) {
	r, at, err := s.latestReader(branch)
	if err != nil {
		return nil, err
	}
	defer r.release()
	var out []RestorePoint
	lo, hi := branchRange(format.ClassRestore, branch)
	err = r.each(lo, hi, at, func(p *format.Prefix, v version) error {
		b := format.Body(v.value)
		if len(b) < restoreBody {
			return r.corrupt(p, v.lsn, format.ErrShape)
		}
		out = append(out, RestorePoint{string(b[restoreBody:]), pg.Timestamp(binary.LittleEndian.Uint64(b)), pg.LSN(binary.LittleEndian.Uint64(b[8:])), v.lsn})
		return nil
	})
	return out, err
}

// RestorePoint is a named restore point.
type RestorePoint struct {
	Name       string
	Time       pg.Timestamp
	Start, End pg.LSN // of the record
}
