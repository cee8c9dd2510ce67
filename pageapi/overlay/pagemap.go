package overlay

import (
	"bytes"
	"iter"

	"everpage/wal/pg"
)

// Where a page of a file is. The numbers are on disk.
const (
	pageBase    = 0 // at the page servers, and never written
	pageLocal   = 1 // in the overlay's file
	pageEvicted = 2 // at the page servers, with a difference (format 2)
)

// pageMap says where the pages of a relation's file are, and how long that is. It reaches the disk after those pages: one that
// it calls local is there, and what was written since the last sync counts as never written.
type pageMap struct {
	size  int64          // of the file
	limit pg.BlockNumber // pages from here on are local: written, or zero
	state []byte         // valid below limit
}

func newPageMap(blocks pg.BlockNumber) *pageMap {
	return &pageMap{size: int64(blocks) * pg.BlockSize, limit: blocks, state: make([]byte, blocks)}
}

// isRemote reports whether a page requires the page servers. The map may be nil, here and in next and remote.
func (m *pageMap) isRemote(b pg.BlockNumber) bool {
	return m != nil && b < m.limit && m.state[b] != pageLocal
}

// remote counts the remote pages.
func (m *pageMap) remote() pg.BlockNumber {
	if m == nil {
		return 0
	}
	return m.limit - pg.BlockNumber(bytes.Count(m.state[:m.limit], []byte{pageLocal}))
}

// run is a sequence of remote pages in the same state.
type run struct {
	first, n pg.BlockNumber
	state    byte
}

func (r run) end() pg.BlockNumber { return r.first + r.n }

// next returns the first run from a block on and before end, of at most rangePages. Its n is 0 if there is none.
func (m *pageMap) next(from, end pg.BlockNumber) run {
	if m == nil {
		return run{}
	}
	end = min(end, m.limit)
	for from < end && m.state[from] == pageLocal {
		from++
	}
	if from >= end {
		return run{}
	}
	r := run{first: from, state: m.state[from]}
	for r.end() < end && r.n < rangePages && m.state[r.end()] == r.state {
		r.n++
	}
	return r
}

// runs yields the first block and the length of each sequence of consecutive blocks in an ascending list.
func runs(blocks []pg.BlockNumber) iter.Seq2[pg.BlockNumber, pg.BlockNumber] {
	return func(yield func(first, n pg.BlockNumber) bool) {
		for rest := blocks; len(rest) > 0; {
			n := 1
			for n < len(rest) && rest[n] == rest[n-1]+1 {
				n++
			}
			if !yield(rest[0], pg.BlockNumber(n)) {
				return
			}
			rest = rest[n:]
		}
	}
}

// coverFile gives every page of the file a state.
func (m *pageMap) coverFile() {
	for ; m.limit < min(pagesOf(m.size), pg.SegmentBlocks); m.limit++ {
		if int(m.limit) == len(m.state) {
			m.state = append(m.state, pageLocal)
		}
		m.state[m.limit] = pageLocal
	}
}

func (m *pageMap) truncate(size int64) {
	m.size = size
	m.limit = min(m.limit, pagesOf(size))
}

// pagesOf is how many pages hold so many bytes.
func pagesOf(size int64) pg.BlockNumber {
	return pg.BlockNumber((size + pg.BlockSize - 1) / pg.BlockSize)
}

func (m *pageMap) clone() *pageMap {
	return &pageMap{size: m.size, limit: m.limit, state: append([]byte(nil), m.state...)}
}
