package rowlife

import (
	"bytes"
	"math/big"
)

// difference is an exact sum of differences between decimal numbers.
type difference struct {
	sum     big.Rat
	scale   int
	unknown bool // a value was NULL, or not a finite number
}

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

func (d *difference) add(before, after []byte) {
	d.sum.Sub(d.sum.Add(&d.sum, d.parse(before)), d.parse(after))
}

// addTo reports whether it could add the sum to a value.
func (d *difference) addTo(value *[]byte) bool {
	if n := d.parse(*value); !d.unknown {
		*value = []byte(n.Add(n, &d.sum).FloatString(d.scale))
	}
	return !d.unknown
}
