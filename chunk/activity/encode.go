package activity

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"

	"everpage/wal"
	"everpage/wal/pg"
)

// A minute is stored as two values, so that weeks of rates can be read without the relations. All numbers are varints,
// a list is preceded by its length, and a count consists of records, bytes and images:
//
//	kinds:     version, number, from, to, list of (resource manager, count)
//	relations: version, number, from, to, count of the rest, list of (tablespace, database, relation, count)
//
// Relations are sorted. If tablespace and database equal those of the previous entry, both are stored as 0 and the
// relation number as a difference.
const version = 1

var errShape = errors.New("malformed activity counters")

func (m *Minute) head(b []byte) []byte {
	b = binary.AppendUvarint(b, version)
	b = binary.AppendVarint(b, m.Number)
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(m.From)), uint64(m.To))
}

func (c *Count) append(b []byte) []byte {
	b = binary.AppendUvarint(b, c.Records)
	b = binary.AppendUvarint(b, c.Bytes)
	return binary.AppendUvarint(b, c.Images)
}

// AppendKinds sorts m.Kinds and appends their encoding to b.
func (m *Minute) AppendKinds(b []byte) []byte {
	slices.SortFunc(m.Kinds, func(a, b Kind) int { return cmp.Compare(a.Rmgr, b.Rmgr) })
	b = binary.AppendUvarint(m.head(b), uint64(len(m.Kinds)))
	for i := range m.Kinds {
		b = binary.AppendUvarint(b, uint64(m.Kinds[i].Rmgr))
		b = m.Kinds[i].append(b)
	}
	return b
}

// AppendRelations appends the encoding of the busiest relations and the sum of the others to b.
func (m *Minute) AppendRelations(b []byte) []byte {
	c := m.Clone()
	c.keep(Busiest)
	slices.SortFunc(c.Relations, func(a, b Relation) int { return a.Compare(b.RelFileLocator) })
	b = c.Rest.append(c.head(b))
	b = binary.AppendUvarint(b, uint64(len(c.Relations)))
	var last pg.RelFileLocator
	for i := range c.Relations {
		r := &c.Relations[i]
		if r.Spc == last.Spc && r.DB == last.DB {
			b = append(b, 0, 0)
		} else {
			b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(r.Spc)), uint64(r.DB))
			last.Rel = 0
		}
		b = binary.AppendUvarint(b, uint64(r.Rel-last.Rel))
		b = r.append(b)
		last = r.RelFileLocator
	}
	return b
}

// decoder reads varints. After a failure it returns zeros.
type decoder struct {
	b   []byte
	bad bool
}

func (d *decoder) uint() uint64 {
	v, n := binary.Uvarint(d.b)
	if n <= 0 {
		d.b, d.bad = nil, true
		return 0
	}
	d.b = d.b[n:]
	return v
}

func (d *decoder) count() Count { return Count{Records: d.uint(), Bytes: d.uint(), Images: d.uint()} }

func (d *decoder) head(m *Minute) bool {
	if d.uint() != version {
		return false
	}
	number, n := binary.Varint(d.b)
	if n <= 0 {
		return false
	}
	d.b = d.b[n:]
	m.Number, m.From, m.To, m.Whole = number, pg.LSN(d.uint()), pg.LSN(d.uint()), true
	return !d.bad
}

// DecodeKinds decodes the output of AppendKinds into m, reusing its memory.
func (m *Minute) DecodeKinds(b []byte) error {
	d := decoder{b: b}
	if !d.head(m) {
		return errShape
	}
	m.Kinds = m.Kinds[:0]
	for n := d.uint(); n > 0 && !d.bad; n-- {
		m.Kinds = append(m.Kinds, Kind{wal.Rmgr(d.uint()), d.count()})
	}
	if d.bad {
		return errShape
	}
	return nil
}

// DecodeRelations decodes the output of AppendRelations into m, reusing its memory.
func (m *Minute) DecodeRelations(b []byte) error {
	d := decoder{b: b}
	if !d.head(m) {
		return errShape
	}
	m.Rest, m.Relations = d.count(), m.Relations[:0]
	var last pg.RelFileLocator
	for n := d.uint(); n > 0 && !d.bad; n-- {
		spc, db := uint32(d.uint()), uint32(d.uint())
		if spc != 0 || db != 0 {
			last = pg.RelFileLocator{Spc: spc, DB: db}
		}
		last.Rel += uint32(d.uint())
		m.Relations = append(m.Relations, Relation{last, d.count()})
	}
	if d.bad {
		return errShape
	}
	return nil
}

// Unfinished is the encoding of the current minute, which is stored with the lineage's progress.
type Unfinished struct{ Kinds, Relations []byte }

// Unfinished encodes m so that counting can resume after a restart. It returns nil unless m.Whole is set.
func (m *Minute) Unfinished() *Unfinished {
	if !m.Whole {
		return nil
	}
	return &Unfinished{Kinds: m.AppendKinds(nil), Relations: m.AppendRelations(nil)}
}

// Minute decodes u. It returns nil for an unknown encoding, in which case that minute is not counted.
func (u *Unfinished) Minute() *Minute {
	m := &Minute{index: map[pg.RelFileLocator]int32{}}
	if m.DecodeKinds(u.Kinds) != nil || m.DecodeRelations(u.Relations) != nil {
		return nil
	}
	m.keep(Busiest)
	return m
}
