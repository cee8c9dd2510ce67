package rights

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// Restriction reduces a clone to the rights that its roles still have.
type Restriction struct {
	// SQL is to be run by a superuser, as one transaction, in the database that the states were read for, with pg_catalog
	// as the search path. Equal states give equal text. It is empty if nothing has to change.
	SQL   string
	Notes []string // for the sessions
}

// Restrict returns the changes that leave every role with what it had then and still has today.
//
// The script changes the catalogs directly. DDL would wait for the locks of prepared transactions, fire event triggers,
// and run the input functions of user-defined types, all with a superuser's rights.
func Restrict(then, today *State) Restriction {
	r := &restrictor{then: then, today: today, cast: newCast(then, today), narrowed: map[[2]string]*access{}}
	r.cast.createRoles(&r.script)
	r.objects()
	for _, oid := range slices.Sorted(maps.Keys(then.tables)) {
		r.columns(oid)
		r.rowSecurity(oid)
	}
	if r.hasTreeCast {
		r.add("DELETE FROM pg_cast WHERE castsource = 'text'::regtype AND casttarget = 'pg_node_tree'::regtype")
	}
	r.cast.alterRoles(&r.script, then)
	return Restriction{r.text.String(), r.notes}
}

type script struct{ text strings.Builder }

func (s *script) add(format string, args ...any) { fmt.Fprintf(&s.text, format+";\n", args...) }

func oidArray(oids []pg.Oid) string {
	return "'{" + strings.ReplaceAll(strings.Trim(fmt.Sprint(oids), "[]"), " ", ",") + "}'::oid[]"
}

// keysOf returns the keys of two maps in order.
func keysOf[K cmp.Ordered, V any](a, b map[K]V) []K {
	keys := slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b))
	slices.Sort(keys)
	return slices.Compact(keys)
}

type restrictor struct {
	script
	then, today *State
	cast        *cast
	narrowed    map[[2]string]*access
	hasTreeCast bool
	notes       []string
}

// versions returns an object as it was and as it is.
func (r *restrictor) versions(id objectID) (old, now object) {
	now, _ = r.today.version(r.then, id)
	return r.then.objects[id], now
}

// objects changes owners and ACLs, with one statement for the objects of a catalog that get the same.
func (r *restrictor) objects() {
	updates := map[string][]pg.Oid{}
	assignments := map[*access]string{}
	for id := range r.then.objects {
		old, now := r.versions(id)
		a, c := r.narrow(old.access, now.access), id.catalog
		var set []string
		if a.owner != old.owner {
			set = append(set, fmt.Sprintf("%s = '%d'", c.owner, a.owner))
		}
		if a.key != old.key && a.kind != ownedKind {
			if assignments[a] == "" {
				assignments[a] = aclSQL(a.grants, a.owner)
			}
			set = append(set, c.acl+" = "+assignments[a])
		}
		switch {
		case old.invoker || !now.invoker:
		case c == pgProc:
			set = append(set, "prosecdef = false")
		default:
			set = append(set, "reloptions = ARRAY(SELECT o FROM unnest(reloptions) o WHERE o !~ '^security_invoker=') || 'security_invoker=true'::text")
		}
		if len(set) > 0 {
			update := "UPDATE " + c.name + " SET " + strings.Join(set, ", ")
			updates[update] = append(updates[update], old.oid)
		}
	}
	for _, update := range slices.Sorted(maps.Keys(updates)) {
		slices.Sort(updates[update])
		r.add("%s WHERE oid = ANY (%s)", update, oidArray(updates[update]))
	}
}

// narrow returns the owner and ACL of an object in the clone.
func (r *restrictor) narrow(old, now *access) *access {
	key := [2]string{old.key, now.key}
	if r.narrowed[key] == nil {
		owner := r.cast.byPair[ownerPair{old.owner, now.owner}].oid
		implied := func(p *principal) privileges { return granted(p.reach, old.kind.implied) }
		r.narrowed[key] = newAccess(old.kind, owner, r.intersect(old.grants, old.key != now.key, owner, old.of, now.of, implied))
	}
	return r.narrowed[key]
}

// intersect reduces each entry of an ACL to what its grantee has today. It then adds entries for the principals that have
// a privilege on both sides but by different routes, such as through PUBLIC then and through a group today. besides is
// what a principal has in the clone regardless of this ACL. The result is not nil.
func (r *restrictor) intersect(grants []grant, changed bool, owner pg.Oid, then, today func(reach) privileges, besides func(*principal) privileges) []grant {
	out := []grant{}
	for _, g := range grants {
		var grantee reach // that of PUBLIC
		if p := r.cast.byPair[ownerPair{g.grantee, g.grantee}]; p != nil {
			grantee = p.today.reach
		}
		if g.privileges &= today(grantee); g.privileges != 0 {
			out = append(out, g)
		}
	}
	candidates := r.cast.moved
	if changed {
		candidates = r.cast.all
	}
	for _, p := range candidates {
		missing := p.privileges(then(p.then.reach), today(p.today.reach)) &^ (granted(p.reach, out) | besides(p))
		if missing == 0 || p.attributes.Superuser {
			continue
		}
		missing |= missing >> grantOptionShift
		if i := slices.IndexFunc(out, func(g grant) bool { return g.grantee == p.oid && g.grantor == owner }); i >= 0 {
			out[i].privileges |= missing
		} else {
			out = append(out, grant{p.oid, owner, missing})
		}
	}
	return out
}

// columns changes the ACLs of a table's columns. A privilege on the table is one on each column.
func (r *restrictor) columns(oid pg.Oid) {
	was, is := r.then.tables[oid], r.today.tableOf(r.then, oid)
	for _, number := range keysOf(was.columnACLs, is.columnACLs) {
		if number > 0 && was.columnType(number) == 0 { // added since
			continue
		}
		oldGrants, nowGrants := was.columnACLs[number], is.columnACLs[number]
		if number > 0 && is.columnType(number) == 0 { // dropped since
			nowGrants = oldGrants
		}
		old, now := r.versions(objectID{catalog: pgClass, oid: oid})
		a := r.narrow(old.access, now.access)
		grants := r.intersect(oldGrants, old.key != now.key || !slices.Equal(oldGrants, nowGrants), a.owner,
			func(of reach) privileges { return (old.of(of) | granted(of, oldGrants)) & columnPrivileges },
			func(of reach) privileges { return (now.of(of) | granted(of, nowGrants)) & columnPrivileges },
			func(p *principal) privileges { return a.of(p.reach) })
		if !slices.Equal(grants, oldGrants) {
			r.add("UPDATE pg_attribute SET attacl = %s WHERE attrelid = '%d' AND attnum = %d", aclSQL(grants, a.owner), oid, number)
		}
	}
}
