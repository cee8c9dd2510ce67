package hostdir

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"everpage/cluster/fsm"
)

// state is a cluster at index 100 with the member n, and with a source on these hosts if there are any.
func state(cluster string, hosts ...fsm.Host) *fsm.State {
	s := &fsm.State{ID: cluster, Index: 100, Nodes: []fsm.Node{{ID: "n"}}}
	if len(hosts) > 0 {
		s.Sources = []*fsm.Source{{SourceInfo: fsm.SourceInfo{Name: "shop", ID: "5a", Hosts: hosts}}}
	}
	return s
}

var stay = fsm.Host{Node: "n", Since: 10}

// filled makes a directory with data, as a recovery does, and claims it.
func filled(t *testing.T) (dir string, hasData func() bool) {
	dir = filepath.Join(t.TempDir(), "shop.5a")
	data := filepath.Join(dir, "store")
	if err := os.MkdirAll(data, 0o700); err != nil {
		t.Fatal(err)
	}
	if deleted, err := Release(dir, state("c"), "n"); deleted || err != nil {
		t.Fatalf("a directory without an owner was deleted: %v", err)
	}
	if err := Claim(dir, state("c", stay), stay); err != nil {
		t.Fatal(err)
	}
	return dir, func() bool { _, err := os.Stat(data); return err == nil }
}

func TestRelease(t *testing.T) {
	purging, stale, stranger, renamed := state("c", stay), state("c"), state("c"), state("new")
	purging.Sources[0].Removed, stale.Index, stranger.Nodes, renamed.Former = 100, 9, nil, []string{"c"}
	for name, c := range map[string]struct {
		s       *fsm.State
		deleted bool
	}{
		"hosted": {state("c", stay), false}, "no state": {&fsm.State{}, false}, "another cluster": {state("other"), false},
		"before the stay": {stale, false}, "no member": {stranger, false},
		"moved": {state("c", fsm.Host{Node: "m"}), true}, "gone": {state("c"), true}, "purging": {purging, true}, "renamed": {renamed, true},
	} {
		dir, hasData := filled(t)
		if deleted, err := Release(dir, c.s.View("5a"), "n"); err != nil || deleted != c.deleted || hasData() == c.deleted {
			t.Errorf("%s: deleted %t, error %v", name, deleted, err)
		}
	}
}

func TestClaim(t *testing.T) {
	dir, hasData := filled(t)
	for _, since := range []uint64{10, 5} {
		if err := Claim(dir, state("c"), fsm.Host{Node: "n", Since: since}); err != nil || !hasData() {
			t.Fatalf("the stay since %d lost the data: %v", since, err)
		}
	}
	later := fsm.Host{Node: "n", Since: 20}
	if err := Claim(dir, state("other"), later); err == nil || !hasData() {
		t.Fatal("another cluster took the directory")
	}
	if err := Claim(dir, state("c"), later); err != nil || hasData() {
		t.Fatalf("a later stay does not start empty: %v", err)
	}
	if err := os.Mkdir(dir+trashSuffix, 0o700); err != nil {
		t.Fatal(err)
	}
	dirs, err := List(filepath.Dir(dir))
	if entries, _ := os.ReadDir(filepath.Dir(dir)); err != nil || !slices.Equal(dirs, []string{dir}) || len(entries) != 1 {
		t.Errorf("directories %v of %v: %v", dirs, entries, err)
	}
}
