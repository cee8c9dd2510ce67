package overlay

import (
	"errors"
	"iter"
	"math"
	"os"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"everpage/wal/pg"
)

// cacheFile has this name only while it is created.
const cacheFile = metaDir + "/kept"

const (
	// The cache stops growing when less is free than a fifth of the disk or of its own capacity, and than maxLeftFree.
	leftFreeDivisor = 5
	maxLeftFree     = 64 << 30
	spaceCheckEvery = 10 * time.Second
	spaceCheckAfter = 64 << 20 // bytes that were offered to the cache

	// uncacheAfter is the number of pages read after which the kernel is told to drop the cache's file from memory. It has
	// them as pages of the mount too, and would displace those.
	uncacheAfter = 1 << 30 / pg.BlockSize

	// startupBytes are read before any are cached. A server reads that much to start, and keeps it in its own buffers.
	startupBytes = 4 << 20
)

// access is the reason for which remote pages are read.
type access int

const (
	randomAccess access = iota // the pages replace others in the cache
	bulkAccess                 // a scan or read-ahead, which replaces others only if it is repeated soon
	fetchAccess                // the pages become local, so they are not cached
)

// cache keeps copies of the nodes' pages on disk, since the kernel evicts them at will and a node is slower than a disk. It
// is no part of the overlay: its file has no name, is never synced, and disappears with the process.
//
// The file is read and written without a lock, and a failed write-back goes unnoticed. So a page counts only if it has the
// hash that the index had for it.
type cache struct {
	disk disk

	resizing sync.Mutex // before mu

	mu        sync.Mutex
	file      file // nil while nothing is cached
	index     cacheIndex
	scans     scanHistory
	capacity  int64
	skip      int64 // bytes that are still to pass before any are cached
	offered   int64 // bytes since the free space was checked
	read      int   // pages since the kernel was told to drop them
	diskIsLow bool
	closed    bool
	uncache   chan struct{} // has watch tell the kernel
	stop      chan struct{} // ends watch; nil: it does not run
	watching  sync.WaitGroup
}

// slotRuns yields the index and the length of each sequence of consecutive slots in a list, and omits noSlot.
func slotRuns(slots []int) iter.Seq2[int, int] {
	return func(yield func(i, n int) bool) {
		for i := 0; i < len(slots); {
			if slots[i] == noSlot {
				i++
				continue
			}
			n := 1
			for i+n < len(slots) && slots[i+n] == slots[i]+n {
				n++
			}
			if !yield(i, n) {
				return
			}
			i += n
		}
	}
}

func slotOffset(slot int) int64 { return int64(slot) * pg.BlockSize }

// readThrough reads pages of a file. It gets those that it lacks by one call of read, and may cache them.
func (c *cache) readThrough(s segment, first pg.BlockNumber, dst []byte, how access, read func(pg.BlockNumber, []byte) error) error {
	f, slots, hashes := c.lookup(s, first, len(dst)/pg.BlockSize, how)
	for i, n := range slotRuns(slots) {
		_, _ = f.ReadAt(dst[i*pg.BlockSize:(i+n)*pg.BlockSize], slotOffset(slots[i])) // the hashes decide
	}
	found := func(i int) bool { return slots[i] != noSlot && xxhash.Sum64(pageAt(dst, i)) == hashes[i] }
	start, end := 0, len(slots)
	for start < end && found(start) {
		start++
	}
	for start < end && found(end-1) {
		end--
	}
	if start == end {
		return nil
	}
	first += pg.BlockNumber(start)
	missing := dst[start*pg.BlockSize : end*pg.BlockSize]
	if err := read(first, missing); err != nil {
		return err
	}
	if how != fetchAccess {
		c.add(s, first, missing, how)
	}
	return nil
}

// lookup returns the file, and the slots and hashes of n pages.
func (c *cache) lookup(s segment, first pg.BlockNumber, n int, how access) (f file, slots []int, hashes []uint64) {
	slots, hashes = make([]int, n), make([]uint64, n)
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range n {
		slots[i] = c.index.find(s, first+pg.BlockNumber(i))
		if slots[i] == noSlot {
			continue
		}
		hashes[i] = c.index.slots[slots[i]].hash
		if how == randomAccess {
			c.index.use(slots[i])
		}
	}
	c.read += n
	if c.read >= uncacheAfter {
		c.read = 0
		select {
		case c.uncache <- struct{}{}:
		default:
		}
	}
	return c.file, slots, hashes
}

// add offers pages to the cache. If the disk refuses them, the cache gives all of its space back.
func (c *cache) add(s segment, first pg.BlockNumber, pages []byte, how access) {
	hashes := make([]uint64, len(pages)/pg.BlockSize)
	for i := range hashes {
		hashes[i] = xxhash.Sum64(pageAt(pages, i))
	}
	f, slots := c.admit(s, first, hashes, how)
	for i, n := range slotRuns(slots) {
		if _, err := f.WriteAt(pages[i*pg.BlockSize:(i+n)*pg.BlockSize], slotOffset(slots[i])); err != nil {
			c.abandon(f)
			return
		}
	}
}

// admit returns the slots to which the caller must write pages with the given hashes.
func (c *cache) admit(s segment, first pg.BlockNumber, hashes []uint64, how access) (f file, slots []int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	bytes := int64(len(hashes)) * pg.BlockSize
	c.skip -= bytes
	if c.closed || c.skip > 0 {
		return nil, nil
	}
	c.offered += bytes
	if c.offered >= spaceCheckAfter {
		c.checkSpace()
	}
	if c.maxSlots() == 0 || (c.file == nil && c.create() != nil) {
		return nil, nil
	}
	for i, hash := range hashes {
		slot := c.slotFor(s, first+pg.BlockNumber(i), how)
		if slot != noSlot {
			c.index.slots[slot].hash = hash
		}
		slots = append(slots, slot)
	}
	return c.file, slots
}

// slotFor returns the slot of a page that was read from the nodes, or noSlot if it is not admitted. c.mu is held.
func (c *cache) slotFor(s segment, block pg.BlockNumber, how access) int {
	wanted := how == randomAccess
	slot := c.index.find(s, block)
	if slot == noSlot {
		slot = c.index.takeUnused(c.maxSlots())
		if slot == noSlot && (wanted || c.scans.repeats(s, block, len(c.index.slots))) {
			wanted = true
			slot = c.index.takeVictim()
		}
		if slot == noSlot {
			return noSlot
		}
		c.index.assign(slot, s, block)
	}
	if wanted {
		c.index.use(slot)
	}
	return slot
}

// maxSlots returns the size to which the cache may grow. c.mu is held.
func (c *cache) maxSlots() int {
	if c.diskIsLow {
		return len(c.index.slots)
	}
	return int(min(c.capacity/pg.BlockSize, math.MaxInt32))
}

// discard frees the slots of pages that have become local.
func (c *cache) discard(s segment, first, end pg.BlockNumber) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index.discard(s, first, end)
}

// invalidate discards the pages that may be different at a new base.
func (c *cache) invalidate(m *Move) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, f := range c.index.files {
		for first, end := range m.invalid(f.segment) {
			c.index.discard(f.segment, first, end)
		}
	}
}

// setCapacity returns once the cache is within so many bytes.
func (c *cache) setCapacity(bytes int64) {
	c.resizing.Lock()
	defer c.resizing.Unlock()
	f, moved := c.truncateIndex(bytes)
	if f == nil {
		return
	}
	page := make([]byte, pg.BlockSize)
	for _, r := range moved {
		if _, err := f.ReadAt(page, slotOffset(r.from)); err == nil {
			_, _ = f.WriteAt(page, slotOffset(r.to)) // its hash decides
		}
	}
	if err := f.Truncate(bytes - bytes%pg.BlockSize); err != nil {
		c.abandon(f)
	}
}

// truncateIndex sets the capacity, and returns the file if that is too large now.
func (c *cache) truncateIndex(bytes int64) (file, []relocation) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.capacity = bytes
	if bytes < pg.BlockSize {
		c.reset()
	}
	c.checkSpace()
	if slotOffset(len(c.index.slots)) <= bytes {
		return nil, nil
	}
	return c.file, c.index.truncate(int(bytes / pg.BlockSize))
}

// starting reports whether the first startupBytes are still being read.
func (c *cache) starting() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.skip > 0
}

// hasSpare reports whether there is space for a range that nobody has asked for. Such ranges may fill half of the cache.
func (c *cache) hasSpare() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.closed && len(c.index.slots)+rangePages <= c.maxSlots()/2
}

// size returns the bytes of the file, and those of the pages that were used lately.
func (c *cache) size() (all, hot int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slotOffset(len(c.index.slots)), slotOffset(c.index.hot)
}

// create creates the file. c.mu is held.
func (c *cache) create() error {
	f, err := c.disk.open(cacheFile, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if err := c.disk.remove(cacheFile); err != nil {
		return errors.Join(err, f.Close())
	}
	c.file = f
	if c.stop == nil {
		stop := make(chan struct{})
		c.stop, c.uncache = stop, make(chan struct{}, 1)
		c.watching.Go(func() { c.watch(stop) })
	}
	return nil
}

// checkSpace stops the growth if the disk is low on space, and empties the cache if half of that is left. c.mu is held.
func (c *cache) checkSpace() {
	c.offered = 0
	free, all, err := c.disk.space()
	least := min(min(all, uint64(c.capacity))/leftFreeDivisor, maxLeftFree)
	c.diskIsLow = err != nil || free < least
	if c.diskIsLow && free < least/2 {
		c.reset()
	}
}

// abandon empties the cache after an error of its file, unless that was replaced meanwhile.
func (c *cache) abandon(f file) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.file == f {
		c.reset()
		c.diskIsLow = true
	}
}

// reset empties the cache, and frees its space. c.mu is held.
func (c *cache) reset() {
	if c.file != nil {
		_ = c.file.Close() // nothing in it is of value
	}
	c.file = nil
	c.index = cacheIndex{}
}

// watch checks the free space even while nobody reads, until stop is closed.
func (c *cache) watch(stop chan struct{}) {
	tick := time.NewTicker(spaceCheckEvery)
	defer tick.Stop()
	for {
		select {
		case <-stop:
			return
		case <-tick.C:
		case <-c.uncache:
			c.mu.Lock()
			f := c.file
			c.mu.Unlock()
			if f != nil {
				f.uncache()
			}
		}
		c.mu.Lock()
		c.checkSpace()
		c.mu.Unlock()
	}
}

func (c *cache) close() {
	c.mu.Lock()
	c.reset()
	c.closed = true
	if c.stop != nil {
		close(c.stop)
		c.stop = nil
	}
	c.mu.Unlock()
	c.watching.Wait()
}
