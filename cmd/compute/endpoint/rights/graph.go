package rights

import "everpage/wal/pg"

// OIDs of the bootstrap superuser and of predefined roles (pg_authid.dat).
const (
	public             pg.Oid = 0
	bootstrapSuperuser pg.Oid = 10
	pgDatabaseOwner    pg.Oid = 6171
	pgReadAllData      pg.Oid = 6181
	pgWriteAllData     pg.Oid = 6182
	pgMaintain         pg.Oid = 6337
)

// grantOptionsSince is the major version in which INHERIT and SET became options of each membership.
const grantOptionsSince = 16

// relation is what a role may do with another one.
type relation uint8

const (
	member relation = 1 << iota
	inherit
	setRole
	admin

	anyRelation = member | inherit | setRole | admin
)

// reach holds a role's relations to other roles, direct or not, and to itself.
type reach map[pg.Oid]relation

// has reports whether the role has the privileges of another role or of PUBLIC.
func (r reach) has(role pg.Oid) bool { return role == public || r[role]&inherit != 0 }

// graph computes the reach of roles, regardless of who is a superuser. It is not safe for concurrent use.
type graph struct {
	members map[pg.Oid]map[pg.Oid]relation
	owner   pg.Oid   // of the database, and so an implicit member of pg_database_owner
	asOwner relation // its relation to that role
	known   map[pg.Oid]reach
}

func newGraph(members map[pg.Oid]map[pg.Oid]relation, major pg.Major, owner pg.Oid, ownerInherits bool) *graph {
	g := &graph{members: members, owner: owner, asOwner: member | setRole, known: map[pg.Oid]reach{}}
	if ownerInherits || major >= grantOptionsSince {
		g.asOwner |= inherit
	}
	return g
}

// graph returns the memberships of s in the database of then, which keeps its owner if it was dropped.
func (s *State) graph(then *State) *graph {
	d, ok := s.DatabaseByOid(then.database)
	if !ok {
		d, _ = then.DatabaseByOid(then.database)
	}
	return newGraph(s.members, s.Major, d.Owner, s.Roles[d.Owner].Inherit)
}

func (g *graph) of(role pg.Oid) reach {
	if r, ok := g.known[role]; ok {
		return r
	}
	r := reach{role: member | inherit | setRole}
	g.known[role] = r
	follow := func(group pg.Oid, direct relation) {
		r[group] |= direct
		for beyond, further := range g.of(group) {
			// The admin option of any role that it is a member of counts (is_admin_of_role).
			r[beyond] |= further & (direct | admin)
		}
	}
	for group, direct := range g.members[role] {
		follow(group, direct)
	}
	if role == g.owner && role != public {
		follow(pgDatabaseOwner, g.asOwner)
	}
	return r
}
