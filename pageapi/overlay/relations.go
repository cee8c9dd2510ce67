package overlay

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"sort"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// segment names one file of a relation fork.
type segment struct {
	pg.RelFork
	number uint32
}

// first is the file's first block in its fork.
func (s segment) first() pg.BlockNumber { return s.number * pg.SegmentBlocks }

// relations are the forks whose pages lie at the page servers, in order. A list of 100,000 has 2 MB.
type relations struct {
	major pg.Major
	list  []datadir.Relation
}

func compareForks(a, b pg.RelFork) int {
	return pg.PageKey{RelFork: a}.Compare(pg.PageKey{RelFork: b})
}

func compareSegments(a, b segment) int {
	return cmp.Or(compareForks(a.RelFork, b.RelFork), cmp.Compare(a.number, b.number))
}

// segmentOf returns the segment that a path names. It need not be in the list.
func (r *relations) segmentOf(p string) (s segment, ok bool) {
	f, err := pg.Classify(p)
	if err != nil || f.Kind != pg.FileRelation {
		return s, false
	}
	s = segment{f.Rel, f.Segment}
	return s, r.path(s) == p
}

// blocks returns the size of a segment, if it is in the list.
func (r *relations) blocks(s segment) (pg.BlockNumber, bool) {
	i, found := slices.BinarySearchFunc(r.list, s.RelFork, func(a datadir.Relation, b pg.RelFork) int { return compareForks(a.RelFork, b) })
	if !found {
		return 0, false
	}
	return segmentBlocks(r.list[i].Blocks, s.number)
}

// segmentBlocks is how many blocks of a fork lie in one of its files. The first one is always there.
func segmentBlocks(fork pg.BlockNumber, number uint32) (pg.BlockNumber, bool) {
	before := uint64(number) * pg.SegmentBlocks
	if number > 0 && before >= uint64(fork) {
		return 0, false
	}
	return pg.BlockNumber(min(uint64(fork)-before, pg.SegmentBlocks)), true
}

func (r *relations) path(s segment) string { return r.major.RelationPath(s.RelFork, s.number) }

// within calls fn for all files of a directory.
func (r *relations) within(dir string, fn func(segment)) {
	f, err := pg.Classify(dir + "/1")
	if err != nil || f.Kind != pg.FileRelation {
		return
	}
	start := sort.Search(len(r.list), func(i int) bool {
		return compareForks(r.list[i].RelFork, pg.RelFork{Spc: f.Rel.Spc, DB: f.Rel.DB}) >= 0
	})
	for _, rel := range r.list[start:] {
		if rel.Spc != f.Rel.Spc || rel.DB != f.Rel.DB {
			return
		}
		for n := uint32(0); ; n++ {
			if _, ok := segmentBlocks(rel.Blocks, n); !ok {
				break
			}
			fn(segment{rel.RelFork, n})
		}
	}
}

const (
	relationsMagic  = "everpage relations 1\n"
	relationsRecord = 20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// encode writes the list: the magic, records of five numbers, and a CRC-32C of all.
func (r *relations) encode() []byte {
	b := append(make([]byte, 0, len(relationsMagic)+len(r.list)*relationsRecord+4), relationsMagic...)
	be := binary.BigEndian
	for _, rel := range r.list {
		for _, n := range []uint32{rel.Spc, rel.DB, rel.Rel, uint32(rel.Fork), rel.Blocks} {
			b = be.AppendUint32(b, n)
		}
	}
	return appendChecksum(b)
}

func decodeRelations(major pg.Major, b []byte) (relations, error) {
	be := binary.BigEndian
	n := len(b) - len(relationsMagic) - 4
	wellFormed := n >= 0 && n%relationsRecord == 0 && string(b[:len(relationsMagic)]) == relationsMagic
	if !wellFormed || be.Uint32(b[len(b)-4:]) != crc32.Checksum(b[:len(b)-4], castagnoli) {
		return relations{}, fmt.Errorf("the list of relations is corrupt, or was written by a newer release")
	}
	r := relations{major: major, list: make([]datadir.Relation, 0, n/relationsRecord)}
	for b := b[len(relationsMagic) : len(b)-4]; len(b) > 0; b = b[relationsRecord:] {
		fork := pg.RelFork{Spc: be.Uint32(b), DB: be.Uint32(b[4:]), Rel: be.Uint32(b[8:]), Fork: pg.ForkNumber(be.Uint32(b[12:]))}
		r.list = append(r.list, datadir.Relation{RelFork: fork, Blocks: be.Uint32(b[16:])})
	}
	return r, nil
}
