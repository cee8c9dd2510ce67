package sqlproxy

import (
	"strings"
	"testing"

	"everpage/wal/pg"
)

func TestSecondSessionIsCurrentOrWarned(t *testing.T) {
	for target, want := range map[string]pg.LSN{"now": 1, "latest": 2} {
		var known moments
		var m Moment
		for lsn := range pg.LSN(2) {
			m, _, _ = known.find("ann", target, "", nil, func() (Moment, error) { return Moment{LSN: lsn + 1, Latest: true}, nil })
		}
		if m.LSN != want || strings.Contains(m.Note, "later commits are missing") != (want == 1) {
			t.Errorf("%s: %+v", target, m)
		}
	}
}
