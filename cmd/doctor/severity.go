package doctor

import (
	"cmp"
	"slices"
)

// bySeverity names the checks from the worst fault to the mildest: what is lost or about to be, what keeps commits from
// being recorded, what weakens the redundancy, and the rest. Other checks come last.
var bySeverity = []string{
	"sources", "archive", "commits", "damage", "slots", "primary", "base backup", "failover", "mounts", "kept files",
	"disk", "nodes", "replicas", "object store", "lag", "secrets", "store key", "duties", "leases", "masking", "certificates",
	"versions", "clocks", "proof",
}

func rankOf(check string) int {
	if i := slices.Index(bySeverity, check); i >= 0 {
		return i
	}
	return len(bySeverity)
}

// rank is lower for a worse fault. A fault is as bad as the worst of its effects.
func (f Fault) rank() int {
	rank := rankOf(f.Check)
	for _, e := range f.Effects {
		if !e.warning {
			rank = min(rank, rankOf(e.Check))
		}
	}
	return rank
}

// Faults returns the faults of all checks, the worst first.
func Faults(results []Result) []Fault {
	list := []Fault{}
	for _, r := range results {
		list = append(list, r.Faults...)
	}
	slices.SortStableFunc(list, func(a, b Fault) int { return cmp.Compare(a.rank(), b.rank()) })
	return list
}
