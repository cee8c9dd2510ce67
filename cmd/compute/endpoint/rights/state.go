// Package rights compares what roles could do at a past moment with what they can do today. Both are read from the
// system catalogs without a server. Restrict produces the SQL that reduces a clone of the moment to the intersection.
//
// Objects are identified by OID. One that was dropped since keeps its privileges and policies of the moment, which are
// then evaluated for the memberships that still exist. A dropped partition is bounded by its parent, if that still exists.
package rights

import (
	"time"

	"everpage/wal/pg"
)

// State holds the roles and databases of a cluster at one LSN, and the objects of at most one database. It is immutable
// once it has been read.
type State struct {
	Major     pg.Major
	Roles     map[pg.Oid]Role
	Databases []Database

	members   map[pg.Oid]map[pg.Oid]relation // direct memberships, by member and role
	database  pg.Oid                         // whose objects these are; zero if none were read
	objects   map[objectID]object
	tables    map[pg.Oid]*table
	functions *functions
}

// Role is a row of pg_authid.
type Role struct {
	Oid  pg.Oid
	Name string
	Attributes
	CanLogin        bool
	ConnectionLimit int       // negative: none
	Secret          string    // a SCRAM verifier or an MD5 hash; empty without a password
	ValidUntil      time.Time // of the password; zero: for ever
}

// Attributes are the attributes of a role that matter once it has logged in.
type Attributes struct {
	Superuser, Inherit, CreateRole, CreateDB, Replication, BypassRLS bool
}

// intersect returns the attributes that both have. Being a superuser implies all but Inherit.
func (a Attributes) intersect(b Attributes) Attributes {
	both := func(x, y bool) bool { return x && (y || b.Superuser) || y && a.Superuser && !b.Superuser }
	return Attributes{
		Superuser: a.Superuser && b.Superuser, Inherit: a.Inherit && b.Inherit,
		CreateRole: both(a.CreateRole, b.CreateRole), CreateDB: both(a.CreateDB, b.CreateDB),
		Replication: both(a.Replication, b.Replication), BypassRLS: both(a.BypassRLS, b.BypassRLS),
	}
}

// Database is a row of pg_database.
type Database struct {
	Oid              pg.Oid
	Name             string
	Owner            pg.Oid
	AllowConnections bool
	ConnectionLimit  int // negative: none
}

// Role finds a role by name.
func (s *State) Role(name string) (Role, bool) {
	for _, r := range s.Roles {
		if r.Name == name {
			return r, true
		}
	}
	return Role{}, false
}

// Database finds a database by name.
func (s *State) Database(name string) (Database, bool) {
	for _, d := range s.Databases {
		if d.Name == name {
			return d, true
		}
	}
	return Database{}, false
}

// DatabaseByOid finds a database by its OID.
func (s *State) DatabaseByOid(oid pg.Oid) (Database, bool) {
	for _, d := range s.Databases {
		if d.Oid == oid {
			return d, true
		}
	}
	return Database{}, false
}

// MemberOf reports whether a role is, or is a direct or indirect member of, the named role. Being a superuser does not
// count, as in pg_hba.conf.
func (s *State) MemberOf(role pg.Oid, name string) bool {
	group, ok := s.Role(name)
	return ok && s.graph(s).of(role)[group.Oid]&member != 0
}

// CanSetRole reports whether memberships allow a role to SET ROLE to another.
func (s *State) CanSetRole(role, to pg.Oid) bool { return s.graph(s).of(role)[to]&setRole != 0 }

// objectID identifies an object. A configuration parameter goes by its name, because its row comes and goes with grants.
type objectID struct {
	catalog *catalog
	oid     pg.Oid
	name    string
}

// object is anything that has an owner or privileges.
type object struct {
	oid pg.Oid
	*access
	// definer has the privileges whose use runs something with the owner's rights: a SECURITY DEFINER function, a view
	// that is not security_invoker, a rule, or the trigger of a foreign key.
	definer privileges
	// invoker is set for a function or view that runs with the rights of its user.
	invoker bool
}

// table holds what a relation has beyond an object's owner and privileges.
type table struct {
	name        string
	parent      pg.Oid // of a partition
	rowSecurity bool
	forced      bool
	policies    []policy
	columnTypes []pg.Oid // from column 1 on; zero for a dropped column
	columnACLs  map[int16][]grant
}

// columnType is zero if there is no such user column.
func (t *table) columnType(number int16) pg.Oid {
	if t == nil || number < 1 || int(number) > len(t.columnTypes) {
		return 0
	}
	return t.columnTypes[number-1]
}

// version returns an object of then as it is in s. One that was dropped stays as it was, and bound is false. But a
// dropped partition has the owner and ACL of its nearest surviving ancestor, whose rows it holds.
func (s *State) version(then *State, id objectID) (o object, bound bool) {
	if o, ok := s.objects[id]; ok {
		return o, true
	}
	o = then.objects[id]
	switch id.catalog {
	case pgParameterACL:
		return object{access: newAccess(parameterKind, bootstrapSuperuser, nil)}, true
	case pgClass:
		for t := then.tables[id.oid]; t != nil && t.parent != 0; t = then.tables[t.parent] {
			if parent, ok := s.objects[objectID{catalog: pgClass, oid: t.parent}]; ok {
				o.access = parent.access
				return o, true
			}
		}
	}
	return o, false
}

// tableOf is version for what else a relation has. A dropped partition loses its column privileges to its ancestor's ACL.
func (s *State) tableOf(then *State, oid pg.Oid) *table {
	if t := s.tables[oid]; t != nil {
		return t
	}
	t := *then.tables[oid]
	if _, bound := s.version(then, objectID{catalog: pgClass, oid: oid}); bound {
		t.columnACLs = nil
	}
	return &t
}
