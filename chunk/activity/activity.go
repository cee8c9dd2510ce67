// Package activity keeps WAL statistics for each minute, by resource manager and by relation. Its types are not safe
// for concurrent use.
package activity

import (
	"cmp"
	"maps"
	"slices"

	"everpage/wal"
	"everpage/wal/pg"
)

const (
	// Busiest is the number of relations that a stored minute lists. The others are summed.
	Busiest = 1000
	// most limits the relations tracked during a minute. Beyond it, only the busiest are kept.
	most = 16 * Busiest
	near = 64 // size of the direct-mapped cache in front of the map
)

// Count is an amount of WAL.
type Count struct {
	Records uint64
	Bytes   uint64 // full-page images included
	Images  uint64 // bytes of full-page images
}

// Add adds another amount.
func (c *Count) Add(o Count) {
	c.Records += o.Records
	c.Bytes += o.Bytes
	c.Images += o.Images
}

// Kind is the WAL of one resource manager.
type Kind struct {
	Rmgr wal.Rmgr
	Count
}

// Relation is the WAL of one relation: the records whose first block is in it, and the images of its pages.
type Relation struct {
	pg.RelFileLocator
	Count
}

// Minute holds the statistics of one minute of the primary's clock, as derived from commit timestamps. WAL between two
// commits belongs to the minute of the first.
type Minute struct {
	Number   int64  // minutes since 2000-01-01 00:00 UTC; 0 until a commit is seen
	From, To pg.LSN // the counted records end in (From, To]
	Whole    bool   // all of the minute was counted

	Kinds     []Kind     // unordered
	Relations []Relation // unordered
	Rest      Count      // of relations that are not listed

	index map[pg.RelFileLocator]int32
	near  [near]int32 // 1 + index into Relations, by relation number
}

// Empty reports whether nothing was counted.
func (m *Minute) Empty() bool { return m.To == 0 }

// End returns the LSN up to which WAL was counted.
func (m *Minute) End() pg.LSN { return cmp.Or(m.To, m.From) }

// Reset empties m to count the records after from. It reuses m's memory unless that is large.
func (m *Minute) Reset(number int64, from pg.LSN, whole bool) {
	if len(m.index) > Busiest {
		m.index, m.Relations = nil, nil
	}
	clear(m.index)
	*m = Minute{Number: number, From: from, Whole: whole, Kinds: m.Kinds[:0], Relations: m.Relations[:0], index: m.index}
}

// Record counts a record.
func (m *Minute) Record(rec *wal.Record) {
	own := Count{Records: 1, Bytes: uint64(rec.TotalLength)}
	left := own.Bytes
	for i := range rec.Blocks {
		if b := &rec.Blocks[i]; b.HasImage {
			n := uint64(len(b.Image.Data))
			own.Images += n
			left -= n
			m.relation(b.RelFileLocator).Add(Count{Bytes: n, Images: n})
		}
	}
	if len(rec.Blocks) > 0 {
		m.relation(rec.Blocks[0].RelFileLocator).Add(Count{Records: 1, Bytes: left})
	}
	m.kind(rec.Rmgr).Add(own)
	m.To = rec.End
}

func (m *Minute) kind(r wal.Rmgr) *Count {
	for i := range m.Kinds {
		if m.Kinds[i].Rmgr == r {
			return &m.Kinds[i].Count
		}
	}
	m.Kinds = append(m.Kinds, Kind{Rmgr: r})
	return &m.Kinds[len(m.Kinds)-1].Count
}

func (m *Minute) relation(rel pg.RelFileLocator) *Count {
	at := &m.near[rel.Rel%near]
	if i := *at; i > 0 && m.Relations[i-1].RelFileLocator == rel {
		return &m.Relations[i-1].Count
	}
	i, ok := m.index[rel]
	if !ok {
		if m.index == nil {
			m.index = map[pg.RelFileLocator]int32{}
		}
		i = int32(len(m.Relations))
		m.Relations = append(m.Relations, Relation{RelFileLocator: rel})
		m.index[rel] = i
	}
	*at = i + 1
	return &m.Relations[i].Count
}

// Merge adds o, which must directly follow m within the same minute.
func (m *Minute) Merge(o *Minute) {
	if o.Empty() {
		return
	}
	for _, k := range o.Kinds {
		m.kind(k.Rmgr).Add(k.Count)
	}
	for _, r := range o.Relations {
		m.relation(r.RelFileLocator).Add(r.Count)
	}
	m.Rest.Add(o.Rest)
	m.To = o.To
	if len(m.Relations) > most {
		m.keep(Busiest)
	}
}

// keep retains the n busiest relations, and adds the others to Rest.
func (m *Minute) keep(n int) {
	SortBusiest(m.Relations)
	if len(m.Relations) > n {
		for _, r := range m.Relations[n:] {
			m.Rest.Add(r.Count)
		}
		m.Relations = m.Relations[:n]
	}
	clear(m.near[:])
	clear(m.index)
	for i, r := range m.Relations {
		m.index[r.RelFileLocator] = int32(i)
	}
}

// SortBusiest sorts relations by bytes, in descending order.
func SortBusiest(list []Relation) {
	slices.SortFunc(list, func(a, b Relation) int {
		return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), a.Compare(b.RelFileLocator))
	})
}

// Clone returns a deep copy.
func (m *Minute) Clone() *Minute {
	c := *m
	c.Kinds, c.Relations, c.index = slices.Clone(m.Kinds), slices.Clone(m.Relations), maps.Clone(m.index)
	return &c
}

const microseconds = 60_000_000 // of a minute

// NumberOf returns the number of the minute that contains t.
func NumberOf(t pg.Timestamp) int64 {
	n := int64(t) / microseconds
	if int64(t)%microseconds < 0 {
		n--
	}
	return n
}

// TimeOf returns the start of a minute.
func TimeOf(number int64) pg.Timestamp { return pg.Timestamp(number * microseconds) }

// Follows reports whether a commit in minute next ends the current minute at. A step back by one minute does not, since
// concurrent commits may be slightly out of order. A larger one means that the clock was set back.
func Follows(at, next int64) bool { return next > at || next < at-1 }
