package overlay

import (
	"bytes"
	"crypto/subtle"
	"math"
	"sync"

	"github.com/cespare/xxhash/v2"
	"github.com/minio/minlz"

	"everpage/wal/pg"
)

// maxDifference is the compressed size above which a page is not worth evicting.
const maxDifference = 2 << 10

// difference is what remains of an evicted page. The nodes' page alone would not do, because WAL lacks command IDs,
// hint bits and the exact values of sequences.
type difference struct {
	block pg.BlockNumber // in its file
	hash  uint64         // of the evicted page
	xor   []byte         // of that page and the nodes', compressed; empty if they are equal
}

// lostHash is the hash in the difference of a page that is lost: see markLost.
const lostHash = math.MaxUint64

// xorBuffer has room for the XOR of any page, with its columns, and for its encoding.
type xorBuffer struct{ plain, encoded [4 * pg.BlockSize]byte }

var xorBuffers = sync.Pool{New: func() any { return new(xorBuffer) }}

// differenceOf compares a page with the nodes'. ok is false if they differ too much.
func differenceOf(block pg.BlockNumber, page, remote []byte) (diff difference, ok bool) {
	diff = difference{block: block, hash: xxhash.Sum64(page)}
	if bytes.Equal(page, remote) {
		return diff, true
	}
	tuples := tupleOffsets(remote)
	buffer := xorBuffers.Get().(*xorBuffer)
	defer xorBuffers.Put(buffer)
	xor := buffer.plain[:xorSize(tuples)]
	subtle.XORBytes(xor, remote, page)
	gatherColumns(xor, tuples)
	compressed, err := minlz.Encode(buffer.encoded[:], xor, minlz.LevelBalanced) // the fastest level misses the period of the tuples
	if err != nil || len(compressed) > maxDifference {
		return diff, false
	}
	diff.xor = bytes.Clone(compressed)
	return diff, true
}

// apply turns the nodes' page into the evicted one, and reports whether the result is right.
func (d difference) apply(page []byte) bool {
	if len(d.xor) > 0 {
		buffer := xorBuffers.Get().(*xorBuffer)
		defer xorBuffers.Put(buffer)
		xor, err := minlz.Decode(buffer.plain[:], d.xor)
		if err != nil {
			return false
		}
		var tuples []int
		if len(xor) > pg.BlockSize {
			tuples = tupleOffsets(page)
		}
		if len(xor) != xorSize(tuples) {
			return false
		}
		scatterColumns(xor, tuples)
		subtle.XORBytes(page, page, xor)
	}
	return xxhash.Sum64(page) == d.hash
}
