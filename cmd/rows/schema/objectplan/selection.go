package objectplan

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
)

// A unit is an object with its parts, such as a view with its triggers, comments and grants. It is created whole or not
// at all.
type unit struct {
	id     int // of its entry
	object objectID
	role   role
	needs  map[*unit]bool
	omits  []string // what it lacks if it is created
}

// role says what happens to a unit that the destination lacks. One that the destination has is left alone.
type role string

const (
	roleTable        role = "table"        // it gets rows, or was named; the rescue fails if it exists or cannot be created
	roleDependent    role = "dependent"    // it went with the tables, and is created if all that it needs is there
	rolePrerequisite role = "prerequisite" // it is created if a created unit needs it
	roleExternal     role = "external"     // it is never created
	roleLost         role = "lost"         // it went with the tables, but cannot be created
)

// externalKinds are never created merely because something needs them: they have data, or connect to other servers.
var externalKinds = []string{"TABLE", "VIEW", "MATERIALIZED VIEW", "FOREIGN TABLE", "PUBLICATION", "SERVER", "FOREIGN DATA WRAPPER"}

// selection picks what a rescue needs from the definitions of a whole database.
type selection struct {
	source   *source
	entries  []*entry
	byID     map[int]*entry
	byObject map[objectID]*entry
	lastID   int

	roots   []objectID            // the named tables and schemas
	dropped map[objectID]bool     // what goes with them
	wholes  map[objectID]objectID // see source.wholes
	units   map[*entry]*unit      // by the entry of the object itself
	used    []*unit               // what went with the tables, and what that needs
}

// selectDefinitions selects from entries what went with the roots.
func selectDefinitions(ctx context.Context, from *source, entries []*entry, roots []objectID) (_ *selection, err error) {
	s := &selection{source: from, roots: roots, byID: map[int]*entry{}, byObject: map[objectID]*entry{}, units: map[*entry]*unit{}}
	if s.dropped, err = from.cascade(ctx, roots...); err != nil {
		return nil, err
	}
	if err := s.index(ctx, entries); err != nil {
		return nil, err
	}
	if s.wholes, err = from.wholes(ctx, slices.Collect(maps.Keys(s.byObject))); err != nil {
		return nil, err
	}
	return s, s.findUnits(ctx)
}

func (s *selection) add(e *entry) {
	if e.id == 0 {
		s.lastID++
		e.id = s.lastID
	}
	s.entries, s.byID[e.id] = append(s.entries, e), e
	if e.object.class != noClass {
		s.byObject[e.object] = e
	}
}

// index takes pg_dump's entries, and adds those that it does not write.
func (s *selection) index(ctx context.Context, entries []*entry) error {
	for _, e := range entries {
		s.lastID = slices.Max(append([]int{s.lastID, e.id}, e.dependencies...))
	}
	if err := s.source.identifyUserMappings(ctx, entries); err != nil {
		return err
	}
	public, err := s.source.publicSchema(ctx)
	if err != nil {
		return err
	}
	if public != nil {
		s.add(public)
	}
	for _, e := range entries {
		if public != nil && (e.object == public.object || (e.object.class == noClass && e.schema == "" && e.tag == "SCHEMA public")) {
			continue
		}
		if public != nil && e.schema == "public" {
			e.dependencies = append(e.dependencies, public.id)
		}
		s.add(e)
	}
	return s.source.queryObjects(ctx, inlineQuery, slices.Collect(maps.Keys(s.dropped)), func(o objectID, r []string) {
		if whole := s.byObject[objectID{r[0], r[1], "0"}]; whole != nil && !s.dropped[whole.object] && s.byObject[o] == nil {
			s.add(&entry{object: o, sql: r[2], postData: true, dependencies: []int{whole.id}})
		}
	})
}

// wholeOf returns the entry that e is a part of, or nil if e stands for a unit.
func (s *selection) wholeOf(e *entry) *entry {
	if e.object.class == noClass {
		if len(e.dependencies) == 0 {
			return nil
		}
		return s.byID[e.dependencies[0]]
	}
	whole := s.byObject[s.wholes[e.object]]
	if whole != nil && s.dropped[e.object] && !s.dropped[whole.object] {
		return nil // it was dropped from a table that remains
	}
	return whole
}

func (s *selection) unitOf(e *entry) *unit {
	if whole := s.wholeOf(e); whole != nil {
		return s.unitOf(whole)
	}
	if s.units[e] == nil {
		s.units[e] = &unit{id: e.id, object: e.object, role: s.roleOf(e), needs: map[*unit]bool{}}
	}
	return s.units[e]
}

func (s *selection) roleOf(e *entry) role {
	switch {
	case e.kind == "TABLE" && s.dropped[e.object], e.object.class == relationClass && slices.Contains(s.roots, e.object):
		return roleTable
	case s.dropped[e.object]:
		return roleDependent
	case slices.Contains(externalKinds, e.kind):
		return roleExternal
	}
	return rolePrerequisite
}

func (u *unit) creatable() bool { return u.role != roleExternal && u.role != roleLost }

func (s *selection) findUnits(ctx context.Context) error {
	for _, e := range s.entries {
		u := s.unitOf(e)
		for _, id := range e.dependencies {
			// A foreign key comes after the indexes of all partitions that it refers to, but needs none of them.
			if d := s.byID[id]; d != nil && d.kind != "INDEX ATTACH" && u.creatable() && s.unitOf(d) != u && s.unitOf(d).object.class != noClass {
				u.needs[s.unitOf(d)] = true
			}
		}
	}
	seen := map[*unit]bool{}
	var use func(*unit)
	use = func(u *unit) {
		if !seen[u] {
			seen[u], s.used = true, append(s.used, u)
			for needed := range u.needs {
				use(needed)
			}
		}
	}
	// A table that remains loses its columns of a dropped type. What used such a column cannot return before it does.
	for _, o := range slices.SortedFunc(maps.Keys(s.dropped), func(a, b objectID) int { return strings.Compare(a.oid+" "+a.column, b.oid+" "+b.column) }) {
		if o.column == "0" || s.dropped[relationID(o.oid)] {
			continue
		}
		users, err := s.source.cascade(ctx, o)
		if err != nil {
			return err
		}
		s.lastID++
		lost := &unit{id: s.lastID, object: o, role: roleLost}
		use(lost)
		for user := range users {
			if e := s.byObject[user]; e != nil && s.unitOf(e).creatable() {
				s.unitOf(e).needs[lost] = true
			}
		}
	}
	for _, u := range s.units {
		if s.dropped[u.object] {
			use(u)
		}
	}
	slices.SortFunc(s.used, func(a, b *unit) int { return cmp.Compare(a.id, b.id) })
	return nil
}

// ordered returns the entries that may have to run, in the order in which they do.
func (s *selection) ordered() (preData, postData []*entry) {
	used := map[*unit]bool{}
	for _, u := range s.used {
		used[u] = u.creatable()
	}
	var attach, last []*entry
	indexed := 0 // the entries of postData up to the last index
	for _, e := range s.entries {
		switch {
		case !used[s.unitOf(e)], e.kind == "INDEX ATTACH" && s.unitOf(e).role == roleTable && s.joinsExisting(e):
		case e.kind == "TABLE ATTACH" && s.joinsExisting(e):
			attach = append(attach, e)
		case e.kind == "ACL", e.kind == "DEFAULT ACL", s.byID[s.unitOf(e).id].kind == "EVENT TRIGGER":
			last = append(last, e)
		case e.postData:
			if postData = append(postData, e); e.kind == "CONSTRAINT" || e.kind == "INDEX" || e.kind == "INDEX ATTACH" {
				indexed = len(postData)
			}
		default:
			preData = append(preData, e)
		}
	}
	// A partition joins an existing table once it has its rows and indexes. The table's triggers then do not fire, and
	// the table adopts those indexes instead of building others.
	return preData, slices.Concat(postData[:indexed], attach, postData[indexed:], last)
}

// joinsExisting reports whether e attaches something to a table that this rescue does not create.
func (s *selection) joinsExisting(e *entry) bool {
	return slices.ContainsFunc(e.dependencies, func(id int) bool {
		d := s.byID[id]
		return d != nil && d.kind == "TABLE" && s.unitOf(d).role != roleTable
	})
}

// sequenceValue returns the statement that gives a sequence the value that it has on the source.
func (s *source) sequenceValue(ctx context.Context, identity string) (string, error) {
	rows, err := session.Query(ctx, s.conn, "SELECT last_value, is_called FROM "+identity)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("SELECT setval(%s, %s, %t);", session.Literal(identity), session.Literal(rows[0][0]), rows[0][1] == "t"), nil
}
