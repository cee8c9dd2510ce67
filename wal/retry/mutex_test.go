package retry

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestMutex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Mutex
		began := time.Now()
		m.Lock()
		time.AfterFunc(time.Minute, m.Unlock)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := m.LockContext(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("a held lock gave %v", err)
		}
		if err := m.LockContext(t.Context()); err != nil || time.Since(began) != time.Minute {
			t.Fatalf("a patient waiter got %v after %v", err, time.Since(began))
		}
		for range 100 {
			m.Unlock()
			if err := m.LockContext(ctx); err != nil {
				t.Fatalf("a free lock gave %v", err)
			}
		}
	})
}
