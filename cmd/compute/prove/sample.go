package prove

import (
	"math/rand/v2"

	"everpage/wal/pg"
)

// Moment picks an LSN of a window, its ends included. Each byte of WAL has the same chance: busy times are looked at more often.
func Moment(r *rand.Rand, from, to pg.LSN) pg.LSN {
	return from + pg.LSN(r.Uint64N(uint64(to-from)+1))
}

// Relation is a table or a B-tree index that can be checked.
type Relation struct {
	Database string
	OID      string
	Name     string
	Index    bool
	Bytes    int64
	Beside   int64 // of what a whole check reads, too: an index's table, a table's TOAST table
}

// Part is what is checked of a relation.
type Part struct {
	Relation
	First, Last int64 // blocks of a table
	Alone       bool  // an index without its table
}

// reads is how much the check of a part reads.
func (p Part) reads() int64 {
	switch {
	case p.Alone:
		return p.Bytes
	case p.Index:
		return p.Bytes + p.Beside
	}
	read := (p.Last - p.First + 1) * pg.BlockSize
	return read + int64(float64(p.Beside)*float64(read)/float64(p.Bytes))
}

// Sample picks what to check: relations in random order, and a random range of blocks of a table that is too large. Its checks read no more than limit.
func Sample(r *rand.Rand, all []Relation, limit int64) (sample []Part) {
	for _, i := range r.Perm(len(all)) {
		p := Part{Relation: all[i]}
		if p.Bytes == 0 {
			continue
		}
		blocks := (p.Bytes + pg.BlockSize - 1) / pg.BlockSize
		p.Last = blocks - 1
		if p.reads() > limit {
			if p.Index {
				p.Alone = true
			} else { // others are to have a chance, too
				some := int64(float64(limit) / 2 / float64(p.Bytes+p.Beside) * float64(blocks))
				if some == 0 {
					continue
				}
				p.First = r.Int64N(blocks - some + 1)
				p.Last = p.First + some - 1
			}
		}
		if n := p.reads(); n <= limit {
			sample = append(sample, p)
			limit -= n
		}
	}
	return sample
}
