package raft

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"
)

func TestCloseEndsAllWaits(t *testing.T) {
	// Chance decides whether the library empties its queues before it stops.
	for range 30 {
		r, _ := startLeader(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var started, callers sync.WaitGroup
		for range 200 {
			started.Add(1)
			callers.Go(func() {
				err := r.Barrier(ctx)
				started.Done()
				for err == nil {
					err = r.Barrier(ctx)
				}
				if !errors.Is(err, ErrNotLeader) {
					t.Errorf("a barrier returned: %v", err)
				}
			})
		}
		started.Wait()
		if err := r.Close(); err != nil {
			t.Error(err)
		}
		callers.Wait()
		if t.Failed() {
			return
		}
	}
}
