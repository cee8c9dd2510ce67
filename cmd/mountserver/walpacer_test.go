package mountserver

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestWALIsPacedByTheRoomThatIsLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget(1 << 30)
		b.wal = &walPacer{budget: b}
		b.primary.Store(true)
		b.segmentSize.Store(16 << 20)
		storage := watchFake(b)
		segment := 0
		open := func(step int) time.Duration {
			segment += step
			began := time.Now()
			b.Open(nil, fmt.Sprintf("pg_wal/00000002%016X", segment), 1, true)
			return time.Since(began)
		}
		wantDelay := func(what string, got, least, most time.Duration) {
			t.Helper()
			if got < least || got > most {
				t.Errorf("%s: a delay of %v, want %v to %v", what, got, least, most)
			}
		}
		wantDelay("the first segment", open(1), 0, 0)
		wantDelay("an empty mount", open(1), 30*time.Millisecond, 50*time.Millisecond)
		storage.grow(b.share(fullAbove) - b.used())
		wantDelay("a full mount", open(1), 400*time.Millisecond, 500*time.Millisecond)
		wantDelay("another process", open(0), 0, 0)
		storage.grow(1 << 30)
		wantDelay("beyond the limit", open(1), time.Second, time.Second)
		time.Sleep(time.Second)
		wantDelay("a slow writer", open(1), 0, 0)
		b.throttle.resume(b.used())
		wantDelay("while slots retain the WAL", open(1), time.Second, time.Second)
		b.segmentSize.Store(1 << 20)
		wantDelay("small segments", open(1), 125*time.Millisecond, 135*time.Millisecond)
	})
}
