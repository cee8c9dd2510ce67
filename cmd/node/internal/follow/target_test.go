package follow

import (
	"os"
	"testing"
	"time"

	"everpage/cluster/fsm"
)

// Discarded base backups are retried with exponential backoff.
func TestRestartWait(t *testing.T) {
	for n, want := range map[int]time.Duration{manyRestarts: time.Minute, manyRestarts + 1: 2 * time.Minute, manyRestarts + 5: 32 * time.Minute, manyRestarts + 99: time.Hour} {
		if got := restartWait(n); got != want {
			t.Errorf("%d restarts: %s, want %s", n, got, want)
		}
	}
}

func TestRefreshIgnoresOlderState(t *testing.T) {
	c := control{changed: make(chan struct{}), targetOf: func(s *fsm.State) (target, error) { return target{Branch: s.Main}, nil }}
	for _, s := range []*fsm.State{{Index: 8, Main: 2}, {Index: 7, Main: 1}} {
		if err := c.refresh(s); err != nil || c.view().Branch != 2 {
			t.Errorf("after state %d the target is lineage %d, want 2: %v", s.Index, c.view().Branch, err)
		}
	}
}

func TestDropSpoolsIgnoresStrayFile(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/"+placePrefix+"x", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := dropSpools(dir, &fsm.State{Branches: []fsm.Branch{{Number: 1}}, Follow: fsm.Follow{Several: true}}); err != nil {
		t.Error(err)
	}
}

func TestPhaseOf(t *testing.T) {
	unfinished, imported := []fsm.Branch{{Number: 1}}, []fsm.Branch{{Number: 1, Imported: true}}
	for _, c := range []struct {
		name     string
		lineages []fsm.Branch
		follow   fsm.Follow
		a, b     phase // of the nodes with these IDs
	}{
		{"just attached", nil, fsm.Follow{Importer: "a"}, importingFirst, awaitingFirst},
		{"first base backup", unfinished, fsm.Follow{Importer: "a"}, importingFirst, awaitingFirst},
		{"importer removed", unfinished, fsm.Follow{}, awaitingFirst, awaitingFirst},
		{"one history", imported, fsm.Follow{}, following, following},
		{"several histories", imported, fsm.Follow{Several: true}, following, following},
		{"new history", imported, fsm.Follow{Importer: "a", Hole: "gap", Several: true}, importingNext, awaitingNext},
		{"new history without an importer", imported, fsm.Follow{Hole: "gap", Several: true}, awaitingNext, awaitingNext},
		{"gap in an old cluster state", imported, fsm.Follow{Importer: "a", Hole: "gap"}, reimporting, following},
	} {
		var s fsm.State
		s.Follow, s.Branches, s.Main = c.follow, c.lineages, uint32(len(c.lineages))
		s.Follow.Conninfo = "c"
		if a, b := phaseOf(&s, "a"), phaseOf(&s, "b"); a != c.a || b != c.b {
			t.Errorf("%s: phases %d and %d, want %d and %d", c.name, a, b, c.a, c.b)
		}
	}
}

// A new cluster state interrupts following only if the work to do has changed.
func TestNeedsRestart(t *testing.T) {
	main := target{Conninfo: "c", Branch: 1, Imported: true, Phase: following}
	importing := target{Conninfo: "c", Branch: 1, Imported: true, Phase: reimporting} // after a gap in the WAL
	adding, awaiting := main, main
	adding.Phase, awaiting.Phase = importingNext, awaitingNext
	done := target{Conninfo: "c", Branch: 2, Imported: true, Phase: following}
	for _, c := range []struct {
		what      string
		now, next target
		using     uint32
		want      bool
	}{
		{"nothing changed", main, main, 1, false},
		{"main moved", main, done, 1, true},
		{"main moved while a branch was being forked for it", main, done, 2, false},
		{"this node is to import", main, importing, 1, true},
		{"while it does so", importing, importing, 0, false},
		{"with its branch", importing, importing, 2, false},
		{"when that is complete", importing, done, 2, false},
		{"another node took the import", importing, main, 2, true},
		{"another node starts a new history", main, awaiting, 1, true},
		{"while it imports", awaiting, awaiting, 1, false},
		{"this node takes over the new history", awaiting, adding, 1, true},
		{"the new history becomes main", adding, done, 2, true},
		{"another node's first import creates its lineage", target{Conninfo: "c"}, target{Conninfo: "c", Branch: 1}, 0, false},
		{"a first import", target{Conninfo: "c", Phase: importingFirst}, target{Conninfo: "c"}, 0, true},
		{"another primary", main, target{Conninfo: "d", Branch: 1, Imported: true, Phase: following}, 1, true},
	} {
		if got := c.now.needsRestart(c.next, c.using); got != c.want {
			t.Errorf("%s: %t", c.what, got)
		}
	}
}
