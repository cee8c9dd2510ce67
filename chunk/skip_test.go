package chunk

import (
	"bytes"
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
			key.Rel += rng.Uint32N(5)
			key.Block = rng.Uint32N(40)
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
		h.scans(lineage, start+pg.LSN(len(history)-1), history[len(history)-1])
		history = history[:len(history)-1]
		if err := h.s.Fork(lineage, lineage+1, start+pg.LSN(len(history)-1)); err != nil {
			t.Fatal(err)
		}
	}
}

// scans reads the relation of pageK in one pass, and compares it with the versions of its pages.
func (h *handmade) scans(lineage uint32, at pg.LSN, versions map[pg.PageKey]pg.LSN) {
	var want []byte
	for key, version := range versions {
		if key.RelFork == pageK.RelFork {
			end := int(key.Block+1) * pg.BlockSize
			want = append(want, make([]byte, max(0, end-len(want)))...)
			copy(want[end-pg.BlockSize:], image(version))
		}
	}
	got := make([]byte, len(want))
	if err := h.s.Pages(h.t.Context(), lineage, pageK.RelFork, 0, at, got); len(want) > 0 && (err != nil || !bytes.Equal(got, want)) {
		h.t.Fatalf("the scan of lineage %d at %s is wrong; error %v", lineage, at, err)
	}
}
