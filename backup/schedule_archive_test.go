package backup

import (
	"testing"
	"testing/synctest"
	"time"

	"everpage/cluster/placement"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

// An upload waits for an archive that is catching up, however long that takes, but not for one that stands still.
func TestAwaitArchive(t *testing.T) {
	w := newWorld(t, 1)
	w.grow(100)
	u, _ := w.uploader(nil, t.TempDir())
	for _, moves := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			u.opt.Archived = func(uint32) pg.LSN {
				if !moves {
					return w.lsn - 100
				}
				return w.lsn - 100 + pg.LSN(time.Since(began)/(archiveWait/2))
			}
			if err := u.schedule.awaitArchive(t.Context()); (err == nil) != moves {
				t.Errorf("archive moves: %v; error: %v", moves, err)
			}
		})
	}
}

// The metadata reaches the WAL that an upload has waited for, even if the archiver restarts meanwhile.
func TestUploadWhileArchiverRestarts(t *testing.T) {
	w := newWorld(t, 1)
	w.grow(100)
	u, r := w.uploader(storetest.NewMemory(), t.TempDir())
	end := w.lsn
	u.opt.Archived = func(uint32) (at pg.LSN) {
		at, end = end, 0
		return at
	}
	w.must(u.schedule.awaitArchive(t.Context()))
	w.must(u.upload(t.Context()))
	if got := r.Current(testBranch, placement.Metadata).LSN; got != w.lsn {
		t.Errorf("the metadata ends at %s, want %s", got, w.lsn)
	}
}
