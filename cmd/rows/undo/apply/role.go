package apply

import (
	"slices"
)

// This file decides which tables take part in the program, and which of them are written. That matters with
// plan.Options.Tables, since foreign keys lead from the selected tables to others.

// role is why a table is part of the program.
type role int

const (
	roleNone   role = iota
	roleParent      // its rows are not written, but tell whether a key still stands for the same row
	roleTarget
)

// link is a foreign key between the tables of two steps.
type link struct {
	*constraint
	from, to *step
}

func (all steps) links() (links []link) {
	for _, s := range all {
		for _, k := range s.foreignKeys {
			if k.parent.root == "" || k.child.root != s.now.oid {
				continue
			}
			if i := slices.IndexFunc(all, func(s *step) bool { return s.now.oid == k.parent.root }); i >= 0 {
				links = append(links, link{k, s, all[i]})
			}
		}
	}
	return links
}

// assignRoles extends the selected tables along foreign keys.
func (all steps) assignRoles(related bool) {
	links := all.links()
	spread := func(r role, reached func(link) (*step, bool)) {
		for again := true; again; {
			again = false
			for _, l := range links {
				if s, ok := reached(l); ok && s.role == roleNone {
					s.role, again = r, true
				}
			}
		}
	}
	ancestors := roleParent
	if related {
		ancestors = roleTarget
		spread(roleTarget, func(l link) (*step, bool) { return l.from, l.to.role != roleNone })
	}
	spread(ancestors, func(l link) (*step, bool) {
		return l.to, l.from.role != roleNone && l.restoresParents()
	})
}

// restoresParents reports whether the undo returns references together with rows that they referred to.
func (l link) restoresParents() bool {
	return l.from.addsKeys(l.child) && l.to.addsKeys(l.parent)
}
