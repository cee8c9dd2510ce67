package overlay

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"

	"github.com/minio/minlz"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// This file stores differences in the metaLog. Those of a group of pages are one value, because they resemble each other. It
// has a bitmap of those pages and their hashes, followed by the lengths and the XORs, which are compressed once more.
//
// A difference has a meaning only while the page map says that its page is evicted. The others may be replaced.

// group has the differences of consecutive pages.
type group struct {
	present uint32 // a bit for each page
	list    [groupPages]difference
}

func (g *group) has(block pg.BlockNumber) bool { return g.present&(1<<(block%groupPages)) != 0 }

func (g *group) set(diff difference) {
	g.present |= 1 << (diff.block % groupPages)
	g.list[diff.block%groupPages] = diff
}

// keepEvicted removes the differences that a map does not need.
func (g *group) keepEvicted(m *pageMap) {
	for i, diff := range g.list {
		if diff.block >= m.limit || m.state[diff.block] != pageEvicted {
			g.present &^= 1 << i
		}
	}
}

func (g *group) encode() ([]byte, error) {
	value := binary.BigEndian.AppendUint32(nil, g.present)
	var xors []byte
	for i, diff := range g.list {
		if g.has(pg.BlockNumber(i)) {
			value = binary.BigEndian.AppendUint64(value, diff.hash)
			xors = binary.AppendUvarint(xors, uint64(len(diff.xor)))
			xors = append(xors, diff.xor...)
		}
	}
	compressed, err := minlz.Encode(nil, xors, minlz.LevelFastest)
	return append(value, compressed...), err
}

var errCorruptGroup = errors.New("its stored difference is corrupt")

// decode reads the group that begins at a block. A missing value is an empty group.
func (g *group) decode(first pg.BlockNumber, value []byte) error {
	const bitmapSize, hashSize = 4, 8
	g.present = 0
	if value == nil {
		return nil
	}
	if len(value) < bitmapSize {
		return errCorruptGroup
	}
	present, hashes := binary.BigEndian.Uint32(value), value[bitmapSize:]
	end := hashSize * bits.OnesCount32(present)
	if len(hashes) < end {
		return errCorruptGroup
	}
	xors, err := minlz.Decode(nil, hashes[end:])
	if err != nil {
		return errCorruptGroup
	}
	for ; present != 0; present &= present - 1 {
		length, size := binary.Uvarint(xors)
		if size <= 0 || length > uint64(len(xors)-size) {
			return errCorruptGroup
		}
		xors = xors[size:]
		g.set(difference{block: first + pg.BlockNumber(bits.TrailingZeros32(present)), hash: binary.BigEndian.Uint64(hashes), xor: xors[:length]})
		hashes, xors = hashes[hashSize:], xors[length:]
	}
	return nil
}

// loadGroup reads the group of a block.
func (l *metaLog) loadGroup(s segment, block pg.BlockNumber, into *group) error {
	value, err := l.get(s, groupPart(block))
	if err != nil {
		return err
	}
	if err := into.decode(block-block%groupPages, value); err != nil {
		return fmt.Errorf("block %d: %w", block, err)
	}
	return nil
}

// differences returns those of n consecutive evicted pages.
func (l *metaLog) differences(s segment, first pg.BlockNumber, n int) ([]difference, error) {
	list := make([]difference, 0, n)
	var g group
	for block := first; len(list) < n; block++ {
		if block == first || block%groupPages == 0 {
			if err := l.loadGroup(s, block, &g); err != nil {
				return nil, err
			}
		}
		diff := g.list[block%groupPages]
		switch {
		case !g.has(block):
			return nil, fmt.Errorf("block %d has no stored difference", block)
		case diff.hash == lostHash:
			return nil, fmt.Errorf("block %d could not be fetched when the base moved: %w", block, datadir.ErrPageLost)
		}
		list = append(list, diff)
	}
	return list, nil
}

// batchBytes is the size from which on groups are written.
const batchBytes = 64 << 10

// putDifferences stores differences whose blocks are in ascending order, and either lost, or local in the durable page map. It
// drops those of their groups that a map does not need, unless that is nil. Calls for one file must not overlap.
func (l *metaLog) putDifferences(s segment, list []difference, needed *pageMap) error {
	var batch []logEntry
	size := 0
	for len(list) > 0 {
		p := groupPart(list[0].block)
		var g group
		if err := l.loadGroup(s, list[0].block, &g); err != nil && !errors.Is(err, errCorruptGroup) { // its pages stay unreadable
			return err
		}
		if needed != nil {
			g.keepEvicted(needed)
		}
		for ; len(list) > 0 && groupPart(list[0].block) == p; list = list[1:] {
			g.set(list[0])
		}
		value, err := g.encode()
		if err != nil {
			return err
		}
		batch = append(batch, logEntry{s, p, value})
		size += len(value)
		if size < batchBytes {
			continue
		}
		if err := l.put(batch...); err != nil {
			return err
		}
		batch, size = nil, 0
	}
	return l.put(batch...)
}
