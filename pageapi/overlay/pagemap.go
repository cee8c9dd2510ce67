package overlay

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"os"

	"everpage/wal/pg"
)

// Where a page of a file is. The numbers are on disk.
const (
	pageBase    = 0 // at the page servers, and never written
	pageLocal   = 1 // in the overlay's file
	pageEvicted = 2 // at the page servers, with a difference (format 2)
)

// pageMap tells of a relation's file which pages are where, and how long the file is. On disk it is a header and a byte a page. It reaches the disk after the data
// that it tells of: a page that it calls local is there, and what was written since the last sync counts as never written.
type pageMap struct {
	size  int64          // of the file
	limit pg.BlockNumber // pages from here on are local: written, or zero
	state []byte         // valid below limit
}

const (
	mapMagic  = "everpage pages 1"
	mapHeader = 512 // a sector, so that it is written whole or not at all
)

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

func (m *pageMap) header() []byte {
	h := make([]byte, mapHeader)
	be := binary.BigEndian
	copy(h, mapMagic)
	be.PutUint64(h[16:], uint64(m.size))
	be.PutUint32(h[24:], m.limit)
	be.PutUint32(h[28:], uint32(len(m.state)))
	be.PutUint32(h[mapHeader-4:], crc32.Checksum(h[:mapHeader-4], castagnoli))
	return h
}

func decodePageMap(b []byte) (*pageMap, error) {
	be := binary.BigEndian
	if len(b) < mapHeader || string(b[:len(mapMagic)]) != mapMagic || be.Uint32(b[mapHeader-4:]) != crc32.Checksum(b[:mapHeader-4], castagnoli) {
		return nil, errors.New("its page map is corrupt, or was written by a newer release")
	}
	m := &pageMap{size: int64(be.Uint64(b[16:])), limit: be.Uint32(b[24:]), state: b[mapHeader:]}
	if int(be.Uint32(b[28:])) != len(m.state) || int(m.limit) > len(m.state) {
		return nil, errors.New("its page map is corrupt")
	}
	for i, s := range m.state[:m.limit] {
		if s > pageEvicted {
			return nil, fmt.Errorf("page %d has unrecognized state %d", i, s)
		}
	}
	return m, nil
}

// save makes a map durable in place of an older one, of which only what differs is written. Torn writes do no harm,
// since each byte is right by itself. That does not hold for a map that has grown, so it is replaced atomically.
func (m *pageMap) save(d disk, name string, old *pageMap) error {
	if old == nil || m.limit > old.limit || len(m.state) != len(old.state) {
		return replaceFile(d, name, append(m.header(), m.state...))
	}
	from, to := 0, len(m.state)
	for ; from < to && m.state[from] == old.state[from]; from++ {
	}
	for ; from < to && m.state[to-1] == old.state[to-1]; to-- {
	}
	if from == to && m.size == old.size && m.limit == old.limit {
		return nil
	}
	f, err := d.open(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(m.state[from:to], int64(mapHeader+from))
	if err == nil {
		_, err = f.WriteAt(m.header(), 0)
	}
	return errors.Join(err, f.Sync(), f.Close())
}
