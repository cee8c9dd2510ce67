package conversion

import "slices"

// This file decides which column of today continues which old one.

// Column is a column as Match sees it.
type Column struct {
	Number int      // its attnum
	Names  []string // that it has had, the most relevant first
}

// NoMatch stands for a column that continues no old one.
const NoMatch = -1

// matchByName is Match for the columns of two tables.
func matchByName(old, today []Column) []int {
	const sameTable = false
	return Match(old, today, sameTable)
}

// Match returns for each of today's columns the index of the old one that it continues, or NoMatch. A column is found by
// its number, whatever its name. Failing that, it succeeds an old column that had its name and has vanished. Unless both
// lists are of the same table, numbers mean nothing, and all old columns have vanished.
//
//	old         today            result
//	1 a, 2 b    1 b, 2 a         0, 1       the names were exchanged
//	1 a, 2 b    1 a, 3 b         0, 1       b was dropped and added again
//	1 a, 2 b    1 a, 2 c, 3 b    0, 1, -1   b was renamed to c, so the new b continues nothing
func Match(old, today []Column, sameTable bool) []int {
	survives := map[int]bool{}
	for _, c := range today {
		survives[c.Number] = sameTable
	}
	matches := make([]int, len(today))
	for i, c := range today {
		matches[i] = slices.IndexFunc(old, func(o Column) bool { return sameTable && o.Number == c.Number })
		for _, name := range c.Names {
			if matches[i] == NoMatch {
				matches[i] = vanished(old, survives, name)
			}
		}
	}
	return matches
}

// vanished returns the index of the vanished column to which a name is most relevant, or NoMatch.
func vanished(old []Column, survives map[int]bool, name string) int {
	best := NoMatch
	for i, c := range old {
		rank := slices.Index(c.Names, name)
		if rank < 0 || survives[c.Number] {
			continue
		}
		if best == NoMatch || rank < slices.Index(old[best].Names, name) {
			best = i
		}
	}
	return best
}
