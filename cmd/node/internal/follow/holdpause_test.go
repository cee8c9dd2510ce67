package follow

import (
	"context"
	"testing"
	"time"

	"everpage/wal/stream"
)

func TestHoldSlotAdvancesSoonAfterARestart(t *testing.T) {
	for _, c := range []struct {
		err        error
		took, want time.Duration
	}{
		{stream.ErrUnreachable, time.Millisecond, 10 * time.Millisecond},
		{context.DeadlineExceeded, holdTimeout, holdRetry},
		{stream.ErrPassword, time.Millisecond, holdRetry},
	} {
		if got := holdPause(c.err, c.took); got != c.want {
			t.Errorf("%v after %v: a pause of %v, want %v", c.err, c.took, got, c.want)
		}
	}
}
