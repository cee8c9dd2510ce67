package mountserver

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"everpage/cluster/mountmode"
)

func TestWALIsPacedByTheRoomThatIsLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestLimiter(1 << 30)
		b.mode = mountmode.Disposable
		b.primary.Store(true)
		b.segmentSize.Store(16 << 20)
		storage := watchFake(b)
		openSegment := func(number int) time.Duration {
			began := time.Now()
			b.Open(nil, fmt.Sprintf("pg_wal/00000002%016X", number), 1, true)
			return time.Since(began)
		}
		const recycled = 20
		for number := 1; number <= recycled; number++ {
			if delay := openSegment(number); delay > 0 {
				t.Fatalf("a checkpoint has waited %v to recycle segment %d", delay, number)
			}
		}
		segment := 0
		open := func(step int) time.Duration {
			segment += step
			return openSegment(segment)
		}
		wantDelay := func(what string, got, least, most time.Duration) {
			t.Helper()
			if got < least || got > most {
				t.Errorf("%s: a delay of %v, want %v to %v", what, got, least, most)
			}
		}
		wantDelay("the first segment", open(1), 0, 0)
		wantDelay("an empty mount", open(1), 50*time.Millisecond, 70*time.Millisecond)
		storage.grow(b.share(tightAbove) - b.used())
		wantDelay("a tight mount", open(1), 450*time.Millisecond, 550*time.Millisecond)
		wantDelay("another process", open(0), 0, 0)
		storage.grow(1 << 30)
		wantDelay("beyond the limit", open(1), 2*time.Second, 2*time.Second)
		time.Sleep(2 * time.Second)
		wantDelay("a slow writer", open(1), 0, 0)
		b.resume(b.used())
		wantDelay("while slots retain the WAL", open(1), 2*time.Second, 2*time.Second)
		b.segmentSize.Store(1 << 20)
		wantDelay("small segments", open(1), 125*time.Millisecond, 135*time.Millisecond)
	})
}
