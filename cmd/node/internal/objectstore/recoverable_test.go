package objectstore

import (
	"testing"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Lineage 2 forks from lineage 1 at 3.5 MB. The cluster's state has layers of both up to 9 MB, which prove nothing.
func TestReachOf(t *testing.T) {
	const mb, fork = 1 << 20, 7 << 19
	for _, c := range []struct {
		name     string
		layers   []pg.LSN // of the lineages that the root lists
		archived [2]archive.Status
		want     [2]Reach
	}{
		{"no base backup", []pg.LSN{0, 5 * mb}, [2]archive.Status{{End: 4 * mb}, {End: 6 * mb}}, [2]Reach{}},
		{"fork not in the root", []pg.LSN{mb}, [2]archive.Status{{End: 4 * mb}, {End: 6 * mb}}, [2]Reach{{mb, 4 * mb}}},
		{"gap after the layers", []pg.LSN{mb}, [2]archive.Status{{Begin: 2 * mb, End: 4 * mb}}, [2]Reach{{mb, mb}}},
		{"gap before the fork", []pg.LSN{mb, 5 * mb}, [2]archive.Status{{End: 2 * mb}, {Begin: 3 * mb, End: 6 * mb}}, [2]Reach{{mb, 2 * mb}}},
		{"bridged by the child", []pg.LSN{mb, 5 * mb}, [2]archive.Status{{End: 3 * mb}, {Begin: 3 * mb, End: 6 * mb}}, [2]Reach{{mb, fork}, {0, 6 * mb}}},
		{"layers alone", []pg.LSN{4 * mb, 5 * mb}, [2]archive.Status{}, [2]Reach{{4 * mb, 4 * mb}, {5 * mb, 5 * mb}}},
	} {
		s := &fsm.State{Main: 2, Shards: 1, Branches: []fsm.Branch{{Number: 1}, {Number: 2, Parent: 1, Fork: fork}}}
		s.Follow.WALSegmentSize = mb
		for _, b := range s.Branches {
			s.Manifests = append(s.Manifests, fsm.Manifest{Branch: b.Number, LSN: 9 * mb}, fsm.Manifest{Branch: b.Number, Shard: placement.Metadata, LSN: 9 * mb})
		}
		root := &backup.Root{Shards: 1}
		for i, end := range c.layers {
			b := s.Branches[i]
			root.Lines = append(root.Lines, backup.BranchRecord{Branch: b.Number, Parent: b.Parent, Fork: b.Fork})
			if end != 0 {
				manifests := []backup.ManifestRoot{{LSN: end}, {Shard: placement.Metadata, LSN: end}}
				root.Branches = append(root.Branches, backup.BranchRoot{Branch: b.Number, Manifests: manifests})
			}
		}
		got := reachOf(s, root, func(branch uint32) (archive.Status, bool) { return c.archived[branch-1], true })
		if got[1] != c.want[0] || got[2] != c.want[1] {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
		if root.Complete() != (len(got) > 0) {
			t.Errorf("%s: the root is complete: %t", c.name, root.Complete())
		}
	}
}
