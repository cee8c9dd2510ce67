package changelist

import (
	"strings"
	"testing"
	"time"

	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/episode"
)

func TestShortHistoryHasNoRoutine(t *testing.T) {
	for known, want := range map[time.Duration]string{4 * time.Second: "Frequent: small writes to t", time.Hour: "Routine: small writes to t"} {
		f := findings{Result: &episode.Result{Known: known, Steady: []episode.Activity{{Family: "t"}}}}
		l := newList(rowout.Span{})
		l.known = known
		l.Routine = f.routine(l)
		if screen := strings.Join(l.layout(""), "\n"); !strings.Contains(screen, want) {
			t.Errorf("after %s, %q is missing in\n%s", known, want, screen)
		}
	}
}

func TestTableOfOneRow(t *testing.T) {
	s := Share{Total: rowout.Total{Table: "t", Updated: 1}, TableRows: 1}
	if got := s.phrase(); got != "t: 1 updated (of about 1 row)" {
		t.Errorf("the phrase is %q", got)
	}
}
