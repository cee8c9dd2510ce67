package tabledef

import (
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5/pgtype"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file hashes and compares stored values without a server, so that callers can recognize a row in a table's next
// file. A migration may have changed a key from integer to bigint or text, so values are hashed in a canonical form in
// which 42 is the same under all of those types.

// IsInteger reports whether the column is a smallint, an integer or a bigint.
func (a *Attribute) IsInteger() bool {
	return a.Type == pgtype.Int2OID || a.Type == pgtype.Int4OID || a.Type == pgtype.Int8OID
}

func (a *Attribute) isText() bool { return a.Type == pgtype.TextOID || a.Type == pgtype.VarcharOID }

// Comparable reports whether two columns store equal values alike, apart from the width of integers.
func (a *Attribute) Comparable(b *Attribute) bool {
	return a.Type == b.Type || (a.IsInteger() && b.IsInteger()) || (a.isText() && b.isText())
}

// Bitwise reports whether values of the column that compare equal are known to have equal contents. A collation that a
// user created may be nondeterministic, so it does not qualify.
func (a *Attribute) Bitwise() bool {
	types := []pg.Oid{pgtype.ByteaOID, pgtype.DateOID, pgtype.TimestampOID, pgtype.TimestamptzOID}
	return (a.Printable() || slices.Contains(types, a.Type)) && a.Collation < pg.FirstNormalOid
}

// Printable reports whether Canonical returns the text of every value.
func (a *Attribute) Printable() bool { return a.IsInteger() || a.isText() || a.Type == pgtype.UUIDOID }

// Integer decodes the content of an integer of any width.
func Integer(content []byte) int64 {
	n := int64(int8(content[len(content)-1]))
	for _, b := range slices.Backward(content[:len(content)-1]) {
		n = n<<8 | int64(b)
	}
	return n
}

// Canonical turns the content of an integer, a UUID or a numeric of scale 0 into its text, so that a value is recognized
// after a cast between those types and text. Other contents stay as they are.
func (a *Attribute) Canonical(content []byte) []byte {
	switch {
	case a.IsInteger():
		return strconv.AppendInt(nil, Integer(content), 10)
	case a.Type == pgtype.UUIDOID:
		return fmt.Appendf(nil, "%x-%x-%x-%x-%x", content[:4], content[4:6], content[6:8], content[8:10], content[10:])
	case a.Type == pgtype.NumericOID && len(content) >= 2:
		return canonicalNumeric(content)
	}
	return content
}

// canonicalNumeric returns the text of a whole number in numeric's short format, and any other content unchanged. The
// header has a sign, a scale and a weight, and the number has weight+1 digits in base 10000, of which trailing zeros
// are not stored. For example, weight 1 with the single digit 12 is 120000.
func canonicalNumeric(content []byte) (text []byte) {
	const short, negative, weight = 0x8000, 0x2000, 0x3f
	header := binary.LittleEndian.Uint16(content)
	if header&^(negative|weight) != short {
		return content
	}
	digits := make([]byte, 2*(header&weight+1)) // in base 10000
	copy(digits, content[2:])
	format := "%d"
	if header&negative != 0 {
		format = "-%d"
	}
	for digit := range slices.Chunk(digits, 2) {
		text = fmt.Appendf(text, format, binary.LittleEndian.Uint16(digit))
		format = "%04d"
	}
	return text
}

var hashSeed = maphash.MakeSeed()

// Hash returns a hash of the canonical form of a stored value, or 0 for NULL. If fetch is nil, it hashes only the size of
// a value that is in the TOAST table. Hashes differ between processes.
func (a *Attribute) Hash(stored []byte, fetch func(heap.ToastPointer) ([]byte, error)) (uint64, error) {
	if stored == nil {
		return 0, nil
	}
	if fetch == nil && a.External(stored) {
		return maphash.Bytes(hashSeed, RawSize(stored)), nil
	}
	content, err := a.Content(stored, fetch)
	if err != nil {
		return 0, err
	}
	return maphash.Bytes(hashSeed, a.Canonical(content)), nil
}

// Combine returns a hash of two hashes, which depends on their order.
func Combine(a, b uint64) uint64 { return maphash.Comparable(hashSeed, [2]uint64{a, b}) }

// RawSize returns va_rawsize of a TOAST pointer.
func RawSize(pointer []byte) []byte { return pointer[2:6] }

// KeyHash combines the hashes of the columns with some numbers, of which there is at least one. It fetches no value.
func (l Layout) KeyHash(t heap.Tuple, numbers []int16) (sum uint64, _ error) {
	values, err := l.Values(t, int(slices.Max(numbers)))
	if err != nil {
		return 0, err
	}
	for _, n := range numbers {
		hash, err := l.Attributes[n-1].Hash(values[n-1], nil)
		if err != nil {
			return 0, err
		}
		sum = Combine(sum, hash)
	}
	return sum, nil
}
