package host

import (
	"testing"
	"time"
)

func TestHandover(t *testing.T) {
	var h handover
	now := time.Now()
	for _, step := range []struct {
		what          string
		main          uint32
		waits, lapsed bool
	}{
		{"an asynchronous primary", 1, false, false},
		{"its synchronous successor", 2, true, false},
		{"a new primary without a lineage yet", 2, false, false},
		{"that primary on its lineage", 3, false, true},
		{"the same later", 3, false, true},
		{"the setting is back", 3, true, false},
		{"the user removes it", 3, false, false},
		{"it stays removed", 3, false, false},
		{"a failover after that", 4, false, false},
	} {
		now = now.Add(deliberateAfter)
		h.observe(step.main, step.waits, now)
		if h.lapsed.Load() != step.lapsed {
			t.Errorf("%s: lapsed is not %t", step.what, step.lapsed)
		}
	}
}
