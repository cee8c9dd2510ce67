package rights

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// principal is a role of the clone. It gets what one role had then and another has today. For an ordinary role these are
// the same. An object whose owner has changed is given to a new role that stands for both owners, so that neither can
// act as its owner alone, and a view or function runs with the rights that they have in common.
type principal struct {
	oid         pg.Oid
	then, today side
	attributes  Attributes
	// hasMembers is set if other principals are members of this one. Being a superuser or bypassing row security on one
	// side does not count then: the members would inherit what is granted in its place.
	hasMembers bool
	reach      reach // in the clone
}

// side is a role at one of the two times.
type side struct {
	oid pg.Oid
	Attributes
	reach reach
}

// moved reports whether the principal's place among the roles differs between then, today and the clone.
func (p *principal) moved() bool {
	return p.then.oid != p.today.oid || p.then.Attributes != p.today.Attributes ||
		!maps.Equal(p.then.reach, p.today.reach) || !maps.Equal(p.then.reach, p.reach)
}

// privileges returns what the principal may have, given the privileges that ACLs give it on each side.
func (p *principal) privileges(then, today privileges) privileges {
	switch {
	case p.hasMembers:
	case p.then.Superuser:
		return today
	case p.today.Superuser:
		return then
	}
	return then & today
}

// relationTo returns the relation to another principal that p may have.
func (p *principal) relationTo(q *principal) relation {
	then, today := p.then.reach[q.then.oid], p.today.reach[q.today.oid]
	if !p.hasMembers && q.then.Superuser == q.today.Superuser {
		if p.then.Superuser {
			then = anyRelation
		}
		if p.today.Superuser {
			today = anyRelation
		}
	}
	return then & today
}

type ownerPair struct{ then, today pg.Oid }

// cast is the set of principals.
type cast struct {
	major   pg.Major
	all     []*principal // groups before their members, once the memberships are settled
	moved   []*principal
	byPair  map[ownerPair]*principal
	byThen  map[pg.Oid][]*principal
	byToday map[pg.Oid][]*principal
	members map[pg.Oid]map[pg.Oid]relation // in the clone
}

func newCast(then, today *State) *cast {
	c := &cast{
		major: then.Major, byPair: map[ownerPair]*principal{}, byThen: map[pg.Oid][]*principal{}, byToday: map[pg.Oid][]*principal{},
		members: map[pg.Oid]map[pg.Oid]relation{},
	}
	pairs := map[ownerPair]bool{}
	for oid := range then.Roles {
		pairs[ownerPair{oid, oid}] = true
	}
	for id, old := range then.objects {
		pairs[ownerPair{old.owner, old.owner}] = true
		if now, exists := today.version(then, id); exists {
			pairs[ownerPair{old.owner, now.owner}] = true
		}
	}
	was, is := then.graph(then), today.graph(then)
	unused := pg.Oid(1<<32 - 1)
	for _, pair := range slices.SortedFunc(maps.Keys(pairs), func(a, b ownerPair) int {
		return cmp.Or(cmp.Compare(a.then, b.then), cmp.Compare(a.today, b.today))
	}) {
		p := &principal{oid: pair.then}
		p.then = side{pair.then, then.Roles[pair.then].Attributes, was.of(pair.then)}
		p.today = side{pair.today, today.Roles[pair.today].Attributes, is.of(pair.today)}
		if _, exists := today.Roles[pair.today]; !exists {
			p.today.Inherit = p.then.Inherit
		}
		if pair.then != pair.today {
			for unused--; then.Roles[unused].Oid != 0; {
				unused--
			}
			p.oid = unused
		}
		p.attributes = p.then.intersect(p.today.Attributes)
		c.all, c.byPair[pair] = append(c.all, p), p
		c.byThen[pair.then], c.byToday[pair.today] = append(c.byThen[pair.then], p), append(c.byToday[pair.today], p)
	}
	c.settleMemberships(then, c.byPair[ownerPair{was.owner, is.owner}])
	return c
}

// near returns the other principals that p is a member of on at least one side.
func (c *cast) near(p *principal) (list []*principal) {
	for oid := range p.then.reach {
		list = append(list, c.byThen[oid]...)
	}
	for oid := range p.today.reach {
		list = append(list, c.byToday[oid]...)
	}
	return slices.DeleteFunc(list, func(q *principal) bool { return q == p })
}

// settleMemberships keeps the memberships that still hold, and adds direct ones where a role reaches another on both
// sides, but by different paths.
func (c *cast) settleMemberships(then *State, databaseOwner *principal) {
	for _, p := range c.all {
		for _, q := range c.near(p) {
			q.hasMembers = q.hasMembers || p.then.reach[q.then.oid]&p.today.reach[q.today.oid] != 0
		}
	}
	graph := func() *graph {
		if databaseOwner == nil {
			return newGraph(c.members, c.major, public, false)
		}
		return newGraph(c.members, c.major, databaseOwner.oid, databaseOwner.attributes.Inherit)
	}
	for _, p := range c.all {
		for group, how := range then.members[p.oid] {
			if q := c.byPair[ownerPair{group, group}]; q != nil {
				c.grant(p, q, how&p.relationTo(q))
			}
		}
	}
	kept := graph()
	for _, p := range c.all {
		kept.of(p.oid)
	}
	for _, p := range c.all {
		for _, q := range c.near(p) {
			if how := p.relationTo(q); how&^kept.of(p.oid)[q.oid] != 0 && q.oid != pgDatabaseOwner && !p.attributes.Superuser {
				c.grant(p, q, how)
			}
		}
	}
	final := graph()
	for _, p := range c.all {
		p.reach = final.of(p.oid)
	}
	slices.SortStableFunc(c.all, func(a, b *principal) int { return cmp.Compare(len(a.reach), len(b.reach)) })
	c.moved = slices.DeleteFunc(slices.Clone(c.all), func(p *principal) bool { return !p.moved() })
}

// grant adds a membership, unless the major version cannot express it without giving more.
func (c *cast) grant(p, q *principal, how relation) {
	if c.major < grantOptionsSince {
		if !p.attributes.Inherit {
			how &^= inherit
		} else if how&inherit == 0 {
			return
		}
	}
	if how != 0 {
		addMember(c.members, p.oid, q.oid, how)
	}
}

// createRoles adds the principals that stand for two owners.
func (c *cast) createRoles(s *script) {
	for _, p := range c.all {
		if a := p.attributes; p.then.oid != p.today.oid {
			s.add(`INSERT INTO pg_authid (oid, rolname, rolsuper, rolinherit, rolcreaterole, rolcreatedb, rolreplication, rolbypassrls, rolcanlogin, rolconnlimit)
				VALUES ('%d', '%s', %t, %t, %t, %t, %t, %t, false, -1)`,
				p.oid, fmt.Sprintf("everpage_owner_%d_%d", p.then.oid, p.today.oid), a.Superuser, a.Inherit, a.CreateRole, a.CreateDB, a.Replication, a.BypassRLS)
		}
	}
}

// alterRoles changes memberships and attributes. Attributes come last, and in one statement: the role that runs the
// script may be among those that are no longer superusers.
func (c *cast) alterRoles(s *script, then *State) {
	var attributes []string
	for _, p := range c.all {
		old, now := then.members[p.oid], c.members[p.oid]
		for _, group := range keysOf(old, now) {
			how := now[group]
			if how == old[group] {
				continue
			}
			s.add("DELETE FROM pg_auth_members WHERE member = '%d' AND roleid = '%d'", p.oid, group)
			switch {
			case how == 0:
			case c.major < grantOptionsSince:
				s.add("INSERT INTO pg_auth_members (member, roleid, grantor, admin_option) VALUES ('%d', '%d', '%d', %t)", p.oid, group, bootstrapSuperuser, how&admin != 0)
			default:
				s.add(`INSERT INTO pg_auth_members (oid, member, roleid, grantor, admin_option, inherit_option, set_option)
					VALUES (pg_nextoid('pg_auth_members', 'oid', 'pg_auth_members_oid_index'), '%d', '%d', '%d', %t, %t, %t)`,
					p.oid, group, bootstrapSuperuser, how&admin != 0, how&inherit != 0, how&setRole != 0)
			}
		}
		if a := p.attributes; p.oid == p.then.oid && a != p.then.Attributes {
			attributes = append(attributes, fmt.Sprintf("('%d'::oid, %t, %t, %t, %t, %t, %t)", p.oid, a.Superuser, a.Inherit, a.CreateRole, a.CreateDB, a.Replication, a.BypassRLS))
		}
	}
	if len(attributes) > 0 {
		s.add(`UPDATE pg_authid SET rolsuper = a, rolinherit = b, rolcreaterole = c, rolcreatedb = d, rolreplication = e, rolbypassrls = f
			FROM (VALUES %s) v (id, a, b, c, d, e, f) WHERE oid = id`, strings.Join(attributes, ", "))
	}
}
