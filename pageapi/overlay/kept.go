package overlay

import (
	"errors"
	"os"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"everpage/wal/pg"
)

// keptFile has this name only while it is made.
const keptFile = metaDir + "/kept"

// Pages are kept in space that nobody else needs: a share of the disk stays free, or on a large one so many bytes.
const (
	keptLeaves     = 5 // the share is one of so many
	keptLeavesMost = 64 << 30
	keptLook       = 10 * time.Second // how often the free space is asked for
	keptLookAfter  = 64 << 20         // and after how many bytes more
)

// keptCached is after how many pages read the kernel is told to drop the kept ones from memory. It has them as pages of the mount, too, and would push those out.
const keptCached = 1 << 30 / pg.BlockSize

// keptAfter is how many bytes are read before any are kept. A server reads so much to start, and has those pages in its own buffers.
const keptAfter = 4 << 20

// kept caches pages of the page servers that were fetched. The kernel evicts them at will, and a page server takes
// much longer than a disk. They are no part of the overlay: their file has no name, is never synced, and goes with the
// process. A page in it changes only when the base moves, during which nothing is read. Without a sync nobody hears of a
// write that the disk refused, so each page has a checksum.
type kept struct {
	disk disk

	mu         sync.Mutex
	file       file // nil: none was kept yet, or there is no space
	size       int64
	stored     int64          // bytes written to the file
	capacity   int64          // of stored; a cache that reaches it starts again
	skip       int64          // bytes that are still to pass before any are kept
	added      int64          // since the space was looked at
	read       pg.BlockNumber // since the kernel was told to drop them
	drop       chan struct{}  // has watch tell it
	overflowed bool           // it has had to start again
	full       bool
	closed     bool // for good
	regions    map[segment]*region
	over       chan struct{} // ends watch; nil: it does not run
	watched    sync.WaitGroup
}

// region is the place of one file's pages.
type region struct {
	in    file
	at    int64
	state []byte   // of each page, as below
	sums  []uint32 // of the pages that are there
}

const (
	keptNot   = iota
	keptSoon  // it is being written
	keptThere // and will not change any more
)

// stretch is the next run of pages before end that are all there, or all not: then r is nil.
func (k *kept) stretch(s segment, from, end pg.BlockNumber) (r *region, n pg.BlockNumber) {
	k.mu.Lock()
	defer k.mu.Unlock()
	r = k.regions[s]
	if r == nil || int(end) > len(r.state) {
		return nil, end - from
	}
	there := r.state[from] == keptThere
	for n = 1; from+n < end && (r.state[from+n] == keptThere) == there; n++ {
	}
	k.read += n
	if k.read >= keptCached {
		k.read = 0
		select {
		case k.drop <- struct{}{}:
		default:
		}
	}
	if !there {
		r = nil
	}
	return r, n
}

// read fills dst. It tells whether it could: the file may be gone, or have other pages than it was given.
func (r *region) read(first pg.BlockNumber, dst []byte) bool {
	n, _ := r.in.ReadAt(dst, r.at+int64(first)*pg.BlockSize)
	if n < len(dst) {
		return false
	}
	for i := range pagesOf(int64(n)) {
		if sumOf(dst[int(i)*pg.BlockSize:]) != r.sums[first+i] {
			return false
		}
	}
	return true
}

// sumOf is the checksum of the first page.
func sumOf(pages []byte) uint32 { return uint32(xxhash.Sum64(pages[:pg.BlockSize])) }

// add keeps pages of a file that has so many blocks at the page servers. If that fails they are not kept.
func (k *kept) add(s segment, blocks, first pg.BlockNumber, pages []byte) {
	for at, end := first, first+pagesOf(int64(len(pages))); ; {
		r, from, n := k.claim(s, blocks, at, end)
		if n == 0 {
			return
		}
		part := pages[int(from-first)*pg.BlockSize : int(from-first+n)*pg.BlockSize]
		state := byte(keptThere)
		if wrote, err := r.in.WriteAt(part, r.at+int64(from)*pg.BlockSize); err != nil || wrote < len(part) {
			state = keptNot
		}
		k.mu.Lock()
		for b := from; b < from+n; b++ {
			r.state[b], r.sums[b] = state, sumOf(part[int(b-from)*pg.BlockSize:])
		}
		if state == keptNot && r.in == k.file {
			k.forget()
			k.full = true
		}
		k.mu.Unlock()
		at = from + n
	}
}

// claim finds pages that nobody keeps yet, for the caller to write. There is none if the space is needed for something else.
func (k *kept) claim(s segment, blocks, from, end pg.BlockNumber) (r *region, first, n pg.BlockNumber) {
	k.mu.Lock()
	defer k.mu.Unlock()
	bytes := int64(end-from) * pg.BlockSize
	k.skip -= bytes
	if k.closed || k.skip > 0 || bytes > k.capacity {
		return nil, 0, 0
	}
	k.added += bytes
	if k.added >= keptLookAfter {
		k.look()
	}
	if k.stored+bytes > k.capacity {
		k.overflowed = true
		k.forget()
	}
	if k.full || (k.file == nil && k.make() != nil) {
		return nil, 0, 0
	}
	r = k.regions[s]
	if r != nil && int(end) > len(r.state) { // the file has grown, and probably goes on
		r = nil
		blocks = min(2*blocks, pg.SegmentBlocks)
	}
	if r == nil {
		r = &region{in: k.file, at: k.size, state: make([]byte, blocks), sums: make([]uint32, blocks)}
		k.regions[s] = r
		k.size += int64(blocks) * pg.BlockSize
	}
	for first = from; first < end && r.state[first] != keptNot; first++ {
	}
	for ; first+n < end && r.state[first+n] == keptNot; n++ {
		r.state[first+n] = keptSoon
	}
	k.stored += int64(n) * pg.BlockSize
	return r, first, n
}

// readThrough reads pages of a file that has so many blocks. It gets those that it lacks from read, and keeps them.
func (k *kept) readThrough(s segment, blocks, first pg.BlockNumber, dst []byte, read func(pg.BlockNumber, []byte) error) error {
	for end := first + pagesOf(int64(len(dst))); first < end; {
		r, n := k.stretch(s, first, end)
		part := dst[:int(n)*pg.BlockSize]
		if r == nil || !r.read(first, part) {
			if err := read(first, part); err != nil {
				return err
			}
			k.add(s, blocks, first, part)
		}
		first, dst = first+n, dst[len(part):]
	}
	return nil
}

// invalidate discards the pages that may be different at a new base.
func (k *kept) invalidate(m *Move) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for s, r := range k.regions {
		size := pg.BlockNumber(len(r.state))
		for first, end := range m.invalid(s) {
			clear(r.state[min(first, size):min(end, size)])
		}
	}
}

func (k *kept) setCapacity(bytes int64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.capacity = bytes
	if k.stored > bytes {
		k.forget()
	}
}

// starting reports whether the first keptAfter bytes are still being read.
func (k *kept) starting() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.skip > 0
}

// hasSpare reports whether there is space for a range that nobody has asked for. Half of the capacity is reserved for
// pages that were read. After an overflow there is none, since such ranges would be discarded before they paid off.
func (k *kept) hasSpare() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return !k.closed && !k.full && !k.overflowed && k.stored+rangePages*pg.BlockSize <= k.capacity/2
}

func (k *kept) used() int64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.stored
}

// make makes the file. k.mu is held.
func (k *kept) make() error {
	f, err := k.disk.open(keptFile, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if err := k.disk.remove(keptFile); err != nil {
		return errors.Join(err, f.Close())
	}
	k.file, k.size, k.regions = f, 0, map[segment]*region{}
	if k.over == nil {
		over := make(chan struct{})
		k.over, k.drop = over, make(chan struct{}, 1)
		k.watched.Go(func() { k.watch(over) })
	}
	return nil
}

// look finds out whether there is space, and gives back what is used if it becomes scarce. k.mu is held.
func (k *kept) look() {
	k.added = 0
	free, all, err := k.disk.space()
	least := min(all/keptLeaves, keptLeavesMost)
	k.full = err != nil || free < least
	if k.full && free < least/2 {
		k.forget()
	}
}

// forget gives the space back. Whoever reads there now is served to the end. k.mu is held.
func (k *kept) forget() {
	if k.file != nil {
		_ = k.file.Close() // nothing in it is of value
	}
	k.file, k.regions, k.stored = nil, nil, 0
}

// watch looks after the space while nobody reads, until over is closed.
func (k *kept) watch(over chan struct{}) {
	tick := time.NewTicker(keptLook)
	defer tick.Stop()
	for {
		select {
		case <-over:
			return
		case <-tick.C:
		case <-k.drop:
			k.mu.Lock()
			f := k.file
			k.mu.Unlock()
			if f != nil {
				f.uncache()
			}
		}
		k.mu.Lock()
		k.look()
		k.mu.Unlock()
	}
}

func (k *kept) close() {
	k.mu.Lock()
	k.forget()
	k.closed = true
	if k.over != nil {
		close(k.over)
		k.over = nil
	}
	k.mu.Unlock()
	k.watched.Wait()
}
