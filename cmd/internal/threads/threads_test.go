package threads

import (
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestHolderRunsOnlyWhileRequestsArrive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var pausing atomic.Int32
		h := &holder{pause: func() {
			pausing.Add(1)
			defer pausing.Add(-1)
			time.Sleep(holdInterval)
		}}
		for range 2 {
			for range 100 {
				h.note()
				time.Sleep(holdInterval / 3)
				synctest.Wait()
				if n := pausing.Load(); n != 1 {
					t.Fatalf("%d processors are held between two requests, want 1", n)
				}
			}
			time.Sleep(2 * holdInterval)
			synctest.Wait()
			if n := pausing.Load(); n != 0 {
				t.Fatalf("%d processors are held at rest", n)
			}
		}
	})
}

func TestCPULimitStands(t *testing.T) {
	limit := runtime.GOMAXPROCS(0)
	tuneNode(limit + 1)
	if got := runtime.GOMAXPROCS(0); got != limit {
		t.Errorf("GOMAXPROCS is %d, want %d", got, limit)
	}
	if processHolder.Load() != nil {
		t.Error("a processor would be held, although none was added")
	}
}
