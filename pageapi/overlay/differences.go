package overlay

import (
	"bytes"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"

	"github.com/cespare/xxhash/v2"
	"github.com/minio/minlz"

	"everpage/pageapi/datadir"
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

// lostHash is the hash in the difference of a page that is lost: see markLost. To release 0.7 it is one that does not match.
const lostHash = math.MaxUint64

// differenceOf compares a page with the nodes', for an overlay of a format version. ok is false if they differ too much.
func differenceOf(block pg.BlockNumber, page, remote []byte, version int) (diff difference, ok bool) {
	diff = difference{block: block, hash: xxhash.Sum64(page)}
	if bytes.Equal(page, remote) {
		return diff, true
	}
	var tuples []int
	if version >= columnsFormat {
		tuples = tupleOffsets(remote)
	}
	xor := make([]byte, xorSize(tuples))
	subtle.XORBytes(xor, remote, page)
	gatherColumns(xor, tuples)
	compressed, err := minlz.Encode(nil, xor, minlz.LevelBalanced) // the fastest level misses the period of the tuples
	if err != nil || len(compressed) > maxDifference {
		return diff, false
	}
	diff.xor = bytes.Clone(compressed) // without the spare capacity
	return diff, true
}

// apply turns the nodes' page into the evicted one, and reports whether the result is right.
func (d difference) apply(page []byte) bool {
	if len(d.xor) > 0 {
		xor, err := minlz.Decode(nil, d.xor)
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

// differenceFile stores the differences of one relation file. It starts with a sparse index, in which each block has an
// entry: the hash (8 bytes), and the offset (4) and length (4) of the XOR. The XORs are appended behind the index.
//
// An entry has a meaning only while the page map says that its page is evicted. The others may be overwritten.
type differenceFile struct {
	disk      disk
	name      string
	indexSize int64
}

const entrySize = 16

func (d *Dir) differencesOf(s segment) differenceFile {
	return differenceFile{disk: d.disk, name: mapName(s) + ".diff", indexSize: d.indexSize}
}

// read returns the differences of n consecutive evicted pages.
func (d differenceFile) read(first pg.BlockNumber, n int) ([]difference, error) {
	f, err := d.disk.open(d.name, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	list, err := d.readFrom(f, first, n)
	if err != nil {
		return nil, err
	}
	for _, diff := range list {
		if diff.hash == lostHash {
			return nil, fmt.Errorf("block %d could not be fetched when the base moved: %w", diff.block, datadir.ErrPageLost)
		}
	}
	return list, nil
}

func (d differenceFile) readFrom(f file, first pg.BlockNumber, n int) ([]difference, error) {
	index := make([]byte, n*entrySize)
	if _, err := f.ReadAt(index, int64(first)*entrySize); err != nil {
		return nil, fmt.Errorf("could not read %s: %w", d.name, err)
	}
	list := make([]difference, n)
	for i := range list {
		hash, offset, length := decodeEntry(index[i*entrySize:])
		if length > maxDifference {
			return nil, fmt.Errorf("%s is corrupt", d.name)
		}
		list[i] = difference{block: first + pg.BlockNumber(i), hash: hash, xor: make([]byte, length)}
		if length == 0 {
			continue
		}
		if _, err := f.ReadAt(list[i].xor, offset); err != nil {
			return nil, fmt.Errorf("could not read %s: %w", d.name, err)
		}
	}
	return list, nil
}

func decodeEntry(entry []byte) (hash uint64, offset, length int64) {
	be := binary.BigEndian
	return be.Uint64(entry), int64(be.Uint32(entry[8:])), int64(be.Uint32(entry[12:]))
}

// add makes differences durable. Their blocks are in ascending order, and either lost, or local in the durable page map.
func (d differenceFile) add(list []difference) error {
	f, err := d.disk.open(d.name, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := d.appendTo(f, list); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}
	return syncParent(d.disk, d.name)
}

func (d differenceFile) appendTo(f file, list []difference) error {
	st, err := f.stat()
	if err != nil {
		return err
	}
	end := max(st.Size, d.indexSize)
	var xors, entries []byte
	for i, diff := range list {
		entries = binary.BigEndian.AppendUint64(entries, diff.hash)
		entries = binary.BigEndian.AppendUint32(entries, uint32(end)+uint32(len(xors)))
		entries = binary.BigEndian.AppendUint32(entries, uint32(len(diff.xor)))
		xors = append(xors, diff.xor...)
		if i+1 < len(list) && list[i+1].block == diff.block+1 {
			continue
		}
		if _, err := f.WriteAt(entries, int64(diff.block+1)*entrySize-int64(len(entries))); err != nil {
			return err
		}
		entries = entries[:0]
	}
	_, err = f.WriteAt(xors, end)
	return err
}

// compact rewrites the file if most of it is obsolete. It keeps the differences of the pages that m calls evicted.
func (d differenceFile) compact(m *pageMap) error {
	old, err := d.disk.open(d.name, os.O_RDONLY, 0)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer old.Close()
	wasteful, err := d.wasteful(old, m)
	if err != nil || !wasteful {
		return err
	}
	return replaceFileWith(d.disk, d.name, func(f file) error {
		for r := m.next(0, m.limit); r.n > 0; r = m.next(r.end(), m.limit) {
			if r.state != pageEvicted {
				continue
			}
			list, err := d.readFrom(old, r.first, int(r.n))
			if err != nil {
				return err
			}
			if err := d.appendTo(f, list); err != nil {
				return err
			}
		}
		return nil
	})
}

// wasteful reports whether the obsolete XORs outweigh the others and a part of the index.
func (d differenceFile) wasteful(f file, m *pageMap) (bool, error) {
	st, err := f.stat()
	if err != nil {
		return false, err
	}
	excess := st.Size - d.indexSize - d.indexSize/32
	if excess <= 0 {
		return false, nil
	}
	index := make([]byte, int(m.limit)*entrySize)
	if _, err := f.ReadAt(index, 0); err != nil && err != io.EOF {
		return false, err
	}
	for block, state := range m.state[:m.limit] {
		if state == pageEvicted {
			_, _, length := decodeEntry(index[block*entrySize:])
			excess -= 2 * length
		}
	}
	return excess > 0, nil
}
