package storecopy

// This file tells damage of the original from objects that its cluster has merely replaced.

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/backup"
	"everpage/backup/store"
)

const (
	damageRounds = 3 // in a row that must find a fault
	namedFaults  = 10
)

type fault struct {
	rounds int // in a row that have found it
	isGap  bool
}

// isFault reports whether an error is about an object, and not about a request.
func isFault(err error) bool { return store.IsDamage(err) || errors.Is(err, store.ErrTruncated) }

// note records a fault of the original.
func (u *update) note(err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	text := err.Error()
	_, isGap := errors.AsType[*backup.WALGap](err)
	u.faults[text] = fault{rounds: u.earlier[text].rounds + 1, isGap: isGap}
}

// confirmFaults asks for another round until all faults are proven to be damage.
func (u *update) confirmFaults() error {
	for text, f := range u.faults {
		if f.rounds < damageRounds {
			return fmt.Errorf("%w; the last one found: %s", errChanged, text)
		}
	}
	return nil
}

// unchanged is the outcome of an update that writes no root.
func unchanged(copied *survey) string {
	if copied.roots[top] == nil {
		return "the copy is incomplete, and nothing can be recovered from it yet"
	}
	return "the copy keeps its earlier state"
}

// damage returns the error of a round with confirmed faults.
func (u *update) damage(outcome string) error {
	texts := slices.Collect(maps.Keys(u.faults))
	remedy := `run "everpage verify" and "everpage backup now" to repair the original`
	if slices.ContainsFunc(texts, func(text string) bool { return u.faults[text].isGap }) {
		remedy += "\n" + gapRemedy
	}
	return fmt.Errorf("%w in the original, %s:\n  %s\n%s; %s", ErrDamaged, u.From, listFaults(texts), outcome, remedy)
}

// listFaults puts the first few texts on indented lines.
func listFaults(texts []string) string {
	slices.Sort(texts)
	if more := len(texts) - namedFaults; more > 0 {
		texts = append(texts[:namedFaults], fmt.Sprintf("and %d more", more))
	}
	return strings.Join(texts, "\n  ")
}
