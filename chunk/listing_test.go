package chunk

import (
	"maps"
	"math/rand/v2"
	"testing"

	"everpage/wal/pg"
)

// After many failovers, a listing has what each ancestor wrote up to its fork, and nothing that it wrote later.
func TestRelationsOfALongAncestry(t *testing.T) {
	const (
		start     = pg.LSN(0x100)
		writes    = 40 // by each lineage
		discarded = 10 // of those, by the next failover
	)
	rng := rand.New(rand.NewPCG(1, 2))
	s := newHandmade(t).s
	history := []map[pg.RelFork]uint32{{}} // the sizes at start + i
	for lineage := uint32(1); lineage <= 7; lineage++ {
		w, err := s.Writer(lineage)
		noError(t, err)
		for range writes {
			lsn := start + pg.LSN(len(history))
			sizes := maps.Clone(history[len(history)-1])
			key := pageK
			key.Rel += rng.Uint32N(60)
			key.Block = sizes[key.RelFork]
			if rng.IntN(4) == 0 {
				noError(t, w.Drop(key.RelFork, lsn))
				delete(sizes, key.RelFork)
			} else {
				noError(t, w.Image(key, lsn, Origin{}, image(lsn)))
				sizes[key.RelFork]++
			}
			history = append(history, sizes)
			noError(t, w.Commit(Progress{Start: start, Consistent: start, Readable: lsn, Resume: lsn}))
			if rng.IntN(writes) == 0 {
				noError(t, s.Flush())
			}
		}
		w.Close()
		for i, want := range history {
			got := map[pg.RelFork]uint32{}
			noError(t, s.Relations(t.Context(), lineage, start+pg.LSN(i), pg.RelFork{}, func(fork pg.RelFork, blocks uint32) error {
				got[fork] = blocks
				return nil
			}))
			if !maps.Equal(got, want) {
				t.Fatalf("lineage %d after %d writes: got %v, want %v", lineage, i, got, want)
			}
		}
		history = history[:len(history)-discarded]
		noError(t, s.Fork(lineage, lineage+1, start+pg.LSN(len(history)-1)))
	}
}
