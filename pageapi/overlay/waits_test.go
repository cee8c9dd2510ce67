package overlay

import (
	"context"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"everpage/deploy/test/randtest"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// The kernel reports a failed write to the first call that waits for it, and then lets an fsync succeed.
func TestFailedWritebackFailsTheNextSync(t *testing.T) {
	m := newModel(t, randtest.New(t))
	m.write(splitFile, m.names[splitFile].now)
	m.disk.syncErr = syscall.EIO
	m.with(splitFile, (*File).WriteBack)
	m.disk.syncErr = nil
	m.with(splitFile, func(f *File) {
		if f.Sync(true) == nil {
			t.Error("Sync succeeded")
		}
	})
}

// absentNodes answer only while they are not away.
type absentNodes struct {
	datadir.BlockReader
	away atomic.Bool
}

func (n *absentNodes) ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	if n.away.Load() {
		<-ctx.Done()
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return n.BlockReader.ReadBlocks(ctx, fork, first, at, dst)
}

func TestOnlyTheFirstReadAheadOfAnOutageWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newModel(t, randtest.New(t))
		m.dir.LimitCache(0)
		nodes := &absentNodes{BlockReader: m.pages}
		m.dir.pages = nodes
		page := make([]byte, pg.BlockSize)
		m.with(splitFile, func(f *File) {
			nodes.away.Store(true)
			for _, want := range []time.Duration{readAheadTimeout, 0} {
				began := time.Now()
				_, err := f.ReadAhead(page, 0)
				if waited := time.Since(began); err == nil || waited != want {
					t.Errorf("%v after %s, want an error after %s", err, waited, want)
				}
			}
			nodes.away.Store(false)
			_, err := f.ReadAt(page, 0)
			m.must(err)
			_, err = f.ReadAhead(page, 0)
			m.must(err)
		})
	})
}
