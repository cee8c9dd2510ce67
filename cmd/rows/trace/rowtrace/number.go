package rowtrace

import (
	"encoding/binary"
	"math/big"
	"slices"

	"github.com/jackc/pgx/v5/pgtype"

	"everpage/cmd/rows/read/tabledef"
	"everpage/wal/pg"
)

// This file decodes stored integers and numerics, so that counters can be recognized without a server.

// number returns a stored value as a number, or nil if it is NULL or of another type. A user-defined type may be a domain
// over a number, and is read as one if it can be.
func number(a *tabledef.Attribute, stored []byte) *big.Rat {
	if stored == nil {
		return nil
	}
	userDefined := a.Type >= pg.FirstNormalOid
	if a.IsInteger() || (userDefined && slices.Contains([]int{2, 4, 8}, a.Length)) {
		return big.NewRat(tabledef.Integer(stored), 1)
	}
	const maxSize = 64 // no counter has more digits than fit in it
	if (a.Type != pgtype.NumericOID && !userDefined) || a.External(stored) || len(stored) > maxSize {
		return nil
	}
	content, err := a.Content(stored, nil)
	if err != nil {
		return nil
	}
	return shortNumeric(content)
}

// shortNumeric decodes the format of all finite numerics with up to 63 decimals and 256 digits before them, and returns nil
// for any other. A header of 16 bits is followed by digits in base 10000. Its weight is the exponent of the first digit.
func shortNumeric(content []byte) *big.Rat {
	const (
		formatMask     = 0xc000
		shortFormat    = 0x8000
		negative       = 0x2000
		negativeWeight = 0x0040
		weightMask     = 0x003f
	)
	if len(content) == 0 || len(content)%2 != 0 {
		return nil
	}
	header := binary.LittleEndian.Uint16(content)
	if header&formatMask != shortFormat {
		return nil
	}
	base := big.NewRat(10000, 1)
	n := new(big.Rat)
	// The weight is a signed number of 7 bits. The loop reads the digits as an integer, and leaves in exponent the power
	// of 10000 of the last one. For 12.5, the digits are 12 and 5000, and the weight is 0: 125000 times 10000 to the -1.
	exponent := int(header&weightMask) - int(header&negativeWeight) + 1
	for digit := range slices.Chunk(content[2:], 2) {
		n.Mul(n, base)
		n.Add(n, big.NewRat(int64(binary.LittleEndian.Uint16(digit)), 1))
		exponent--
	}
	for range exponent {
		n.Mul(n, base)
	}
	for range -exponent {
		n.Quo(n, base)
	}
	if header&negative != 0 {
		n.Neg(n)
	}
	return n
}
