package objectplan

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"everpage/cmd/internal/session"
)

// This file groups the pieces of a rescue into units. It keeps the units that went with the requested tables and schemas,
// and those that they need. What went is all that DROP ... CASCADE would remove.

// A unit is an object with its parts, such as a view with its triggers, comments and grants. It is created whole or not
// at all.
type unit struct {
	id            int
	object        objectID
	role          role
	needs         map[*unit]bool
	omissionTexts []string // what it lacks if it is created
}

// role says what happens to a unit that the destination lacks. One that the destination has is left alone.
type role string

const (
	roleRequiredTable role = "table"        // it gets rows, or was named; the rescue fails if it exists or cannot be created
	roleDependent     role = "dependent"    // it went with the tables, and is created if all that it needs is there
	rolePrerequisite  role = "prerequisite" // it is created if a created unit needs it
	roleExternal      role = "external"     // it is never created
	roleLost          role = "lost"         // it went with the tables, but cannot be created
)

// externalKinds are never created merely because something needs them: they have data, or connect to other servers.
var externalKinds = []string{"TABLE", "VIEW", "MATERIALIZED VIEW", "FOREIGN TABLE", "PUBLICATION", "SERVER", "FOREIGN DATA WRAPPER"}

func (u *unit) creatable() bool { return u.role != roleExternal && u.role != roleLost }

// addPieces adds the pieces of the whole database, and ties each part to its whole.
func (r *rescuer) addPieces(ctx context.Context) error {
	for id := range r.entryOf {
		r.pieceOf[id] = &piece{}
	}
	wholes, err := r.source.wholes(ctx, slices.Collect(maps.Keys(r.entryOf)))
	if err != nil {
		return err
	}
	for part, whole := range wholes {
		if r.inCascade[whole] || !r.inCascade[part] { // what went from a table that remains is a unit of its own
			r.pieceOf[part].whole = r.pieceOf[whole]
		}
	}
	for _, e := range r.entries {
		r.addEntry(e)
		if e.kind == "INDEX ATTACH" { // it goes with either of its indexes
			r.pieceOfEntry[e.id].whole = r.dependency(e, 0)
		}
	}
	return nil
}

// unitOf returns the unit of a piece's outermost whole, and makes it on first use.
func (r *rescuer) unitOf(p *piece) *unit {
	for p.whole != nil {
		p = p.whole
	}
	if r.units[p] == nil {
		r.units[p] = &unit{id: p.entry.id, object: p.entry.object, role: r.roleOf(p.entry), needs: map[*unit]bool{}}
	}
	return r.units[p]
}

func (r *rescuer) roleOf(e *entry) role {
	named := e.object.class == relationClass && slices.Contains(r.Tables, e.object.oid)
	switch {
	case named, e.kind == "TABLE" && r.inCascade[e.object]:
		return roleRequiredTable
	case r.inCascade[e.object]:
		return roleDependent
	case slices.Contains(externalKinds, e.kind):
		return roleExternal
	}
	return rolePrerequisite
}

// addLostColumns adds a unit for each column that a remaining table loses with a dropped type. A rescue does not restore
// such a column, and what used it cannot return before it does.
func (r *rescuer) addLostColumns(ctx context.Context) error {
	byNumber := func(a, b objectID) int { return cmp.Or(cmp.Compare(a.oid, b.oid), cmp.Compare(a.column, b.column)) }
	for _, o := range slices.SortedFunc(maps.Keys(r.inCascade), byNumber) {
		if o.column == wholeObject || r.inCascade[relationID(o.oid)] {
			continue
		}
		users, err := r.source.dropCascade(ctx, o)
		if err != nil {
			return err
		}
		// Units have the IDs of their entries. A column has no entry, so it takes an unused ID.
		r.lastID++
		lost := &unit{id: r.lastID, object: o, role: roleLost}
		r.use(lost)
		for user := range users {
			if p := r.pieceOf[user]; p != nil && r.unitOf(p).creatable() {
				r.unitOf(p).needs[lost] = true
			}
		}
	}
	return nil
}

// selectUnits sets r.usedUnits, removes the pieces that will never be created, and reads the names of the rest.
func (r *rescuer) selectUnits(ctx context.Context) (err error) {
	for _, p := range r.pieces {
		u := r.unitOf(p)
		for _, needed := range p.needs {
			if u.creatable() && r.unitOf(needed) != u {
				u.needs[r.unitOf(needed)] = true
			}
		}
	}
	for _, u := range r.units {
		if r.inCascade[u.object] {
			r.use(u)
		}
	}
	r.pieces = slices.DeleteFunc(r.pieces, func(p *piece) bool { return !r.usedUnits[r.unitOf(p)] || !r.unitOf(p).creatable() })

	var named []objectID
	for u := range r.usedUnits {
		named = append(named, u.object)
	}
	for _, p := range r.pieces {
		if p.entry.isObject() {
			named = append(named, p.entry.object)
		}
	}
	r.namings, err = r.source.namings(ctx, named)
	return err
}

// use adds a unit to r.usedUnits, with all that it needs.
func (r *rescuer) use(u *unit) {
	if r.usedUnits[u] {
		return
	}
	r.usedUnits[u] = true
	for needed := range u.needs {
		r.use(needed)
	}
}

// findOmissions sets unit.omissionTexts.
func (r *rescuer) findOmissions(ctx context.Context) error {
	for _, p := range r.pieces {
		omits, err := r.source.omissions(ctx, p.entry)
		if err != nil {
			return err
		}
		u := r.unitOf(p)
		u.omissionTexts = append(u.omissionTexts, omits...)
	}
	return nil
}

// omissions returns the data of an object that its definition does not bring back, other than the rows of a table.
//
// That is the value of an unlogged sequence, and the user's rows in the configuration tables of an extension, which the
// WHERE clauses in extcondition select.
func (s *source) omissions(ctx context.Context, e *entry) (list []string, err error) {
	switch e.kind {
	case "SEQUENCE": // that of an unlogged table starts again with its table
		return s.texts(ctx, `SELECT format('the value of unlogged sequence %s, which is not in the WAL', oid::regclass)
			FROM pg_class s WHERE oid = $1::oid AND relpersistence = 'u' AND NOT EXISTS (SELECT FROM pg_depend JOIN pg_class t ON t.oid = refobjid
				WHERE (classid, objid, refclassid) = (s.tableoid, s.oid, t.tableoid) AND t.relpersistence = 'u')`, e.object.oid)
	case "EXTENSION":
		tables, err := session.Query(ctx, s.conn, `SELECT c.oid::regclass, condition
			FROM pg_extension x, unnest(extconfig, extcondition) t (oid, condition) JOIN pg_class c USING (oid)
			WHERE x.oid = $1::oid AND relkind <> 'S' ORDER BY c.oid`, e.object.oid)
		if err != nil {
			return nil, err
		}
		for _, t := range tables {
			rows, err := session.Query(ctx, s.conn, "SELECT WHERE EXISTS (SELECT FROM "+t[0]+" "+t[1]+"\n)")
			if err != nil {
				return nil, err
			}
			if len(rows) > 0 {
				list = append(list, "the rows of the extension's table "+t[0]+", which --append brings back")
			}
		}
	}
	return list, nil
}
