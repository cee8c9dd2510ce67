package format

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/minio/minlz"

	"everpage/wal/pg"
)

// An image's content has one of two forms. Numbers are little-endian.
//
// A plain image omits the hole between pd_lower and pd_upper if that is all zeros. It consists of the hole's offset and
// length (two uint16) and the remaining bytes.
//
// A compressed image consists of compressedMark (uint16), the page's CRC-32C, and the page as a MinLZ block. The CRC
// detects faults in the compressor.
const (
	plainHead      = 4
	compressedMark = 0xFFFF // not a valid hole offset
	compressedHead = 6
	minCompressed  = 256 // pages with fewer bytes outside the hole stay plain
)

// AppendImage appends the encoding of a page to dst, which must not overlap it. If compress is set, it uses the
// compressed form where that saves at least an eighth.
func AppendImage(dst []byte, page pg.Page, compress bool) []byte {
	le := binary.LittleEndian
	off, n := hole(page)
	if rest := pg.BlockSize - n; compress && rest >= minCompressed {
		dst = slices.Grow(dst, compressedHead+minlz.MaxEncodedLen(pg.BlockSize))
		out := le.AppendUint32(le.AppendUint16(dst, compressedMark), pg.CRC32C(0, page))
		if out, err := minlz.AppendEncoded(out, page, minlz.LevelFastest); err == nil && len(out)-len(dst) <= rest-rest/8 {
			return out
		}
	}
	dst = le.AppendUint16(le.AppendUint16(dst, uint16(off)), uint16(n))
	return append(append(dst, page[:off]...), page[off+n:]...)
}

var zeros [pg.BlockSize]byte

// hole returns the run of zeros that a plain image omits.
func hole(page pg.Page) (off, n int) {
	lo, up := int(page.Lower()), int(page.Upper())
	if up == 0 && lo == 0 && page.IsZero() {
		return 0, pg.BlockSize
	}
	if lo < pg.PageHeaderSize || lo >= up || up > pg.BlockSize || !bytes.Equal(page[lo:up], zeros[:up-lo]) {
		return 0, 0
	}
	return lo, up - lo
}

// IsCompressed reports whether an encoded image is compressed.
func IsCompressed(b []byte) bool {
	return len(b) >= plainHead && binary.LittleEndian.Uint16(b) == compressedMark
}

// GetImage decodes an image into dst, which must have pg.BlockSize bytes. It fails with ErrShape or ErrChecksum.
func GetImage(dst pg.Page, b []byte) error {
	if len(b) < plainHead {
		return ErrShape
	}
	if IsCompressed(b) {
		return decompress(dst[:pg.BlockSize:pg.BlockSize], b)
	}
	off, n := int(binary.LittleEndian.Uint16(b)), int(binary.LittleEndian.Uint16(b[2:]))
	if off+n > pg.BlockSize || len(b) != plainHead+pg.BlockSize-n {
		return ErrShape
	}
	b = b[plainHead:]
	copy(dst[:off], b)
	clear(dst[off : off+n])
	copy(dst[off+n:], b[off:])
	return nil
}

func decompress(dst, b []byte) error {
	block := b[min(compressedHead, len(b)):]
	if ok, n, err := minlz.IsMinLZ(block); err != nil || !ok || n != len(dst) {
		return ErrShape
	}
	if _, err := minlz.Decode(dst, block); err != nil {
		return ErrShape
	}
	if pg.CRC32C(0, dst) != binary.LittleEndian.Uint32(b[2:]) {
		return ErrChecksum
	}
	return nil
}
