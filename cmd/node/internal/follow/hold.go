package follow

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"everpage/wal/pg"
	"everpage/wal/retry"
)

// holdKeeper moves the hold slot behind the archive, retries while that fails, and remembers why it does.
type holdKeeper struct {
	failure atomic.Pointer[error] // nil: the slot is where it should be

	mu     sync.Mutex
	holder *holder
	end    pg.LSN
}

func (k *holdKeeper) advance(ctx context.Context, end pg.LSN) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.end = max(k.end, end)
	if time.Now().Before(k.holder.after) {
		return nil // the last failure stands
	}
	err := k.holder.advance(ctx, k.end)
	if err != nil {
		k.failure.Store(&err)
	} else {
		k.failure.Store(nil)
	}
	return err
}

// retry repeats a failed advance until ctx ends. On an idle primary the archive would not ask again.
func (k *holdKeeper) retry(ctx context.Context) {
	for retry.Sleep(ctx, retry.UntilTick(time.Second)) == nil {
		if k.failure.Load() != nil {
			_ = k.advance(ctx, 0) // kept in failure
		}
	}
}

// HoldError is why the slot that keeps WAL for the archive cannot be advanced although the primary is streaming.
func (s Slots) HoldError() error {
	f := s.f
	f.mu.Lock()
	streaming := f.current == StateStreaming
	f.mu.Unlock()
	if k := f.archivers.hold.Load(); streaming && k != nil {
		if err := k.failure.Load(); err != nil {
			return *err
		}
	}
	return nil
}
