package syncrep

import (
	"slices"
	"strings"

	"everpage/wal/stream"
)

// PostgreSQL counts connections toward a quorum, and stock standbys share a name by default. A list of standbys therefore
// has a name once for each connection. Names are compared without regard to case, as in the setting.

// Names lists the standbys that a primary shows. A role without pg_read_all_stats cannot tell them from passing
// replication connections, such as a node's check of the primary. So a connection of which no position is known does
// not count if it has the name of one with a slot.
func Names(standbys []stream.Standby) (names []string) {
	for _, x := range standbys {
		ownsName := func(other stream.Standby) bool { return other.Slot != "" && other.Name == x.Name }
		if x.Flushed != 0 || x.Slot != "" || !slices.ContainsFunc(standbys, ownsName) {
			names = append(names, x.Name)
		}
	}
	return names
}

// Without removes one occurrence from a list for each name in another.
func Without(names, removed []string) []string {
	names = slices.Clone(names)
	for _, name := range removed {
		if i := indexOf(names, name); i >= 0 {
			names = slices.Delete(names, i, i+1)
		}
	}
	return names
}

// Merge combines two observations of the same primary. A name occurs as often as in the one that has it more often.
func Merge(a, b []string) []string { return slices.Concat(a, Without(b, a)) }

// Distinct returns each name once.
func Distinct(names []string) (distinct []string) {
	for _, name := range names {
		if indexOf(distinct, name) < 0 {
			distinct = append(distinct, name)
		}
	}
	return distinct
}

func indexOf(names []string, name string) int {
	return slices.IndexFunc(names, func(other string) bool { return strings.EqualFold(other, name) })
}
