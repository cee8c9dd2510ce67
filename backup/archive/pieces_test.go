package archive_test

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

const manyPieces = 200

// trickle has a running archiver store the start of the first segment in manyPieces pieces.
func trickle(s *spool, opt archive.Options) {
	for i := range pg.LSN(manyPieces) {
		s.grow(s.b.Base() + 1000*(i+1))
		synctest.Sleep(opt.Every)
	}
}

// slowAt delays each call of one operation.
func slowAt(s store.Store, slow string, delay time.Duration) store.Store {
	return &storetest.Faulty{Store: s, Decide: func(op, _ string) storetest.Fault {
		if op == slow {
			return storetest.Fault{Delay: delay}
		}
		return storetest.Fault{}
	}}
}

func TestPiecesAreAsOldAsTheirWholeSegment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := someWAL(rand.New(rand.NewPCG(13, 1)), 3<<19)
		s := newSpool(b)
		opt := options(t, storetest.NewMemory(), b)
		var incomplete time.Time
		run(t, opt, s, func(*archive.Archiver) {
			trickle(s, opt)
			incomplete = time.Now()
			s.grow(b.End())
			time.Sleep(2 * opt.Every)
		})
		if count := collectPieces(t, opt, incomplete); count != 0 {
			t.Errorf("%d pieces were garbage before their segment was whole", count)
		}
		if count := collectPieces(t, opt, time.Now()); count != manyPieces {
			t.Errorf("%d pieces were garbage, want %d", count, manyPieces)
		}
		readBack(t, opt.Store, opt, b, b.Base(), b.End())
	})
}

// collectPieces deletes and counts the pieces that were obsolete before a time.
func collectPieces(t *testing.T, opt archive.Options, before time.Time) int {
	t.Helper()
	list, err := expiredBefore(t.Context(), opt.Store, opt.ID, 0, before)
	if err != nil {
		t.Fatal(err)
	}
	for _, piece := range list {
		if err := opt.Store.Delete(t.Context(), piece.Name); err != nil {
			t.Fatal(err)
		}
	}
	return len(list)
}

func TestPiecesAreReadConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := someWAL(rand.New(rand.NewPCG(14, 1)), 900_000) // the last piece is too large to be prefetched
		s := newSpool(b)
		opt := options(t, storetest.NewMemory(), b)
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
