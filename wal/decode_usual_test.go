package wal

import (
	"reflect"
	"slices"
	"testing"
)

// decodeUsual reads a record as decodeBody does, or leaves it to that: whatever one of its bytes is, and wherever it ends.
func TestDecodeUsual(t *testing.T) {
	page := []byte{1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0, 4, 0, 0, 0}
	for _, whole := range [][]byte{
		{idMainShort, 2, 'm', 'n'},
		slices.Concat([]byte{0, 0, 0, 0}, page, []byte{idMainShort, 2, 'm', 'n'}),
		slices.Concat([]byte{0, hasData, 1, 0}, page, []byte{idMainShort, 2, 'd', 'm', 'n'}),
	} {
		for end := range len(whole) + 1 {
			for change := range end << 8 {
				b := slices.Clone(whole[:end])
				b[change>>8] = byte(change)
				got := Record{Origin: 1, TopLevelXID: 1, Blocks: []Block{{ID: 1, HasImage: true, WillInit: true, Data: page}}} // what the record before has left
				want := Record{Blocks: []Block{}}
				if !decodeUsual(&got, b) {
					if slices.Equal(b, whole) {
						t.Fatalf("%x is not taken for usual", b)
					}
				} else if err := decodeBody(&want, imageBitsOf(15), b); err != nil || !reflect.DeepEqual(got, want) {
					t.Fatalf("%x is read as %+v, want %+v; error: %v", b, got, want, err)
				}
			}
		}
	}
}
