package format

import (
	"encoding/binary"
	"fmt"

	"everpage/wal/pg"
)

// A key-value pair holds one version of an object, or a pack of several. Packing pays because most of the cost of
// writing and compacting a pair is independent of its length.
//
//	single key:   prefix, ^LSN
//	single value: sealed value
//	pack key:     prefix, ^LSN of the newest version, count, CRC-32C of the LSNs
//	pack value:   packMark, sealed values (newest first), directory, count, CRC-32C of key, directory and count
//
// For each version, the directory has the low three bytes of its LSN and the end offset of its value.
//
// Packs may overlap arbitrarily, because replayed WAL is packed differently and layers may overlap memtables. Two
// invariants let a read find the newest version at or below an LSN L efficiently:
//
//   - All versions of a pack lie in one bucket, an aligned interval of PackBucket bytes of WAL. A read can therefore
//     seek to the end of L's bucket: all earlier pairs have only newer versions.
//   - A pair's key has its newest LSN. A read can therefore stop at the first key older than its best candidate.
//
// The count and checksum in the key prevent a pack from overwriting a different one with the same newest LSN. Identical
// packs share a key.
const (
	PackBucket  = 1 << 24 // part of the store's format, unlike PackBytes
	PackBytes   = 4 << 10 // limit for a pack's sealed values; a value of more than half is not packed
	packMark    = 0xFF    // not a valid version kind
	packOver    = 1 + 2 + 4
	packEntry   = 3 + 2
	packKeyTail = 2 + 4
	packKeyLen  = KeyLen + packKeyTail
	MaxPack     = PackBytes + packOver + (PackBytes/ValueOver+1)*packEntry // maximum length of a pack's value
)

// BucketEnd returns the last LSN of the bucket that contains lsn.
func BucketEnd(lsn pg.LSN) pg.LSN { return lsn | (PackBucket - 1) }

// PairWriter packs versions into pairs. Objects must be added in key order, and the versions of each in strictly
// descending LSN order. It is not safe for concurrent use.
type PairWriter struct {
	Set    func(key, value []byte) error // receives each pair; must not retain its arguments
	prefix Prefix
	lsns   []pg.LSN
	ends   []uint16
	buf    []byte // packMark and the pending values
	low    []byte // scratch: the lower three bytes of each LSN
	key    [packKeyLen]byte
}

// Add adds one sealed version. Finish must be called after the last one.
func (w *PairWriter) Add(p *Prefix, lsn pg.LSN, sealed []byte) error {
	n := len(w.lsns)
	if n > 0 && (!w.prefix.Equal(p) || len(w.buf)-1+len(sealed) > PackBytes || BucketEnd(lsn) != BucketEnd(w.lsns[0])) {
		if err := w.Finish(); err != nil {
			return err
		}
		n = 0
	}
	if n > 0 && lsn >= w.lsns[n-1] {
		return fmt.Errorf("%s: version %s is out of order after version %s", p, lsn, w.lsns[n-1])
	}
	if len(sealed) > PackBytes/2 {
		if err := w.Finish(); err != nil {
			return err
		}
		return w.Set(p.AppendKey(w.key[:0], lsn), sealed)
	}
	if n == 0 {
		w.prefix = *p
		w.buf = append(w.buf[:0], packMark)
	}
	w.buf = append(w.buf, sealed...)
	w.lsns = append(w.lsns, lsn)
	w.ends = append(w.ends, uint16(len(w.buf)-1))
	return nil
}

// Finish writes the pending versions.
func (w *PairWriter) Finish() error {
	n := len(w.lsns)
	if n == 0 {
		return nil
	}
	key := w.prefix.AppendKey(w.key[:0], w.lsns[0])
	if n == 1 {
		w.lsns, w.ends = w.lsns[:0], w.ends[:0]
		return w.Set(key, w.buf[1:])
	}
	start := len(w.buf)
	buf, low, ends := w.buf, w.low[:0], w.ends[:n]
	for i, lsn := range w.lsns {
		buf = append(buf, byte(lsn>>16), byte(lsn>>8), byte(lsn), byte(ends[i]>>8), byte(ends[i]))
		low = append(low, byte(lsn>>16), byte(lsn>>8), byte(lsn))
	}
	w.buf, w.low = binary.BigEndian.AppendUint16(buf, uint16(n)), low
	key = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint16(key, uint16(n)), pg.CRC32C(0, w.low))
	w.buf = binary.BigEndian.AppendUint32(w.buf, packSum(key, w.buf[start:]))
	w.lsns, w.ends = w.lsns[:0], w.ends[:0]
	return w.Set(key, w.buf)
}

func packSum(key, directory []byte) uint32 {
	return pg.CRC32C(pg.CRC32C(0, key), directory)
}

// Pack gives access to the versions 0 to N-1 of a pair, newest first. It aliases the pair's value.
type Pack struct {
	hi     pg.LSN // of version 0
	N      int
	dir    []byte // nil for a single version
	values []byte
}

// OpenPair opens a pair; hi is the LSN that SplitKey returned. It verifies the directory but not the values, and fails
// with ErrShape or ErrChecksum.
func OpenPair(key []byte, hi pg.LSN, value []byte) (Pack, error) {
	if len(key) == KeyLen {
		return Pack{hi: hi, N: 1, values: value}, nil
	}
	if len(value) < packOver || value[0] != packMark {
		return Pack{}, ErrShape
	}
	tail := len(value) - 6
	n := int(binary.BigEndian.Uint16(value[tail:]))
	start := tail - n*packEntry
	if start < 1 || n < 2 {
		return Pack{}, ErrShape
	}
	if binary.BigEndian.Uint32(value[tail+2:]) != packSum(key, value[start:tail+2]) {
		return Pack{}, ErrChecksum
	}
	k := Pack{hi: hi, N: n, dir: value[start:tail], values: value[1:start]}
	if k.LSN(0) != hi || k.end(n-1) != len(k.values) {
		return Pack{}, ErrShape
	}
	return k, nil
}

// LSN returns the LSN of version i.
func (k *Pack) LSN(i int) pg.LSN {
	if k.dir == nil {
		return k.hi
	}
	d := k.dir[i*packEntry:]
	return k.hi&^(PackBucket-1) | pg.LSN(d[0])<<16 | pg.LSN(d[1])<<8 | pg.LSN(d[2])
}

func (k *Pack) end(i int) int {
	return int(binary.BigEndian.Uint16(k.dir[i*packEntry+3:]))
}

// Value returns the unverified sealed value of version i, or nil if its directory entry is invalid.
func (k *Pack) Value(i int) []byte {
	if k.dir == nil {
		return k.values
	}
	start, end := 0, k.end(i)
	if i > 0 {
		start = k.end(i - 1)
	}
	if start > end || end > len(k.values) {
		return nil
	}
	return k.values[start:end:end]
}

// Seek returns the index of the first version at or below lsn, or N if there is none.
func (k *Pack) Seek(lsn pg.LSN) int {
	lo, hi := 0, k.N
	for lo < hi {
		if mid := int(uint(lo+hi) >> 1); k.LSN(mid) > lsn {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	return lo
}

// VersionsOf verifies each version of a pair and passes it to fn, newest first. It returns ErrShape, ErrChecksum or
// fn's error. Pairs of one object may overlap, so across pairs versions can be out of order or repeated.
func VersionsOf(key, value []byte, fn func(p *Prefix, lsn pg.LSN, sealed []byte) error) error {
	p, hi, ok := SplitKey(key)
	if !ok {
		return ErrShape
	}
	k, err := OpenPair(key, hi, value)
	if err != nil {
		return err
	}
	var buf [KeyLen]byte
	for i := range k.N {
		lsn, v := k.LSN(i), k.Value(i)
		if i > 0 && lsn >= k.LSN(i-1) {
			return ErrShape
		}
		if !Sealed(p.AppendKey(buf[:0], lsn), v) {
			return ErrChecksum
		}
		if err := fn(&p, lsn, v); err != nil {
			return err
		}
	}
	return nil
}
