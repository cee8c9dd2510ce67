package primary

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLastingRestartsAfterAGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l lasting
		for i, c := range []struct {
			after time.Duration
			holds bool
			want  time.Duration
		}{
			{time.Minute, true, 0},
			{time.Second, true, time.Second},
			{2 * time.Second, true, 3 * time.Second},
			{9 * time.Second, true, 0}, // the nodes were stopped
			{time.Second, true, time.Second},
			{time.Second, false, 0},
			{time.Second, true, 0},
		} {
			time.Sleep(c.after)
			if got := l.note(c.holds); got != c.want {
				t.Errorf("observation %d: got %v, want %v", i, got, c.want)
			}
		}
	})
}
