package archive_test

import (
	"bytes"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup/archive"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

func TestDownloadKeepsItsJobsBusyUpToItsLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const segments, jobs = 16, 8
		b := someWAL(rand.New(rand.NewPCG(15, 1)), (segments+2)<<20)
		s := newSpool(b)
		opt := options(t, storetest.NewMemory(), b)
		run(t, opt, s, func(*archive.Archiver) {
			s.grow(b.End())
			time.Sleep(2 * opt.Every)
		})
		inv, err := archive.List(t.Context(), opt.Store, opt.ID)
		if err != nil {
			t.Fatal(err)
		}
		var requests atomic.Int32
		far := &storetest.Faulty{Store: opt.Store, Decide: func(_, _ string) storetest.Fault {
			requests.Add(1)
			return storetest.Fault{Delay: time.Second}
		}}
		d := archive.Download{Store: far, Inventory: inv, Dir: opt.Dir, Jobs: jobs}
		began := time.Now() // of the fake clock
		var got []byte
		_, err = d.Copy(t.Context(), opt.History, b.Base(), b.Base()+segments<<20, func(_ pg.LSN, p []byte) error {
			got = append(got, p...)
			return nil
		})
		if err != nil || !bytes.Equal(got, b.Bytes()[:segments<<20]) {
			t.Fatalf("got other WAL than was archived: %v", err)
		}
		if trips := time.Since(began) / time.Second; trips > 1+segments/jobs || requests.Load() != segments {
			t.Errorf("%d segments took %d requests in %d round trips", segments, requests.Load(), trips)
		}
	})
}
