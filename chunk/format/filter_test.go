package format

import (
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"everpage/wal/pg"
)

// A filter of every tenth page of a relation accepts those, and few of the others, however small the relation is.
func TestFilterRejectsNeighbours(t *testing.T) {
	key := func(block int) []byte {
		p := PagePrefix(1, 7, pg.PageKey{Spc: 1663, DB: 5, Rel: 16384, Block: uint32(block)})
		return p[:]
	}
	for _, blocks := range []int{2000, 20_000, pg.SegmentBlocks} {
		w := Filter.NewWriter(pebble.TableFilter)
		for b := 0; b < blocks; b += 10 {
			w.AddKey(key(b))
		}
		filter, wrong := w.Finish(nil), 0
		for b := range blocks {
			switch may := Filters()[Filter.Name()].MayContain(pebble.TableFilter, filter, key(b)); {
			case b%10 == 0 && !may:
				t.Fatalf("the filter rejects block %d of %d, which it holds", b, blocks)
			case b%10 != 0 && may:
				wrong++
			}
		}
		if wrong > blocks/50 {
			t.Errorf("the filter accepts %d absent pages of %d", wrong, blocks)
		}
	}
}
