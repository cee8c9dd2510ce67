package reconcile

import (
	"fmt"
	"slices"

	"everpage/backup"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
)

// relation is how the newest root in the object store relates to a source's state.
type relation int

const (
	known   relation = iota // the state includes all that the root says, or there is no root
	newer                   // this cluster wrote the root from a state that it has forgotten
	foreign                 // another cluster wrote it, and this one was not recovered from it
)

// compare relates a root, which may be nil, to a state. How it can tell depends on who wrote the root:
//
//   - From cluster format 10 on, a stamp is recorded in the state before its root is written. An outdated cluster never
//     records one, so this test holds however long that cluster has run without reaching the object store.
//   - In an upgraded cluster that still has an older format, a stamp has no writer, and its serial is the Raft index.
//   - Releases before 0.5 write no stamp. Only the contents of their roots can be compared.
//
// A state that has recorded a stamp has already superseded all roots of the last two kinds.
func compare(root *backup.Root, s *fsm.State) relation {
	if root == nil {
		return known
	}
	stamp := stampOf(root)
	ours := stamp.Cluster == "" || isOurs(s, stamp.Cluster)
	switch {
	case stamp.Writer != "" && s.Roots.Includes(stamp):
		return known
	case !ours:
		return foreign
	case stamp.Writer != "":
		return newer
	case len(s.Roots) > 0:
		return known
	case stamp.Serial > s.Index, extendsBeyond(root, s):
		return newer
	}
	return known
}

// stampOf returns the stamp of a root itself, which is zero if it has none.
func stampOf(root *backup.Root) command.RootStamp {
	if root == nil || len(root.Stamps) == 0 {
		return command.RootStamp{}
	}
	return command.RootStamp(root.Stamps[len(root.Stamps)-1])
}

// isOurs reports whether the cluster has an ID, or had it before "node force-new-cluster".
func isOurs(s *fsm.State, id string) bool { return id == s.ID || slices.Contains(s.Former, id) }

// descendsFrom reports whether the cluster was recovered, directly or not, from the backup of the one with an ID.
func descendsFrom(s *fsm.State, id string) bool {
	return slices.ContainsFunc(s.Roots, func(stamp command.RootStamp) bool { return stamp.Cluster == id })
}

// extendsBeyond reports whether a root is ahead of a state in something that only ever increases.
func extendsBeyond(root *backup.Root, s *fsm.State) bool {
	for _, lineage := range root.Branches {
		if lineage.Branch >= s.NextBranch {
			return true
		}
		if s.Branch(lineage.Branch) == nil { // deleted since
			continue
		}
		for _, stored := range lineage.Manifests {
			current, _ := s.Manifest(lineage.Branch, stored.Shard)
			if stored.LSN > current.LSN {
				return true
			}
		}
	}
	return slices.ContainsFunc(root.Named, func(branch backup.NamedRoot) bool { return branch.Branch >= s.NextBranch })
}

// describe names a root in messages.
func describe(root *backup.Root) string {
	return fmt.Sprintf("a backup written at %s", root.Written.UTC().Format("2006-01-02 15:04:05 MST"))
}
