package chunk

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// upTo is a source that has nothing beyond an LSN, as a backup that is behind.
type upTo struct {
	*Store
	lsn pg.LSN
}

func (u upTo) Versions(ctx context.Context, branch uint32, key pg.PageKey, at pg.LSN) ([]PageVersion, error) {
	if at > u.lsn {
		return nil, ErrNotYet
	}
	return u.Store.Versions(ctx, branch, key, at)
}

// A page whose stored versions are corrupt is answered with those of the source; without one it stays an error, and it is never another page.
func TestReadRepair(t *testing.T) {
	rng := rand.New(rand.NewPCG(randtest.Seed(t), 23))
	x := newWorld(t, rng)
	x.opt.testBlockSize = 1 << 10
	x.reopen()
	x.advance(150)
	x.flush()
	flipped := flippedCopies(x)
	lsns := []pg.LSN{x.high, x.randomLSN()}
	mended, corrupt := uint64(0), 0
	for round := range 4 {
		s, err := flipped(3)
		if err != nil {
			continue
		}
		compare := func(all bool) {
			refused, repaired := 0, s.Stats().Repaired
			for _, lsn := range lsns {
				for k := range x.m.pages {
					if refused >= 3 || s.Stats().Repaired >= repaired+30 {
						return // Pebble takes long to describe a corrupt block, each time that it is read
					}
					want := x.m.pageAt(k, lsn)
					err := samePage(s, k, lsn, want)
					var c *CorruptError
					switch {
					case err == nil:
					case !errors.As(err, &c), all && strings.HasPrefix(c.Key, k.RelFork.String()+" block"):
						t.Errorf("round %d: %v", round, err)
					default:
						corrupt++
						refused++
					}
				}
			}
		}
		compare(false)
		if n := s.Stats().Repaired; n != 0 {
			t.Errorf("%d pages were mended without a source", n)
		}
		s.SetSource(upTo{x.s, lsns[1]})
		compare(false)
		s.SetSource(x.s)
		compare(true)
		mended += s.Stats().Repaired
		s.Close() // may fail, the store is broken
	}
	t.Logf("%d pages mended, %d refused", mended, corrupt)
	if mended == 0 || corrupt == 0 {
		t.Error("nothing was mended, or nothing was corrupt without a source")
	}
	x.close()
}
