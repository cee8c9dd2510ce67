package archive_test

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/wal/pg"
)

const manyPieces = 200

// trickle has a running archiver store the start of the first segment in manyPieces pieces.
func trickle(s *spool, opt archive.Options) {
	for i := range pg.LSN(manyPieces) {
		s.grow(s.b.Base() + 1000*(i+1))
		time.Sleep(opt.Every)
		synctest.Wait()
	}
}

// slowAt delays each call of one operation.
func slowAt(s store.Store, slow string, delay time.Duration) store.Store {
	return &store.Faulty{Store: s, Decide: func(op, _ string) store.Fault {
		if op == slow {
			return store.Fault{Delay: delay}
		}
		return store.Fault{}
	}}
}

func TestArchivingGoesOnWhilePiecesAreDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := someWAL(rand.New(rand.NewPCG(13, 1)), 3<<19)
		s := newSpool(b)
		opt := options(t, slowAt(store.NewMemory(), "delete", time.Minute), b)
		run(t, opt, s, func(a *archive.Archiver) {
			trickle(s, opt)
			s.grow(b.End())
			time.Sleep(2 * opt.Every)
			if end := a.Status().End; end != b.End() {
				t.Errorf("archived up to %s, want %s", end, b.End())
			}
			time.Sleep((manyPieces + 1) * time.Minute)
		})
		inv, err := archive.List(t.Context(), opt.Store, opt.ID)
		if err != nil {
			t.Fatal(err)
		}
		if left := inv.Obsolete(); len(left) > 0 {
			t.Errorf("%d pieces are left", len(left))
		}
		readBack(t, opt.Store, opt, b, b.Base(), b.End())
	})
}

func TestPiecesAreReadConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := someWAL(rand.New(rand.NewPCG(14, 1)), 900_000) // the last piece is too large to be prefetched
		s := newSpool(b)
		opt := options(t, store.NewMemory(), b)
		run(t, opt, s, func(*archive.Archiver) {
			trickle(s, opt)
			s.grow(b.End())
			time.Sleep(2 * opt.Every)
		})
		began := time.Now() // of the fake clock
		readBack(t, slowAt(opt.Store, "get", time.Second), opt, b, b.Base(), b.End())
		if trips := int(time.Since(began) / time.Second); trips > manyPieces/10 {
			t.Errorf("%d pieces took %d round trips", manyPieces, trips)
		}
	})
}
