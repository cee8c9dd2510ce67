package format

import (
	"encoding/binary"
	"errors"
	"math/bits"

	"everpage/wal/pg"
)

// A sealed value consists of kind, resource manager, info byte, content and a CRC-32C of these. The CRC is seeded with
// a hash of the key, so a valid value under the wrong key or LSN is detected as corrupt.
const (
	ValueHead = 3
	ValueTail = 4
	ValueOver = ValueHead + ValueTail
)

// ErrChecksum means that stored data does not match its checksum.
var ErrChecksum = errors.New("checksum mismatch")

// ErrShape means that stored data has an invalid structure.
var ErrShape = errors.New("malformed content")

// Seal computes the checksum of v for a key, and stores it in the last ValueTail bytes of v.
func Seal(key, v []byte) {
	n := len(v) - 4
	binary.LittleEndian.PutUint32(v[n:], pg.CRC32C(keySum(key), v[:n]))
}

// SealCopy copies a value without its checksum to dst, which is ValueTail bytes longer, and seals it there.
func SealCopy(p *Prefix, lsn pg.LSN, dst, v []byte) {
	le := binary.LittleEndian
	h := mix(mix(mix(mix(keySeed, le.Uint64(p[0:])), le.Uint64(p[8:])), le.Uint64(p[16:])), bits.ReverseBytes64(^uint64(lsn))) // keySum, unrolled
	le.PutUint32(dst[copy(dst, v):], pg.CRC32C(uint32(h^h>>32), v))
}

const keySeed = 0x9E3779B97F4A7C15

func mix(h, word uint64) uint64 {
	hi, lo := bits.Mul64(h^word, 0xD6E8FEB86659FD93)
	return hi ^ lo ^ h<<29 ^ h>>35
}

// keySum returns the seed of a value's CRC. For so few bytes, this hash is cheaper than a CRC.
func keySum(key []byte) uint32 {
	h := uint64(keySeed)
	for len(key) >= 8 {
		h = mix(h, binary.LittleEndian.Uint64(key))
		key = key[8:]
	}
	for _, b := range key {
		h = (h ^ uint64(b)) * 0xA0761D6478BD642F
		h ^= h >> 32
	}
	return uint32(h ^ h>>32)
}

// Sealed reports whether v has a valid checksum for key.
func Sealed(key, v []byte) bool {
	n := len(v) - 4
	return n >= ValueHead && binary.LittleEndian.Uint32(v[n:]) == pg.CRC32C(keySum(key), v[:n])
}

// Body returns the content of a sealed value, without copying or verifying it.
func Body(v []byte) []byte { return v[ValueHead : len(v)-4] }
