package rights

import (
	"maps"
	"slices"

	"everpage/wal/pg"
)

// Lost reports whether a role may have lost a right on the objects of then between the states before and after. It errs
// on the side of true: what the role does through the views and functions of other owners counts, whether or not it
// may use them.
func Lost(role pg.Oid, then, before, after *State) bool {
	if after.Roles[role].Superuser {
		return false
	}
	was, is := before.graph(then), after.graph(then)
	actors := map[pg.Oid]bool{}
	for reached := range was.of(role) {
		actors[reached] = true
	}
	type change struct{ old, now *access }
	changes := map[change]bool{}
	for id := range then.objects {
		old, existed := before.lookup(id)
		now, exists := after.lookup(id)
		if then.objects[id].definer {
			actors[then.objects[id].owner] = true
		}
		if !existed || !exists {
			continue
		}
		if old.definer {
			actors[old.owner] = true
		}
		if old.definer && old.owner != now.owner || now.invoker && !old.invoker {
			return true
		}
		if old.key != now.key {
			changes[change{old.access, now.access}] = true
		}
	}
	// A superuser has lost nothing, and neither has a role that was gone already.
	maps.DeleteFunc(actors, func(actor pg.Oid, _ bool) bool {
		_, existed := before.Roles[actor]
		return !existed || after.Roles[actor].Superuser
	})
	for actor := range actors {
		old, now := was.of(actor), is.of(actor)
		had := before.Roles[actor].Attributes
		has, exists := after.Roles[actor]
		if !exists || had.intersect(has.Attributes) != had {
			return true
		}
		for group, how := range old {
			if how&^now[group] != 0 {
				return true
			}
		}
		for c := range changes {
			if c.old.of(old)&^c.now.of(now) != 0 || old.has(c.old.owner) && !now.has(c.now.owner) {
				return true
			}
		}
	}
	for oid := range then.tables {
		old, now := before.tables[oid], after.tables[oid]
		if old == nil || now == nil || old.columnACLs == nil && !now.rowSecurity {
			continue
		}
		for actor := range actors {
			if lostOnTable(before.viewOf(oid, actor, was), after.viewOf(oid, actor, is)) {
				return true
			}
		}
	}
	return false
}

// view is a table as a role sees it.
type view struct {
	*table
	access *access
	role   Attributes
	reach  reach
}

func (s *State) viewOf(table, role pg.Oid, g *graph) view {
	return view{s.tables[table], s.objects[objectID{catalog: pgClass, oid: table}].access, s.Roles[role].Attributes, g.of(role)}
}

// unfiltered reports whether row security does not apply to the role (check_enable_rls).
func (v view) unfiltered() bool {
	return !v.rowSecurity || v.role.Superuser || v.role.BypassRLS || !v.forced && v.reach.has(v.access.owner)
}

// rules are those of the policies that apply to the role.
func (v view) rules(permissive bool) (rules []rule) {
	for _, p := range v.policies {
		if p.permissive == permissive && p.appliesTo(v.reach) {
			rules = append(rules, p.rule)
		}
	}
	return rules
}

func lostOnTable(old, now view) bool {
	for number, grants := range old.columnACLs {
		dropped := number > 0 && now.columnType(number) == 0
		if !dropped && granted(old.reach, grants)&^(now.access.of(now.reach)|granted(now.reach, now.columnACLs[number])) != 0 {
			return true
		}
	}
	within := func(some, all []rule) bool {
		return !slices.ContainsFunc(some, func(r rule) bool { return !slices.Contains(all, r) })
	}
	return !now.unfiltered() && (old.unfiltered() || !within(old.rules(true), now.rules(true)) || !within(now.rules(false), old.rules(false)))
}
