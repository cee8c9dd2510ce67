package rights

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"

	"everpage/wal/pg"
)

// policy is a row of pg_policy.
type policy struct {
	name string
	rule
	roles []pg.Oid
	needs []dependency
}

// rule is what a policy does. Its expressions are node trees, or empty if they are absent.
type rule struct {
	command      byte
	permissive   bool
	using, check string
	bodies       string // digests of the functions that the expressions call, directly or not
}

// dependency is a row of pg_depend.
type dependency struct {
	catalog, oid pg.Oid
	column       int16
}

// Values of polcmd.
const (
	forAll    = '*'
	forSelect = 'r'
	forInsert = 'a'
	forDelete = 'd'
)

func (p policy) appliesTo(r reach) bool { return slices.ContainsFunc(p.roles, r.has) }

// sourceLocation finds the positions in a statement's text, which servers ignore when they read a tree.
var sourceLocation = regexp.MustCompile(` :(location|stmt_location|stmt_len) -?\d+`)

// expression normalizes a node tree, so that a policy that was created again compares equal.
func expression(tree []byte) string { return sourceLocation.ReplaceAllString(string(tree), " :$1 -1") }

const (
	boolConst = "{CONST :consttype 16 :consttypmod -1 :constcollid 0 :constlen 1 :constbyval true :constisnull false :location -1 :constvalue 1 "
	trueTree  = boolConst + "[ 1 0 0 0 0 0 0 0 ]}"
	falseTree = boolConst + "[ 0 0 0 0 0 0 0 0 ]}"
)

// and combines the expressions of two permissive policies. An absent one permits nothing.
func and(a, b string) string {
	switch {
	case a == "" || b == "":
		return ""
	case a == b || b == trueTree:
		return a
	case a == trueTree:
		return b
	}
	return "{BOOLEXPR :boolop and :args (" + a + " " + b + ") :location -1}"
}

// both returns the permissive rule that permits what a and b both do, and false if that is nothing.
func both(a, b rule) (rule, bool) {
	r := rule{command: a.command, permissive: true}
	if a.command == forAll {
		r.command = b.command
	} else if b.command != forAll && b.command != a.command {
		return r, false
	}
	if r.command != forInsert {
		r.using = and(a.using, b.using)
	}
	if r.command != forSelect && r.command != forDelete {
		r.check = and(cmp.Or(a.check, a.using), cmp.Or(b.check, b.using))
	}
	return r, r.using != "" || r.check != ""
}

// scoped is a rule and the principals that it applies to.
type scoped struct {
	rule
	everybody bool
	some      []*principal // in the order of cast.all
}

func (s scoped) equal(o scoped) bool {
	return s.rule == o.rule && s.everybody == o.everybody && slices.Equal(s.some, o.some)
}

// scope lists the policies of a table on one side. Whoever bypasses them there gets a policy that permits everything.
func (r *restrictor) scope(t *table, owner pg.Oid, policies []policy, sideOf func(*principal) side) (permissive, restrictive []scoped) {
	open := rule{command: forAll, permissive: true, using: trueTree}
	if !t.rowSecurity {
		return []scoped{{rule: open, everybody: true}}, nil
	}
	where := func(applies func(*principal, side) bool) []*principal {
		return slices.DeleteFunc(slices.Clone(r.cast.all), func(p *principal) bool {
			return p.attributes.Superuser || p.attributes.BypassRLS || !applies(p, sideOf(p))
		})
	}
	permissive = []scoped{{rule: open, some: where(func(p *principal, s side) bool {
		return !p.hasMembers && (s.Superuser || s.BypassRLS) || !t.forced && s.reach.has(owner)
	})}}
	for _, policy := range policies {
		s := scoped{rule: policy.rule, everybody: slices.Contains(policy.roles, public)}
		if !s.everybody {
			s.some = where(func(_ *principal, s side) bool { return policy.appliesTo(s.reach) })
		}
		if policy.permissive {
			permissive = append(permissive, s)
		} else {
			restrictive = append(restrictive, s)
		}
	}
	return permissive, restrictive
}

// rowSecurity makes a row of a table pass only if it passes the policies of then and those of today. PostgreSQL combines
// permissive policies with OR, so the clone gets one for each pair of an old and a current one. It gets the restrictive
// policies of both sides.
func (r *restrictor) rowSecurity(oid pg.Oid) {
	was := r.then.tables[oid]
	is := cmp.Or(r.today.tables[oid], was)
	if !was.rowSecurity && !is.rowSecurity || r.sameRowSecurity(oid, was, is) {
		return
	}
	old, now := r.versions(objectID{catalog: pgClass, oid: oid})
	oldPermissive, policies := r.scope(was, old.owner, was.policies, func(p *principal) side { return p.then })
	nowPermissive, nowRestrictive := r.scope(is, now.owner, r.applicable(was, is), func(p *principal) side { return p.today })
	for _, s := range nowRestrictive {
		if !slices.ContainsFunc(policies, s.equal) {
			policies = append(policies, s)
		}
	}
	for _, a := range oldPermissive {
		if slices.ContainsFunc(nowPermissive, a.equal) { // it includes all pairs that it is part of
			policies = append(policies, a)
			continue
		}
		for _, b := range nowPermissive {
			if rule, ok := both(a.rule, b.rule); ok && !slices.ContainsFunc(oldPermissive, b.equal) {
				policies = append(policies, scoped{rule, a.everybody && b.everybody, common(a, b)})
			}
		}
	}
	r.add("UPDATE pg_class SET relrowsecurity = true, relforcerowsecurity = %t WHERE oid = '%d'", was.forced || is.forced, oid)
	r.replacePolicies(oid, policies)
}

func common(a, b scoped) []*principal {
	switch {
	case a.everybody:
		return b.some
	case b.everybody:
		return a.some
	}
	return slices.DeleteFunc(slices.Clone(a.some), func(p *principal) bool { return !slices.Contains(b.some, p) })
}

// sameRowSecurity reports whether the table's policies can stay as they are.
func (r *restrictor) sameRowSecurity(oid pg.Oid, was, is *table) bool {
	old, now := r.versions(objectID{catalog: pgClass, oid: oid})
	samePolicy := func(a, b policy) bool { return a.rule == b.rule && slices.Equal(a.roles, b.roles) }
	if was.rowSecurity != is.rowSecurity || was.forced != is.forced || old.owner != now.owner || !slices.EqualFunc(was.policies, is.policies, samePolicy) {
		return false
	}
	for _, p := range r.cast.moved {
		same := func(f func(view) bool) bool {
			then := f(view{was, old.access, p.then.Attributes, p.then.reach})
			return then == f(view{was, old.access, p.today.Attributes, p.today.reach}) && then == f(view{was, old.access, p.attributes, p.reach})
		}
		if !same(view.unfiltered) {
			return false
		}
		for _, policy := range was.policies {
			if !same(func(v view) bool { return policy.appliesTo(v.reach) }) {
				return false
			}
		}
	}
	return true
}

// applicable returns today's policies of a table. One that refers to an object or column that the clone lacks, or to a
// function that has another body there, lets no row pass.
func (r *restrictor) applicable(was, is *table) []policy {
	policies := slices.Clone(is.policies)
	for i := range policies {
		p := &policies[i]
		if is == was || !slices.ContainsFunc(p.needs, r.lacks) { // the former if the table was dropped
			continue
		}
		r.notes = append(r.notes, fmt.Sprintf("policy %q on table %q refers to an object that was created or redefined after the target, so it rejects all rows", p.name, was.name))
		for _, tree := range []*string{&p.using, &p.check} {
			if *tree != "" {
				*tree = falseTree
			}
		}
	}
	return policies
}

func (r *restrictor) lacks(d dependency) bool {
	i := slices.IndexFunc(allCatalogs, func(c *catalog) bool { return c.oid == d.catalog })
	if i < 0 {
		return true
	}
	if _, exists := r.then.objects[objectID{catalog: allCatalogs[i], oid: d.oid}]; !exists {
		return true
	}
	if d.catalog == pgProc.oid {
		return r.then.functions.digest(d.oid) != r.today.functions.digest(d.oid)
	}
	today := cmp.Or(r.today.tables[d.oid], r.then.tables[d.oid])
	return d.column > 0 && r.then.tables[d.oid].columnType(d.column) != today.columnType(d.column)
}

func (r *restrictor) replacePolicies(table pg.Oid, policies []scoped) {
	if !r.hasTreeCast { // pg_node_tree has no input function
		r.hasTreeCast = true
		r.add(`INSERT INTO pg_cast (oid, castsource, casttarget, castfunc, castcontext, castmethod)
			VALUES (pg_nextoid('pg_cast', 'oid', 'pg_cast_oid_index'), 'text'::regtype, 'pg_node_tree'::regtype, 0, 'e', 'b')`)
	}
	existing := fmt.Sprintf("ARRAY(SELECT oid FROM pg_policy WHERE polrelid = '%d')", table)
	r.add("DELETE FROM pg_depend WHERE classid = '%d' AND objid = ANY (%s)", pgPolicy, existing)
	r.add("DELETE FROM pg_shdepend WHERE dbid = '%d' AND classid = '%d' AND objid = ANY (%s)", r.then.database, pgPolicy, existing)
	r.add("DELETE FROM pg_policy WHERE polrelid = '%d'", table)
	tree := func(text string) string {
		if text == "" {
			return "NULL"
		}
		return fmt.Sprintf("convert_from(decode('%x', 'hex'), getdatabaseencoding())::pg_node_tree", text)
	}
	for i, p := range policies {
		if roles := p.roles(); len(roles) > 0 {
			r.add(`INSERT INTO pg_policy (oid, polname, polrelid, polcmd, polpermissive, polroles, polqual, polwithcheck)
				VALUES (pg_nextoid('pg_policy', 'oid', 'pg_policy_oid_index'), 'everpage_%d', '%d', '%c', %t, %s, %s, %s)`,
				i+1, table, p.command, p.permissive, oidArray(roles), tree(p.using), tree(p.check))
		}
	}
	r.add(`INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
		SELECT '%d', oid, 0, '%d', polrelid, 0, 'a' FROM pg_policy WHERE polrelid = '%d'`, pgPolicy, pgClass.oid, table)
}

// roles returns polroles. Principals that inherit from another one in the list are left out.
func (s scoped) roles() (oids []pg.Oid) {
	if s.everybody {
		return []pg.Oid{public}
	}
	for _, p := range s.some {
		if !slices.ContainsFunc(oids, p.reach.has) {
			oids = append(oids, p.oid)
		}
	}
	return oids
}
