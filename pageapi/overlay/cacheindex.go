package overlay

import (
	"slices"

	"everpage/wal/pg"
)

// cacheIndex decides which page is in which slot of the cache's file. It replaces pages by a clock sweep. It is not safe
// for concurrent use, and its zero value is empty.
type cacheIndex struct {
	slots   []cacheSlot
	free    []int // slots without a page
	hand    int
	hot     int                // slots whose usage count is not zero
	numbers map[segment]uint32 // of the files, from 1
	files   []cachedFile
}

// cachedFile has the slot of each page plus one, by range. 0 means that the page is not cached.
type cachedFile struct {
	segment
	ranges []*[rangePages]uint32
}

// cacheSlot describes one cached page. It is small and has no pointers, since there can be millions.
type cacheSlot struct {
	hash    uint64
	file    uint32 // 0: the slot is free
	inFile  uint16 // the number of the range
	inRange uint8
	uses    uint8
}

func (s cacheSlot) block() pg.BlockNumber {
	return pg.BlockNumber(s.inFile)*rangePages + pg.BlockNumber(s.inRange)
}

// maxSlotUses is the number of sweeps that a page can survive without being read.
const maxSlotUses = 3

// noSlot is the slot of a page that is not cached.
const noSlot = -1

func (x *cacheIndex) rangesOf(s segment) []*[rangePages]uint32 {
	if number := x.numbers[s]; number != 0 {
		return x.files[number-1].ranges
	}
	return nil
}

func (x *cacheIndex) find(s segment, block pg.BlockNumber) int {
	ranges := x.rangesOf(s)
	i := int(block / rangePages)
	if i >= len(ranges) || ranges[i] == nil {
		return noSlot
	}
	return int(ranges[i][block%rangePages]) - 1
}

func (x *cacheIndex) setUses(slot int, uses uint8) {
	if x.slots[slot].uses > 0 {
		x.hot--
	}
	if uses > 0 {
		x.hot++
	}
	x.slots[slot].uses = uses
}

func (x *cacheIndex) use(slot int) { x.setUses(slot, min(x.slots[slot].uses+1, maxSlotUses)) }

// takeUnused returns a slot without replacing a page, or noSlot. It adds slots up to a capacity.
func (x *cacheIndex) takeUnused(capacity int) int {
	if last := len(x.free) - 1; last >= 0 {
		slot := x.free[last]
		x.free = x.free[:last]
		return slot
	}
	if len(x.slots) >= capacity {
		return noSlot
	}
	x.slots = append(x.slots, cacheSlot{})
	return len(x.slots) - 1
}

// takeVictim empties the next slot whose page was not used lately. No slot may be free.
func (x *cacheIndex) takeVictim() int {
	for len(x.slots) > 0 {
		slot := x.hand % len(x.slots)
		x.hand = slot + 1
		if x.slots[slot].uses == 0 {
			x.empty(slot)
			return slot
		}
		x.setUses(slot, x.slots[slot].uses-1)
	}
	return noSlot
}

// assign gives a slot that was just taken to a page.
func (x *cacheIndex) assign(slot int, s segment, block pg.BlockNumber) {
	if x.numbers == nil {
		x.numbers = map[segment]uint32{}
	}
	if x.numbers[s] == 0 {
		x.files = append(x.files, cachedFile{segment: s})
		x.numbers[s] = uint32(len(x.files))
	}
	entry := cacheSlot{file: x.numbers[s], inFile: uint16(block / rangePages), inRange: uint8(block % rangePages)}
	f := &x.files[entry.file-1]
	for len(f.ranges) <= int(entry.inFile) {
		f.ranges = append(f.ranges, nil)
	}
	if f.ranges[entry.inFile] == nil {
		f.ranges[entry.inFile] = new([rangePages]uint32)
	}
	f.ranges[entry.inFile][entry.inRange] = uint32(slot) + 1
	x.slots[slot] = entry
}

// empty removes the page of a slot, if it has one.
func (x *cacheIndex) empty(slot int) {
	entry := x.slots[slot]
	if entry.file == 0 {
		return
	}
	ranges := x.files[entry.file-1].ranges
	ranges[entry.inFile][entry.inRange] = 0
	if *ranges[entry.inFile] == [rangePages]uint32{} {
		ranges[entry.inFile] = nil
	}
	x.setUses(slot, 0)
	x.slots[slot] = cacheSlot{}
}

// discard frees the slots of the pages from first up to end.
func (x *cacheIndex) discard(s segment, first, end pg.BlockNumber) {
	ranges := x.rangesOf(s)
	end = min(end, pg.BlockNumber(len(ranges))*rangePages)
	for block := first; block < end; block++ {
		entries := ranges[block/rangePages]
		if entries == nil {
			block |= rangePages - 1
			continue
		}
		if slot := int(entries[block%rangePages]) - 1; slot != noSlot {
			x.empty(slot)
			x.free = append(x.free, slot)
		}
	}
}

// relocation is a page that must be copied to another slot.
type relocation struct{ from, to int }

// truncate keeps only the first n slots. Hot pages beyond them take the slots of cold ones.
func (x *cacheIndex) truncate(n int) (moved []relocation) {
	tail := slices.Clone(x.slots[n:])
	for slot := n; slot < len(x.slots); slot++ {
		x.empty(slot)
	}
	x.slots = x.slots[:n]
	x.free = slices.DeleteFunc(x.free, func(slot int) bool { return slot >= n })
	for i, entry := range tail {
		if entry.uses == 0 || x.hot == n {
			continue
		}
		slot := x.takeUnused(n)
		if slot == noSlot {
			for x.slots[x.hand%n].uses > 0 {
				x.hand++
			}
			slot = x.takeVictim()
		}
		x.assign(slot, x.files[entry.file-1].segment, entry.block())
		x.slots[slot].hash = entry.hash
		x.setUses(slot, entry.uses)
		moved = append(moved, relocation{from: n + i, to: slot})
	}
	return moved
}

// scanHistory remembers the pages that scans have read lately, and that the cache has not admitted.
type scanHistory struct {
	current, previous map[pageRange]pageBits
	pages             int // in current
}

// pageBits has a bit for each page of a range.
type pageBits [rangePages / 64]uint64

// repeats records a page, and reports whether it is among the last ones, of which at most span are remembered.
func (h *scanHistory) repeats(s segment, block pg.BlockNumber, span int) bool {
	r := pageRange{s, block - block%rangePages}
	word, bit := block%rangePages/64, uint64(1)<<(block%64)
	if (h.current[r][word]|h.previous[r][word])&bit != 0 {
		return true
	}
	if h.current == nil || h.pages >= span/2 {
		*h = scanHistory{current: map[pageRange]pageBits{}, previous: h.current}
	}
	bits := h.current[r]
	bits[word] |= bit
	h.current[r] = bits
	h.pages++
	return false
}
