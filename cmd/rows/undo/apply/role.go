package apply

import (
	"slices"
)

// This file decides which tables take part in the program, and which of them are written. That matters with
// plan.Options.Tables, since foreign keys lead from the selected tables to others.
//
// For example, the transactions deleted customers, their orders and the items of those, and only orders is selected.
// Then customers is a parent, and items is left out. With plan.Options.Related, all three are targets.

// role is why a table is part of the program.
type role int

const (
	roleNone   role = iota // it is left out
	roleParent             // its rows are not written, but tell whether a key still stands for the same row
	roleTarget             // its selected rows are written
)

func (s *step) isWritten() bool     { return s.role == roleTarget }
func (s *step) hasStagedRows() bool { return s.role != roleNone }

// link is a foreign key between the tables of two steps.
type link struct {
	*constraint
	childStep, parentStep *step
}

// links returns the foreign keys of which both tables have steps.
func (all steps) links() (links []link) {
	for _, s := range all {
		for _, k := range s.foreignKeys {
			// Both steps list a foreign key, so it is taken from the child's. A former key has no parent here if that
			// has no rows in the undo, or if a present key stands for it.
			if !k.parent.exists() || !s.isTableOf(k.child) {
				continue
			}
			if i := slices.IndexFunc(all, func(s *step) bool { return s.dest.oid == k.parent.rootOID }); i >= 0 {
				links = append(links, link{k, s, all[i]})
			}
		}
	}
	return links
}

// assignRoles extends the selected tables, which are targets already, along foreign keys.
//
//   - With related, their descendants become targets. So do all ancestors whose lost rows any of these may need.
//   - Without it, those ancestors become parents.
func (all steps) assignRoles(related bool) {
	links := all.links()
	down := func(l link) (*step, bool) { return l.childStep, l.parentStep.hasStagedRows() }
	up := func(l link) (*step, bool) { return l.parentStep, l.childStep.hasStagedRows() && l.restoresParents() }
	if related {
		spread(links, roleTarget, down)
		spread(links, roleTarget, up)
	} else {
		spread(links, roleParent, up)
	}
}

// spread gives a role to further steps until nothing changes. For each link, follow returns the step at one end, and
// whether the role extends to it. A step that has a role keeps it.
func spread(links []link, r role, follow func(link) (next *step, reached bool)) {
	for again := true; again; {
		again = false
		for _, l := range links {
			if s, reached := follow(l); reached && s.role == roleNone {
				s.role = r
				again = true
			}
		}
	}
}

// restoresParents reports whether the undo returns references together with rows that they referred to.
func (l link) restoresParents() bool {
	return l.childStep.addsKeys(l.child) && l.parentStep.addsKeys(l.parent)
}
