package target

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"everpage/pageapi"
	"everpage/wal/pg"
)

func TestReplayIsAwaitedWhileItAdvances(t *testing.T) {
	const end = 0x10000
	for stopsAt, want := range map[pg.LSN]pageapi.Code{end: pageapi.OK, end / 2: pageapi.Unavailable} {
		synctest.Test(t, func(t *testing.T) {
			var messages strings.Builder
			r := &Resolver{Timeout: time.Second, Messages: &messages}
			var replayed pg.LSN
			err := r.duringReplay(t.Context(), func() error {
				replayed = min(replayed+0x100, stopsAt)
				if replayed == end {
					return nil
				}
				return &pageapi.ReplayError{Branch: 1, Replayed: replayed, End: end}
			})
			if pageapi.CodeOf(err) != want || replayed != stopsAt {
				t.Errorf("a replay that stops at %s was awaited up to %s: %v", stopsAt, replayed, err)
			}
			if !strings.Contains(messages.String(), "waiting for the replay") {
				t.Errorf("no progress was shown: %q", &messages)
			}
		})
	}
}
