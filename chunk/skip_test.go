package chunk

import (
	"maps"
	"math/rand/v2"
	"testing"

	"everpage/wal/pg"
)

// Each lineage writes few relations, and a failover discards its last write. A read must find the one ancestor that has
// its page, in a memtable or in a table.
func TestPagesOfALongAncestry(t *testing.T) {
	const start = pg.LSN(0x100)
	rng := rand.New(rand.NewPCG(3, 4))
	h := newHandmade(t)
	history := []map[pg.PageKey]pg.LSN{{}} // the versions at start + i
	for lineage := uint32(1); lineage <= 40; lineage++ {
		for range 4 {
			lsn := start + pg.LSN(len(history))
			key := pageK
			key.Rel += rng.Uint32N(25)
			key.Block = rng.Uint32N(3)
			h.write(lineage, key, lsn)
			versions := maps.Clone(history[len(history)-1])
			versions[key] = lsn
			history = append(history, versions)
			if rng.IntN(10) == 0 {
				if err := h.s.Flush(); err != nil {
					t.Fatal(err)
				}
			}
		}
		for _, i := range []int{len(history) - 1, rng.IntN(len(history))} {
			for key, version := range history[i] {
				if err := h.reads(lineage, key, start+pg.LSN(i), version); err != nil {
					t.Fatal(err)
				}
			}
		}
		history = history[:len(history)-1]
		if err := h.s.Fork(lineage, lineage+1, start+pg.LSN(len(history)-1)); err != nil {
			t.Fatal(err)
		}
	}
}
