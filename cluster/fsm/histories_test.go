package fsm

import (
	"slices"
	"strings"
	"testing"

	"everpage/cluster/command"
)

// begin is another server, or the same one anew.
func begin(l *line, system uint64, importer string) *command.BeginHistory {
	return &command.BeginHistory{
		Attach: command.Attach{Conninfo: "c", SystemIdentifier: system, Major: 18, WALSegmentSize: 1 << 20, Importer: importer}, Timeline: 1, Reason: "WAL is missing", Epoch: l.s.Follow.Epoch,
	}
}

// A new history has a place of its own, the old one stays what it was, and main is the old one until the new one is complete.
func TestSeveralHistories(t *testing.T) {
	l := followed(t)
	l.must(&command.SetBranch{Number: 1, Timeline: 3, History: []byte("1\t0/1F4\tx\n"), Start: 100, Imported: true, Main: true})
	old := begin(l, 6, "b")
	old.Epoch--
	l.refused(old, "changed concurrently")
	l.must(begin(l, 6, "b"))
	if !l.s.Beginning() || l.s.FollowedTimeline() != 1 || l.s.Follow.Major != 18 {
		t.Fatalf("following %+v", l.s.Follow)
	}
	if a := l.s.Map[0]; a.Replicas[0].Node != "b" || a.Replica("a") == nil {
		t.Fatalf("shard 0: %+v: what a node has of the old history is to stay", a)
	}
	first, second := System{SystemIdentifier: 5, Major: 15, WALSegmentSize: 1 << 24}, System{SystemIdentifier: 6, Major: 18, WALSegmentSize: 1 << 20, Place: 2}
	if n := l.must(&command.SetBranch{Timeline: 1, Start: 50, Importer: "b"}); n != uint32(2) || l.s.Main != 1 || l.s.SystemOf(0) != first || l.s.SystemOf(2) != second {
		t.Fatalf("branch %v, main %d of %+v, the new one of %+v", n, l.s.Main, l.s.SystemOf(0), l.s.SystemOf(2))
	}
	// Who detaches before that is complete has the old one again.
	given := l.s
	l.must(&command.Detach{})
	if l.s.Beginning() || l.s.Follow.SystemIdentifier != 5 || l.s.Follow.Hole != "" {
		t.Fatalf("following %+v", l.s.Follow)
	}
	l.s = given
	l.must(&command.SetBranch{Number: 2, Timeline: 1, Start: 50, Importer: "b", Imported: true, Main: true})
	if l.s.Main != 2 || l.s.Beginning() || l.s.SystemOf(0) != second || l.s.SystemOf(1) != first || !strings.Contains(l.s.Branch(1).Hole, "WAL is missing; lineage 2 begins") {
		t.Fatalf("main %d, follow %+v, branches %+v", l.s.Main, l.s.Follow, l.s.Branches)
	}
	if l.s.SameHistory(1, 2) || !l.s.SameHistory(0, 2) {
		t.Fatal("two histories are taken for one")
	}
	// The first server comes back.
	given = l.s
	back := begin(l, 5, "")
	back.Major, back.Timeline = 15, 1
	l.refused(back, "not a member") // as an older release does
	l.s.Nodes = slices.Clone(l.s.Nodes)
	for i := range l.s.Nodes {
		l.s.Nodes[i].Format = ReturnFormat
	}
	l.refused(back, "can be resumed")
	back.Timeline = 3
	l.must(back)
	if l.s.Main != 1 || l.s.Branch(1).Hole != "" || l.s.Branch(2).Hole == "" || l.s.Beginning() || l.s.Follow.SystemIdentifier != 5 || l.s.SystemOf(0) != first {
		t.Fatalf("main %d, follow %+v, branches %+v", l.s.Main, l.s.Follow, l.s.Branches)
	}
	l.s = given
	// A branch that forks off is of the same history.
	l.must(&command.ForkBranch{Parent: 2, Fork: 500, Timeline: 2, History: []byte("1\t0/1F4\tx\n")})
	if l.s.SystemOf(0) != second || !l.s.SameHistory(2, 3) {
		t.Fatalf("main is of %+v", l.s.SystemOf(0))
	}
}

// A deletion can be undone until leaders have run for a day, and never takes what is followed.
func TestDropHistory(t *testing.T) {
	l := followed(t)
	l.must(&command.SetBranch{Number: 1, Timeline: 1, Start: 100, Imported: true, Main: true})
	l.must(&command.ForkBranch{Parent: 1, Fork: 500, Timeline: 2, History: []byte("1\t0/1F4\tx\n")})
	l.refused(&command.DropHistory{Branch: 1}, "everpage detach")
	l.refused(&command.DropHistory{Branch: 7}, "does not exist")
	l.must(begin(l, 6, "a"))
	l.must(&command.SetBranch{Timeline: 1, Start: 50, Importer: "a"})
	l.must(&command.SetBranch{Number: 3, Timeline: 1, Start: 50, Importer: "a", Imported: true, Main: true})
	l.must(&command.SetManifest{Branch: 1, Epoch: l.s.Map[0].Epoch, New: "m", LSN: 700})
	day := func() {
		for range command.DroppedHours {
			l.must(&command.AgeDropped{})
		}
	}
	l.must(&command.DropHistory{Branch: 1})
	day()
	l.must(&command.DropHistory{Branch: 2, Undo: true}) // with what it forked off
	day()
	if len(l.s.Branches) != 3 || l.s.Branch(1).Dropped != 0 {
		t.Fatalf("branches %+v", l.s.Branches)
	}
	l.must(&command.DropHistory{Branch: 1})
	day()
	if len(l.s.Branches) != 3 {
		t.Fatalf("branches %+v: gone an hour early", l.s.Branches)
	}
	l.must(&command.AgeDropped{})
	if len(l.s.Branches) != 1 || l.s.Main != 3 || len(l.s.Manifests) != 0 {
		t.Fatalf("branches %+v, manifests %+v", l.s.Branches, l.s.Manifests)
	}
	// What is no longer followed can be deleted, too. Nothing goes on with it then.
	l.must(&command.Detach{})
	l.must(&command.DropHistory{Branch: 3})
	l.refused(&command.Attach{Conninfo: "c", SystemIdentifier: 6, Major: 18, WALSegmentSize: 1 << 20, Importer: "a"}, "was dropped")
	day()
	l.must(&command.AgeDropped{})
	if len(l.s.Branches) != 0 || l.s.Main != 0 || l.s.Follow.SystemIdentifier != 0 {
		t.Fatalf("branches %+v, main %d, follow %+v", l.s.Branches, l.s.Main, l.s.Follow)
	}
}
