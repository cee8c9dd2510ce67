package objects

import (
	"cmp"
	"slices"
)

// This file finds the objects whose behavior was replaced, in place or by a successor.

// Redefinition is a function, view, policy, default or trigger whose definition was replaced, or a table whose row
// security was. The two versions have different IDs if the object was dropped and created again.
type Redefinition struct {
	Old, New *Object
	Obstacle string // why it cannot be reverted, if so
}

// Label names what was redefined.
func (r Redefinition) Label() string {
	if r.New.Kind == "table" {
		return "the row security of " + r.New.Label
	}
	return "the definition of " + r.New.Label
}

// StandsIn reports whether a later snapshot still has the new definition.
func (r Redefinition) StandsIn(s Snapshot) bool {
	return s[r.New.ID] != nil && sameBehavior(r.New, s[r.New.ID])
}

var redefinableKinds = []string{"function", "view", "policy", "default", "trigger", "table"}

// sameBehavior compares two versions of an object, apart from their names, owners, comments and privileges. behavior is
// a hash of the defining catalog values. The Grants of a policy are its roles, so they do count.
func sameBehavior(a, b *Object) bool {
	switch a.Kind {
	case "table":
		return a.rowSecurity == b.rowSecurity
	case "policy":
		return a.behavior == b.behavior && slices.Equal(a.Grants, b.Grants)
	}
	return a.behavior == b.behavior
}

// Revertible returns the redefinitions that an undo can revert. The successor of a table normally keeps its own defaults,
// policies and triggers. If the undo empties such tables, those are included, although they may differ from the originals
// only in the OIDs that they refer to. The caller sets emptied for --empty-new-tables.
func (d *Difference) Revertible(emptied bool) []Redefinition {
	if emptied {
		return slices.Concat(d.Redefined, d.inSuccessors)
	}
	return d.Redefined
}

// findRedefinitions compares each altered object with its first version, and each destroyed one with its successor: the
// created object with the same label and, for a function, the same arguments. The result is in the order of the old OIDs.
func (c *comparison) findRedefinitions() {
	var list []Redefinition
	add := func(old, next *Object) {
		if next == nil || old.Internal || !slices.Contains(redefinableKinds, old.Kind) || sameBehavior(old, next) {
			return
		}
		r := Redefinition{Old: old, New: next}
		if c.interfered[old.ID] != nil || c.interfered[next.ID] != nil {
			r.Obstacle = "another transaction created or altered it in between"
		}
		list = append(list, r)
	}
	for id, o := range c.altered {
		add(c.Former[id], o)
	}
	successors := map[[2]string]*Object{}
	for _, o := range c.created {
		successors[[2]string{o.Label, o.arguments}] = o
	}
	for id, o := range c.destroyed {
		if o.Kind != "table" {
			add(cmp.Or(c.Former[id], o), successors[[2]string{o.Label, o.arguments}])
		}
	}
	slices.SortFunc(list, func(a, b Redefinition) int { return cmp.Compare(a.Old.OID, b.Old.OID) })
	for _, r := range list {
		if c.destroyed[r.Old.Whole] == nil {
			c.Redefined = append(c.Redefined, r)
		} else {
			c.inSuccessors = append(c.inSuccessors, r)
		}
	}
}
