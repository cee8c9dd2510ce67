// Package counting tells from the updates of a column whether the application counts with it.
//
// A difference can be added back to a counter, but not to a status or a reference, and all three are numbers. The history
// has no statements, so "SET n = n + 1" must be recognized by its effect: the same difference, from different values.
//
//	selected: 100 to 90, 250 to 240                 counts: both lost 10
//	selected: 7 to 0, others: 4 to 5, 5 to 6, 6 to 7  counts: the application adds 1
//	selected: 1 to 6, 3 to 6, others: 6 to 2        does not: the values were assigned
//	selected: 1 to 31, 2 to 32, others: 31 to 61    does not: each is the next number of a sequence
//
// The answer decides only what a report offers. No row is written because of it.
package counting

import (
	"cmp"
	"math/big"
	"regexp"
	"slices"

	"everpage/wal/pg"
)

// Update is what one update of a row did to the column.
type Update struct {
	Commit   pg.LSN
	Selected bool     // its transaction is to be undone
	Old, New *big.Rat // they may be equal
	Changed  []int    // all columns that it changed
}

func (u Update) difference() *big.Rat { return new(big.Rat).Sub(u.New, u.Old) }

const (
	// minSelectedStarts is how many values the selected transactions must have changed by one difference. They are one
	// operation, and assigning a constant never changes two values alike.
	minSelectedStarts = 2
	// minOtherStarts is the same for unrelated transactions. It is higher, because a status often takes two equal steps.
	minOtherStarts = 3
	// minShare is the part of the changes that must have the size of that difference. The others may reset the counter.
	minShare = 0.75
)

var codeName = regexp.MustCompile(`(?i:(status|state|stage|phase|type|kind|priority|severity|(^|_)(id|code|step|role|mode|tier))$)|[a-z]I[dD]$`)

// IsCode reports whether the name of a column shows a status or a reference. A status that goes from 1 to 2, 3 and 4 leaves
// the same history as a counter, so only its name can tell.
func IsCode(name string) bool { return codeName.MatchString(name) }

// Shown reports whether the updates of some rows show a column counting. They do if the selected updates or the others
// repeat a difference, or if the column is a version number. A column that follows a sequence never counts.
func Shown(updates []Update) bool {
	var selected, others []Update
	for _, u := range updates {
		switch {
		case u.Old.Cmp(u.New) == 0:
		case u.Selected:
			selected = append(selected, u)
		default:
			others = append(others, u)
		}
	}
	if followsSequence(slices.Concat(selected, others)) {
		return false
	}
	return repeatsDifference(selected, minSelectedStarts) || repeatsDifference(others, minOtherStarts) || countsUpdates(updates)
}

// repeatsDifference reports whether most changes go up or down by one amount, and whether one of the two directions was
// taken from enough different values.
func repeatsDifference(changes []Update, minStarts int) bool {
	size := func(u Update) string { return new(big.Rat).Abs(u.difference()).String() }
	bySize := map[string]int{}
	starts := map[string]map[string]bool{} // by difference
	for _, u := range changes {
		bySize[size(u)]++
		difference := u.difference().String()
		if starts[difference] == nil {
			starts[difference] = map[string]bool{}
		}
		starts[difference][u.Old.String()] = true
	}
	return slices.ContainsFunc(changes, func(u Update) bool {
		usual := float64(bySize[size(u)]) >= minShare*float64(len(changes))
		return usual && len(starts[u.difference().String()]) >= minStarts
	})
}

// countsUpdates recognizes the version number of a row. Every update adds 1 to it, although they are about different things:
// of two updates, each changed a column that the other did not.
func countsUpdates(updates []Update) bool {
	if !allAddOne(updates) {
		return false
	}
	exceeds := func(a, b Update) bool {
		return slices.ContainsFunc(a.Changed, func(column int) bool { return !slices.Contains(b.Changed, column) })
	}
	return slices.ContainsFunc(updates, func(u Update) bool {
		first := updates[0]
		return u.Old.Cmp(first.Old) != 0 && exceeds(u, first) && exceeds(first, u)
	})
}

// followsSequence recognizes a reference to the newest row of another table, such as a page's latest revision. Each change
// stores a higher number than any before it. If rows are edited in the order of their creation, the differences are equal.
func followsSequence(changes []Update) bool {
	slices.SortFunc(changes, func(a, b Update) int { return cmp.Or(cmp.Compare(a.Commit, b.Commit), a.New.Cmp(b.New)) })
	for i, u := range changes {
		if u.New.Cmp(u.Old) < 0 || (i > 0 && u.New.Cmp(changes[i-1].New) <= 0) {
			return false
		}
	}
	return !allAddOne(changes) // that is the counter of a single row
}

func allAddOne(updates []Update) bool {
	one := big.NewRat(1, 1)
	return !slices.ContainsFunc(updates, func(u Update) bool { return u.difference().Cmp(one) != 0 })
}
