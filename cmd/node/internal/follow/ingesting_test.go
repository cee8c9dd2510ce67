package follow

import (
	"context"
	"testing"

	"everpage/cmd/node/internal/duty"
)

// WAL that waits for the archive counts towards SpoolKeep.
func TestSpoolIsTrimmedToTheArchive(t *testing.T) {
	t.Parallel()
	w := follow(t, func(o *Options) { o.Duties = &duty.Board{Speedup: 100} })
	w.reads(branch, w.grow(w.wal, 4<<20))
	if err := w.store.Flush(); err != nil || w.f.IngestLag() != 0 {
		t.Fatalf("ingest lags by %d bytes: %v", w.f.IngestLag(), err)
	}
	spooled := w.f.feeding.Load().lineageWAL
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := spooled.flushAndTrim(ctx, func(context.Context, uint32) retainedWAL {
		cancel()
		return retainedWAL{from: w.wal.Base() + 2<<20, bytes: 2 << 20}
	})
	if got, want := spooled.spool.First(), w.wal.Base()+1<<20; got != want {
		t.Errorf("the spool starts at %s, want %s: %v", got, want, err)
	}
}
