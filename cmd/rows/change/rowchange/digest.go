package rowchange

import (
	"cmp"
	"hash/maphash"

	"everpage/cmd/rows/read/tabledef"
	"everpage/wal/heap"
)

// This file hashes stored tuples, so that a ledger, which counts one transaction's changes (ledger.go), can recognize
// an unchanged row without keeping or printing it. Values in the TOAST table are not fetched.

// digest is a hash of a tuple's stored values. Tuples whose digests differ only in pointers may have the same values.
type digest struct {
	values   uint64 // a hash of the values; one in the TOAST table contributes only its size
	pointers uint64 // the sum of the hashes of the pointers into the TOAST table
}

func (d digest) compare(o digest) int {
	return cmp.Or(cmp.Compare(d.values, o.values), cmp.Compare(d.pointers, o.pointers))
}

var digestSeed = maphash.MakeSeed()

// layout says how a table's tuples are stored, and which columns are its key.
type layout struct{ *tabledef.Table }

// noKey is the keyDigest of a tuple that cannot be paired by key.
const noKey = 0

// keyDigest is a hash of the stored values of a tuple's key, or noKey.
func (l layout) keyDigest(t heap.Tuple) uint64 {
	if len(l.Key) == 0 {
		return noKey
	}
	values, err := l.Values(t, len(l.Attributes))
	var h maphash.Hash
	h.SetSeed(digestSeed)
	for _, number := range l.Key {
		if err != nil || number < 1 || int(number) > len(values) || values[number-1] == nil {
			return noKey
		}
		h.Write(values[number-1]) // a value has a fixed length, or begins with its length
	}
	return h.Sum64()
}

// digest is the same for tuples that differ only in dropped columns, in whether they store a later column's default, or in
// compression.
//
// A tuple that cannot be split into columns is hashed as a whole.
func (l layout) digest(t heap.Tuple) digest {
	const rawSizeEnd = 6 // of va_rawsize in a TOAST pointer
	values, err := l.Values(t, len(l.Attributes))
	if err != nil {
		return digest{values: maphash.Bytes(digestSeed, t[heap.HeaderSize:])}
	}
	var h maphash.Hash
	var pointers uint64
	h.SetSeed(digestSeed)
	for i, v := range values {
		if a := &l.Attributes[i]; v == nil || a.Hidden {
			continue
		} else if a.External(v) {
			pointers, v = pointers+maphash.Bytes(digestSeed, v), v[:rawSizeEnd]
		} else if content, err := a.Content(v, nil); err == nil {
			v = content
		}
		maphash.WriteComparable(&h, [2]int{i, len(v)})
		h.Write(v)
	}
	return digest{h.Sum64(), pointers}
}
