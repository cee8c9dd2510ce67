package format

import (
	"encoding/binary"
	"errors"
	"math/bits"

	"everpage/wal/pg"
)

// A value is kind · rmgr · info · content · CRC-32C of all before, started from a hash of the key. The checksum binds the bytes to their key and LSN, so that a version
// that turns up under another key is as corrupt as one with a flipped bit.
const (
	ValueHead = 3
	ValueTail = 4
	ValueOver = ValueHead + ValueTail
)

var ErrChecksum = errors.New("checksum mismatch")
var ErrShape = errors.New("malformed content")

// Seal writes the checksum of v, whose last four bytes are free, under the key.
func Seal(key, v []byte) {
	n := len(v) - 4
	binary.LittleEndian.PutUint32(v[n:], pg.CRC32C(keySum(key), v[:n]))
}

// SealCopy copies a value without its checksum to dst, which is ValueTail bytes longer, and seals it there.
func SealCopy(p *Prefix, lsn pg.LSN, dst, v []byte) {
	le := binary.LittleEndian
	h := mix(mix(mix(mix(keySeed, le.Uint64(p[0:])), le.Uint64(p[8:])), le.Uint64(p[16:])), bits.ReverseBytes64(^uint64(lsn))) // keySum, without making the key
	le.PutUint32(dst[copy(dst, v):], pg.CRC32C(uint32(h^h>>32), v))
}

const keySeed = 0x9E3779B97F4A7C15

func mix(h, word uint64) uint64 {
	hi, lo := bits.Mul64(h^word, 0xD6E8FEB86659FD93)
	return hi ^ lo ^ h<<29 ^ h>>35
}

// keySum is what the CRC of a value starts from: a hash of its key, cheaper than a CRC of so few bytes.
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

// Sealed tells whether v is what Seal made for key.
func Sealed(key, v []byte) bool {
	n := len(v) - 4
	return n >= ValueHead && binary.LittleEndian.Uint32(v[n:]) == pg.CRC32C(keySum(key), v[:n])
}

// Body is a sealed value's content.
func Body(v []byte) []byte { return v[ValueHead : len(v)-4] }
