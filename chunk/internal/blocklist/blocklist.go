// Package blocklist records which blocks each small step of WAL writes, so that a search for changes need not scan a
// table's history. See docs/internals/pages.md.
//
// A list is a version of a metadata object. It names the main-fork blocks of all records from the one that ends at its
// first LSN up to, but not including, the one that ends at the version's own LSN. Since each list states what it
// covers, lists may be missing. Files are named by their relation number alone.
//
// The encoding is the first LSN as a uvarint, followed by runs. A run is a relation number and a length in bytes, as
// uvarints, and then each block's distance from the one before, or from 0, as a varint.
package blocklist

import (
	"encoding/binary"
	"errors"
	"iter"
	"math/bits"

	"everpage/redo"
	"everpage/wal/pg"
)

// MetaKind is the kind of the objects whose versions are the lists. Older releases store and copy them without reading
// them.
const MetaKind redo.MetaKind = 131

// Step is the default number of bytes of WAL that a list covers.
const Step = 256 << 10

// ObjectBytes is the amount of WAL whose lists are versions of one object. A layer holds an object in a single table.
const ObjectBytes = 1 << 30

// ID returns the object that has the list stored at an LSN.
func ID(at pg.LSN) [2]uint32 { return [2]uint32{uint32(at / ObjectBytes)} }

// Builder makes the lists of consecutive records.
type Builder struct {
	Step pg.LSN

	first pg.LSN // of the open list; 0 in the step where the builder started, which it may not have seen whole
	end   pg.LSN // where the next step begins
	runs  [61]run
	ended []byte // the runs that others have displaced
	value []byte
}

type run struct {
	rel    pg.Oid
	last   pg.BlockNumber
	blocks []byte
}

// Due reports whether Next must be called before the blocks of the record that ends at an LSN are added.
func (b *Builder) Due(at pg.LSN) bool { return at >= b.end }

// Next starts a list. It returns the previous one, which is to be stored at the given LSN, or nil. The result is valid
// until the next call.
func (b *Builder) Next(at pg.LSN) (list []byte) {
	for i := range b.runs {
		b.endRun(&b.runs[i])
	}
	if b.first != 0 {
		b.value = append(binary.AppendUvarint(b.value[:0], uint64(b.first)), b.ended...)
		list = b.value
	}
	if b.end != 0 {
		b.first = at
	}
	b.end, b.ended = at-at%b.Step+b.Step, b.ended[:0]
	return list
}

// Add notes that the current record writes a block.
func (b *Builder) Add(rel pg.Oid, block pg.BlockNumber) {
	if b.first == 0 {
		return
	}
	r := &b.runs[rel%pg.Oid(len(b.runs))]
	if r.rel != rel {
		b.endRun(r)
		r.rel = rel
	}
	if block != r.last || len(r.blocks) == 0 {
		r.blocks, r.last = binary.AppendVarint(r.blocks, int64(block)-int64(r.last)), block
	}
}

func (b *Builder) endRun(r *run) {
	if len(r.blocks) > 0 {
		b.ended = append(binary.AppendUvarint(binary.AppendUvarint(b.ended, uint64(r.rel)), uint64(len(r.blocks))), r.blocks...)
		r.blocks, r.last = r.blocks[:0], 0
	}
}

// Union collects the blocks of the lists that cover a range of WAL.
type Union struct {
	after, at pg.LSN // the records that end in (after, at] are not covered yet
	sizes     map[pg.Oid]uint32
	bitmaps   map[pg.Oid][]uint64
}

// NewUnion starts a union for (after, at]. It ignores the blocks beyond the given sizes of files.
func NewUnion(after, at pg.LSN, sizes map[pg.Oid]uint32) *Union {
	return &Union{after, at, sizes, map[pg.Oid][]uint64{}}
}

var errMalformed = errors.New("malformed list of blocks")

// Add takes the list stored at an LSN. Lists must come newest first. more is false if no older one can be of use.
func (u *Union) Add(at pg.LSN, list []byte) (more bool, err error) {
	first, n := binary.Uvarint(list)
	switch {
	case n <= 0 || first == 0:
		return false, errMalformed
	case at <= u.at: // one is missing
		return false, nil
	case pg.LSN(first) > u.at:
		return true, nil
	}
	for list = list[n:]; len(list) > 0; {
		rel, n := binary.Uvarint(list)
		length, m := binary.Uvarint(list[max(n, 0):])
		if n <= 0 || m <= 0 || length > uint64(len(list)-n-m) {
			return false, errMalformed
		}
		list = list[n+m:]
		if err := u.addRun(pg.Oid(rel), list[:length]); err != nil {
			return false, err
		}
		list = list[length:]
	}
	u.at = pg.LSN(first) - 1
	return !u.Complete(), nil
}

func (u *Union) addRun(rel pg.Oid, blocks []byte) error {
	size, bitmap := u.sizes[rel], u.bitmaps[rel]
	if size == 0 {
		return nil
	}
	if bitmap == nil {
		bitmap = make([]uint64, size/64+1)
		u.bitmaps[rel] = bitmap
	}
	for block := int64(0); len(blocks) > 0; {
		distance, n := binary.Varint(blocks)
		if block += distance; n <= 0 || block < 0 {
			return errMalformed
		}
		if blocks = blocks[n:]; block < int64(size) {
			bitmap[block/64] |= 1 << (block % 64)
		}
	}
	return nil
}

// Complete reports whether the lists so far cover the whole range.
func (u *Union) Complete() bool { return u.at <= u.after }

// Blocks yields the listed blocks of a relation number from lo up to but not including hi, in ascending order.
func (u *Union) Blocks(rel pg.Oid, lo, hi pg.BlockNumber) iter.Seq[pg.BlockNumber] {
	return func(yield func(pg.BlockNumber) bool) {
		bitmap := u.bitmaps[rel]
		for i := lo / 64; int(i) < len(bitmap) && i <= hi/64; i++ {
			for word := bitmap[i]; word != 0; word &= word - 1 {
				if block := i*64 + uint32(bits.TrailingZeros64(word)); block >= lo && block < hi && !yield(block) {
					return
				}
			}
		}
	}
}
