package objectstore

import (
	"testing"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

type ends struct{ layers, replayed pg.LSN }

// endsOf returns the reach of lineages 1 and 2.
func endsOf(t *testing.T, known evidence, root *backup.Root) (list [2]ends) {
	t.Helper()
	reach, err := known.contents(root).Reach()
	if err != nil {
		t.Fatal(err)
	}
	for branch, r := range reach.Lineages {
		list[branch-1] = ends{r.Layers, r.End}
	}
	return list
}

// Lineage 2 forks from lineage 1 at 3.5 MB. The cluster's state has layers of both up to 9 MB, which prove nothing.
func TestReachWithoutAListing(t *testing.T) {
	const mb, fork = 1 << 20, 7 << 19
	for _, c := range []struct {
		name     string
		layers   []pg.LSN // of the lineages that the root lists
		archived [2]archive.Status
		want     [2]ends
	}{
		{"no base backup", []pg.LSN{0, 5 * mb}, [2]archive.Status{{End: 4 * mb}, {End: 6 * mb}}, [2]ends{}},
		{"fork not in the root", []pg.LSN{mb}, [2]archive.Status{{End: 4 * mb}, {End: 6 * mb}}, [2]ends{{mb, 4 * mb}}},
		{"gap after the layers", []pg.LSN{mb}, [2]archive.Status{{Begin: 2 * mb, End: 4 * mb}}, [2]ends{{mb, mb}}},
		{"gap before the fork", []pg.LSN{mb, 5 * mb}, [2]archive.Status{{End: 2 * mb}, {Begin: 3 * mb, End: 6 * mb}}, [2]ends{{mb, 2 * mb}}},
		{"bridged by the child", []pg.LSN{mb, 5 * mb}, [2]archive.Status{{End: 3 * mb}, {Begin: 3 * mb, End: 6 * mb}}, [2]ends{{mb, fork}, {0, 6 * mb}}},
		{"layers alone", []pg.LSN{4 * mb, 5 * mb}, [2]archive.Status{}, [2]ends{{4 * mb, 4 * mb}, {5 * mb, 5 * mb}}},
	} {
		s := &fsm.State{Main: 2, Shards: 1, Branches: []fsm.Branch{{Number: 1}, {Number: 2, Parent: 1, Fork: fork}}}
		s.Follow.WALSegmentSize = mb
		for _, b := range s.Branches {
			s.Manifests = append(s.Manifests, fsm.Manifest{Branch: b.Number, LSN: 9 * mb}, fsm.Manifest{Branch: b.Number, Shard: placement.Metadata, LSN: 9 * mb})
		}
		root := &backup.Root{Shards: 1}
		for i, end := range c.layers {
			b := s.Branches[i]
			root.Lines = append(root.Lines, backup.BranchRecord{Branch: b.Number, Parent: b.Parent, Fork: b.Fork, Timeline: pg.TimelineID(b.Number)})
			if end != 0 {
				manifests := []backup.ManifestRoot{{LSN: end}, {Shard: placement.Metadata, LSN: end}}
				root.Branches = append(root.Branches, backup.BranchRoot{Branch: b.Number, Manifests: manifests})
			}
		}
		archiver := func(branch uint32) (archive.Status, bool) { return c.archived[branch-1], true }
		got := endsOf(t, evidence{state: s, archiver: archiver}, root)
		if got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
		if root.Complete() != (got != [2]ends{}) {
			t.Errorf("%s: the root is complete: %t", c.name, root.Complete())
		}
	}
}

func TestProvenDamageLimitsTheReach(t *testing.T) {
	const mb = 1 << 20
	s := &fsm.State{Main: 1, Shards: 1, Branches: []fsm.Branch{{Number: 1}}}
	s.Follow.SystemIdentifier = 7
	s.Follow.WALSegmentSize = mb
	s.Manifests = []fsm.Manifest{{Branch: 1, LSN: 2 * mb}, {Branch: 1, Shard: placement.Metadata, LSN: 2 * mb}}
	root := &backup.Root{
		Shards: 1, Main: 1, Lines: []backup.BranchRecord{{Branch: 1, Timeline: 1}},
		Branches: []backup.BranchRoot{{Branch: 1, Manifests: []backup.ManifestRoot{{LSN: 2 * mb}, {Shard: placement.Metadata, LSN: 2 * mb}}}},
	}
	for name, c := range map[string]struct {
		known evidence
		want  ends
	}{
		"WAL before the layers": {evidence{damaged: []string{"wal/7/00000001/000000010000000000000001"}}, ends{2 * mb, 6 * mb}},
		"WAL after the layers":  {evidence{damaged: []string{"wal/7/00000001/000000010000000000000004"}}, ends{2 * mb, 4 * mb}},
		"a layer":               {evidence{spoiled: map[uint32]bool{1: true}}, ends{}},
	} {
		c.known.state = s
		c.known.archiver = func(uint32) (archive.Status, bool) { return archive.Status{End: 6 * mb}, true }
		if got := endsOf(t, c.known, root)[0]; got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
