package rowtrace

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file has the index in which traces look up the copies and the returns of their rows. It is a list of tuple
// positions, sorted by the hashes of their keys, and holds no values: the caller reads and compares what it finds.

// arrival is a tuple that no update chain leads to.
type arrival struct {
	identity uint64
	// order sorts those with one identity. For a copy it is its xmin, which VACUUM FULL and CLUSTER keep. For an inserted
	// tuple it is the end of its commit.
	order uint64
	tid   heap.TID
}

func (a arrival) compare(b arrival) int {
	return cmp.Or(cmp.Compare(a.identity, b.identity), cmp.Compare(a.order, b.order))
}

// arrivalIndex finds arrivals by their identities. At first it has only those of the first batch of traces, so that a
// small accident in a large table takes little memory.
type arrivalIndex struct {
	list   []arrival
	wanted map[uint64]bool // the identities that list has; nil if it has all
	taken  map[arrival]int // by the first of equal arrivals: how many of them traces have continued in
	// resume has, by the first of the equal arrivals that a search may take, the order before which none is left for it.
	resume map[arrival]uint64
	// changed has the arrivals that were inserted with their identity, but got another before they were committed.
	changed map[arrival]bool
	commits map[pg.LSN]mvcc.Commit // those that inserted the tuples, by their ends
}

// cover returns an index that has the wanted identities. read fills an index, and is called at most twice over all
// batches:
//
//   - If x is nil, it reads only the wanted identities.
//   - If x has them all, x is returned.
//   - Otherwise it reads all identities. The new index remembers which arrivals were taken.
func (x *arrivalIndex) cover(wanted map[uint64]bool, read func(*arrivalIndex) error) (*arrivalIndex, error) {
	next := &arrivalIndex{
		wanted: wanted, taken: map[arrival]int{}, resume: map[arrival]uint64{}, changed: map[arrival]bool{}, commits: map[pg.LSN]mvcc.Commit{},
	}
	if x != nil {
		if !slices.ContainsFunc(slices.Collect(maps.Keys(wanted)), func(id uint64) bool { return !x.wants(id) }) {
			return x, nil
		}
		next.wanted = nil
		next.taken = x.taken
	}
	if err := read(next); err != nil {
		return nil, err
	}
	slices.SortFunc(next.list, func(a, b arrival) int {
		return cmp.Or(a.compare(b), cmp.Compare(a.tid.Block, b.tid.Block), cmp.Compare(a.tid.Item, b.tid.Item))
	})
	return next, nil
}

func (x *arrivalIndex) wants(identity uint64) bool { return x.wanted == nil || x.wanted[identity] }

// all returns the arrivals with an identity.
func (x *arrivalIndex) all(identity uint64) []arrival { return x.from(identity, 0) }

// from returns the arrivals with an identity, from an order on.
func (x *arrivalIndex) from(identity, order uint64) []arrival {
	start, _ := slices.BinarySearchFunc(x.list, arrival{identity: identity, order: order}, arrival.compare)
	end, _ := slices.BinarySearchFunc(x.list, arrival{identity: identity, order: math.MaxUint64}, arrival.compare)
	return x.list[start:end]
}

// take returns the first of some arrivals. Without a key, equal rows are interchangeable, but two traces must not
// continue in one tuple. So each call then returns the next arrival with the first one's order, until they run out.
func (x *arrivalIndex) take(list []arrival, keyed bool) (_ arrival, ok bool) {
	if len(list) == 0 {
		return arrival{}, false
	}
	n := x.taken[list[0]]
	if n >= len(list) || list[n].order != list[0].order {
		return arrival{}, false
	}
	if !keyed {
		x.taken[list[0]]++
	}
	return list[n], true
}
