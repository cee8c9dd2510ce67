package migration

import (
	"cmp"
	"maps"
	"slices"

	"everpage/cmd/rows/schema/objects"
	"everpage/wal/pg"
)

// This file decides the outcomes of rollbacks. It goes from the newest to the oldest, as if it undid them one by one,
// because several may have renamed the same object.

// Situation is what the outcomes depend on, besides the rollbacks.
type Situation struct {
	Net    *objects.Difference // of all selected transactions
	Now    objects.Snapshot
	Revert bool // the undo reverts replaced definitions, and renames (--revert-definitions)
	Named  bool // the user has named the table of the records, so all of them return
}

// Decision is what an undo does about rollbacks.
type Decision struct {
	Withheld  []pg.TransactionID // the rollbacks whose records stay deleted
	Returning []Return           // the others
	Renames   Renames
}

// Return is a rollback whose records are planned to return. They match the schema only if nothing is Lasting, and all
// that is Lost comes back.
type Return struct {
	Rollback
	Lasting []*objects.Object // they stay as the rollback left them
	Lost    []string          // the labels of the objects that it dropped, and of the definitions that it replaced
}

// decider has the state of Decide. Its maps have only the names that differ from today's.
type decider struct {
	Situation
	past  map[objects.ID]string // the names just after the current rollback
	names map[objects.ID]string // the names after the renames that are reverted so far
}

// effects sorts what a rollback did by what an undo can do about it.
type effects struct {
	undone   bool              // the undo takes back some of it in any case
	lasting  []*objects.Object // created or altered, and the undo keeps that
	renamed  []*objects.Object
	oldNames map[objects.ID]string // of renamed
}

// Decide takes the result of FindRollbacks. A rollback's records are withheld only if the tool can safely run its
// migrations again: some of its DDL lasts, the undo takes back none, and its transaction did nothing else. Otherwise they
// are planned to return. The renames of one rollback are reverted together or not at all.
func Decide(rollbacks []Rollback, s Situation) (decision Decision) {
	d := &decider{Situation: s, past: map[objects.ID]string{}, names: map[objects.ID]string{}}
	for _, r := range slices.Backward(rollbacks) {
		e := d.effectsOf(r.ddl)
		maps.Copy(d.past, e.oldNames)
		if !d.Revert || !d.canRevert(e) {
			e.lasting = append(e.lasting, e.renamed...)
			e.oldNames = nil
		}
		// onlyDDL says that the DDL is in the records' own transaction, which wrote no other rows.
		if len(e.lasting) > 0 && r.onlyDDL && !e.undone && !d.Named {
			decision.Withheld = append(decision.Withheld, r.Writers...)
			continue
		}
		decision.Returning = append(decision.Returning, Return{Rollback: r, Lasting: e.lasting, Lost: d.lostBy(r.ddl)})
		maps.Copy(d.names, e.oldNames)
	}
	slices.Reverse(decision.Withheld)
	for id, name := range d.names {
		if o := d.Now[id]; o.Name != name {
			decision.Renames = append(decision.Renames, Rename{Object: o, Whole: d.Now[o.Whole], To: name})
		}
	}
	slices.SortFunc(decision.Renames, func(a, b Rename) int { return cmp.Compare(a.Label(), b.Label()) })
	return decision
}

// lostBy returns Return.Lost. The labels are those of the whole undo, since another rollback may have renamed an object.
// An unlogged table is not listed: only its rows cannot be restored.
func (d *decider) lostBy(ddl *objects.Difference) (labels []string) {
	lost := map[objects.ID]bool{}
	for _, o := range ddl.Destroyed {
		lost[o.ID] = o.Irrecoverable != objects.Unlogged
	}
	for _, r := range ddl.Redefined {
		lost[r.Old.ID] = true
	}
	for _, o := range d.Net.Destroyed {
		if lost[o.ID] {
			labels = append(labels, o.Label)
		}
	}
	for _, r := range d.Net.Redefined {
		if lost[r.Old.ID] {
			labels = append(labels, r.Label())
		}
	}
	return labels
}

// effectsOf sorts the DDL of one rollback:
//
//   - What it dropped or revoked is undone.
//   - A definition that it replaced is undone with Revert, and otherwise lasts.
//   - What it created lasts. The parts of a new table are not listed separately.
//   - An object that it altered is renamed, or lasts for another change, or both.
//
// It ignores what no longer stands, as when the tool has run the migration again.
func (d *decider) effectsOf(ddl *objects.Difference) effects {
	e := effects{undone: ddl.Restores(), oldNames: map[objects.ID]string{}}
	redefined := map[objects.ID]bool{}
	for _, r := range ddl.Redefined {
		redefined[r.New.ID] = true
		if d.Revert {
			e.undone = true
		} else if r.StandsIn(d.Now) {
			e.lasting = append(e.lasting, r.New)
		}
	}
	created, dropped := objects.Labels(ddl.Created), objects.Labels(ddl.Destroyed)
	for _, o := range ddl.Created {
		if o.Kind == "view" && slices.Contains(dropped, o.Label) { // unless it is redefined, it is as it was
			continue
		}
		if d.Now[o.ID] != nil && !redefined[o.ID] && slices.Contains(created, o.Label) {
			e.lasting = append(e.lasting, o)
		}
	}
	for _, o := range ddl.Altered {
		// o is the object as the rollback left it. old is nil if the rollback dropped it and created it again.
		old, now := ddl.Former[o.ID], d.Now[o.ID]
		if o.Internal || o.Inherited { // it follows another object
			continue
		}
		if now == nil { // if a later selected transaction dropped it, it returns as it was at first
			e.undone = true
			continue
		}
		if old != nil && old.Name != o.Name && cmp.Or(d.past[o.ID], now.Name) == o.Name {
			e.renamed = append(e.renamed, o)
			e.oldNames[o.ID] = old.Name
		}
		changed := old == nil || (!old.SameApartFromName(o) && !old.SameApartFromName(now))
		if changed && !redefined[o.ID] {
			e.lasting = append(e.lasting, o)
		}
	}
	return e
}

// canRevert reports whether all renames of a rollback can be reverted. Each object must still have its new name, and its
// old one must be free. Neither may be that of a destroyed object, which would return under it or take this object for
// its successor.
func (d *decider) canRevert(e effects) bool {
	for _, renamed := range e.renamed {
		o, to := d.Now[renamed.ID], e.oldNames[renamed.ID]
		// renameForms lacks the kinds of object that an undo cannot rename.
		if renameForms[o.Kind] == "" || cmp.Or(d.names[o.ID], o.Name) != renamed.Name {
			return false
		}
		for _, other := range d.Now {
			if other != o && o.SharesNamespace(other) && cmp.Or(e.oldNames[other.ID], d.names[other.ID], other.Name) == to {
				return false
			}
		}
		for _, lost := range d.Net.Destroyed {
			if o.SharesNamespace(lost) && (lost.Name == to || lost.Name == o.Name) {
				return false
			}
		}
	}
	return true
}
