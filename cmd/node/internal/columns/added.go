package columns

import (
	"maps"
	"slices"

	"everpage/cluster/command"
)

// Added returns what after has and before lacks, together with those of the earlier additions that still exist. A new
// table stands for all its columns.
//
// A script finds columns by name, so one with an unknown name is new. One with a known name is new in two cases:
//
//   - It had another name before, so it holds other values than the script expects.
//   - It was dropped and created again with another type.
func Added(before, after Set, earlier command.Additions) command.Additions {
	knownTables, knownColumns := map[string]bool{}, map[identity]bool{}
	for n, c := range before {
		knownTables[n.table] = true
		knownColumns[c.identity] = true
	}
	pending := map[string]bool{}
	for _, n := range earlier.Names {
		pending[n] = true
	}
	added := map[string]bool{}
	for n, c := range after {
		old, known := before[n]
		switch {
		case !knownTables[n.table], pending[n.table]:
			added[n.table] = true
		case !known, pending[n.String()]:
			added[n.String()] = true
		case c.identity == old.identity:
		case knownColumns[c.identity], c.dataType != old.dataType:
			added[n.String()] = true
		}
	}
	names := slices.Sorted(maps.Keys(added))
	listed := min(len(names), command.MaxAdditions)
	return command.Additions{Names: names[:listed], More: earlier.More + len(names) - listed}
}
