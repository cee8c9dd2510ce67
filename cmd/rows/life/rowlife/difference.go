package rowlife

import (
	"bytes"
	"math/big"
)

// This file has the arithmetic for counters. Writes from 100 to 90 and from 91 to 90.5 took away 10.5 in all, so a counter
// that is 95 now is restored to 105.5. Values are decimal texts, and the result has the largest scale among them.

// difference is an exact sum of differences between decimal numbers.
type difference struct {
	sum     big.Rat
	scale   int  // the most digits after the point in any value so far
	unknown bool // a value was NULL, or not a finite number
}

// parse reads a decimal number, and raises d.scale to its scale. Anything else makes the sum unknown.
func (d *difference) parse(text []byte) *big.Rat {
	const maxLength = 1 << 18 // of a numeric
	if len(text) < maxLength && len(bytes.Trim(text, "-.0123456789")) == 0 {
		if n, ok := new(big.Rat).SetString(string(text)); ok {
			_, fraction, _ := bytes.Cut(text, []byte("."))
			d.scale = max(d.scale, len(fraction))
			return n
		}
	}
	d.unknown = true
	return new(big.Rat)
}

// add adds what one write took away.
func (d *difference) add(before, after []byte) {
	d.sum.Add(&d.sum, d.parse(before))
	d.sum.Sub(&d.sum, d.parse(after))
}

// addTo adds the sum to a value in place. It returns false and leaves the value alone if either is unknown.
func (d *difference) addTo(value *[]byte) bool {
	n := d.parse(*value)
	if d.unknown {
		return false
	}
	n.Add(n, &d.sum)
	*value = []byte(n.FloatString(d.scale))
	return true
}
