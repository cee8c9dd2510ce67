package rights

import (
	"maps"
	"slices"

	"everpage/wal/pg"
)

// Lost reports whether a role has lost a right on the objects of then between the states before and after. The rights
// of the owners of views and functions count if the role has a privilege on these, or another such owner has.
func Lost(role pg.Oid, then, before, after *State) bool {
	return lost(role, then, before, after, before.usedBy(role, then))
}

// MayHaveLost is Lost, but errs on the side of true: all that runs with its owner's rights counts. A role can also reach
// it without a privilege, through a trigger or a superuser's view.
func MayHaveLost(role pg.Oid, then, today *State) bool {
	return lost(role, then, then, today, then.definers(then))
}

// definers returns the objects of then that run something with their owners' rights in s.
func (s *State) definers(then *State) map[objectID]object {
	all := map[objectID]object{}
	for id, was := range then.objects {
		if o, _ := s.version(then, id); o.definer != 0 || was.definer != 0 {
			o.definer |= was.definer
			all[id] = o
		}
	}
	return all
}

// usedBy returns the definers that a role can use, itself or through the owners of other ones.
func (s *State) usedBy(role pg.Oid, then *State) map[objectID]object {
	g, rest, used := s.graph(then), s.definers(then), map[objectID]object{}
	actors, seen := slices.Collect(maps.Keys(g.of(role))), map[pg.Oid]bool{}
	for i := 0; i < len(actors); i++ {
		actor := actors[i]
		if seen[actor] {
			continue
		}
		seen[actor] = true
		for id, o := range rest {
			has := o.of(g.of(actor))
			if id.catalog == pgClass {
				for _, grants := range s.tableOf(then, id.oid).columnACLs {
					has |= granted(g.of(actor), grants)
				}
			}
			if has&o.definer == 0 {
				continue
			}
			used[id] = o
			delete(rest, id)
			if id.oid >= firstNormalOid { // everybody can use built-in views, but they lead to no user's objects
				actors = append(actors, o.owner, then.objects[id].owner)
			}
		}
	}
	return used
}

func lost(role pg.Oid, then, before, after *State, definers map[objectID]object) bool {
	if after.Roles[role].Superuser {
		return false
	}
	was, is := before.graph(then), after.graph(then)
	actors := map[pg.Oid]bool{}
	for reached := range was.of(role) {
		actors[reached] = true
	}
	for id, old := range definers {
		actors[old.owner], actors[then.objects[id].owner] = true, true
		if now, exists := after.version(then, id); exists && (old.owner != now.owner || now.invoker && !old.invoker) {
			return true
		}
	}
	type change struct{ old, now *access }
	changes := map[change]bool{}
	for id := range then.objects {
		old, _ := before.version(then, id)
		if now, exists := after.version(then, id); exists && old.key != now.key {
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
		_, exists := after.version(then, objectID{catalog: pgClass, oid: oid})
		if !exists || before.tableOf(then, oid).columnACLs == nil && !after.tableOf(then, oid).rowSecurity {
			continue
		}
		for actor := range actors {
			if lostOnTable(before.viewOf(then, oid, actor, was), after.viewOf(then, oid, actor, is)) {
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

func (s *State) viewOf(then *State, table, role pg.Oid, g *graph) view {
	o, _ := s.version(then, objectID{catalog: pgClass, oid: table})
	return view{s.tableOf(then, table), o.access, s.Roles[role].Attributes, g.of(role)}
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
