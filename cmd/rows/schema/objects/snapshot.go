package objects

import (
	"cmp"
	"context"
	"encoding/binary"
	"hash/maphash"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/compute/sortorder"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file reads a Snapshot from the pages of the catalogs. It first makes an object of each row. Further catalogs then
// tell which objects are internal, what their wholes are, and what else belongs to their definitions.

// Snapshot has the permanent objects that users have created, and all schemas and shared objects.
type Snapshot map[ID]*Object

func (s Snapshot) sorted() []*Object {
	return slices.SortedFunc(maps.Values(s), func(a, b *Object) int { return cmp.Or(cmp.Compare(a.Label, b.Label), cmp.Compare(a.OID, b.OID)) })
}

// row has the stored values of a catalog's row, by column.
type row struct {
	columns []string
	values  [][]byte
}

func (r row) get(column string) []byte {
	if i := slices.Index(r.columns, column); i >= 0 {
		return r.values[i]
	}
	return nil
}

// number returns a boolean, a "char", a smallint or an OID; 0 for a column that was not read.
func (r row) number(column string) pg.Oid {
	var b [4]byte
	copy(b[:], r.get(column))
	return binary.LittleEndian.Uint32(b[:])
}

// numbers returns the first four bytes of each value.
func (r row) numbers() []int32 {
	numbers := make([]int32, len(r.values))
	for i, value := range r.values {
		var b [4]byte
		copy(b[:], value)
		numbers[i] = int32(binary.LittleEndian.Uint32(b[:]))
	}
	return numbers
}

var seed = maphash.MakeSeed()

func (r row) hash(column string) uint64 {
	return maphash.Comparable(seed, [2]string{column, string(r.get(column))})
}

// digest adds the values of a row, except for some columns, to the definition of an object, which may be nil.
// The definition is a sum of hashes, so that the order of the rows does not matter.
func (r row) digest(o *Object, except ...string) {
	for i := 0; o != nil && i < len(r.columns); i++ {
		if !slices.Contains(except, r.columns[i]) {
			o.definition += r.hash(r.columns[i])
		}
	}
}

// Read returns the objects of a database.
func Read(ctx context.Context, src pgcatalog.Source, at pg.LSN, db pg.Oid) (Snapshot, error) {
	reader, err := pgcatalog.OpenReader(ctx, src, at, db)
	if err != nil {
		return nil, err
	}
	_, stamped, err := sortorder.ReadStamp(ctx, reader)
	if err != nil {
		return nil, err
	}
	// scan reads some columns of a catalog. After an error it does nothing, and Read returns that error at its end.
	scan := func(catalog pg.Oid, list string, fn func(row)) {
		columns := strings.Fields(list)
		if err == nil && (catalog != publishedSchemas || reader.Major() >= 15) {
			err = reader.Scan(ctx, catalog, columns, func(values [][]byte) error { fn(row{columns, values}); return nil })
		}
	}
	s := Snapshot{}
	// Schemas, relations and types come before what they contain, so that a part finds its whole. The columns in describing
	// are read for other uses, and do not count towards a definition.
	for _, c := range catalogs {
		columns := strings.Join(append([]string{c.Name, c.Schema, c.parent, c.owner, c.ACL, c.compare}, describing[c.OID]...), " ")
		if c.OID != attributes && c.kind != "membership" {
			columns = "oid " + columns
		}
		scan(c.OID, columns, func(r row) {
			s.add(c, r, reader.Major())
			if o := s[ID{c.OID, r.number("oid"), 0}]; o != nil {
				s.describeBehavior(o, r)
			}
		})
	}
	const pgDepend, pgIndex, pgInherits, pgSubscriptionRel = 2608, 2610, 2611, 6102
	scan(pgDepend, "classid objid objsubid refclassid refobjid deptype", s.addDependency)
	scan(pgSubscriptionRel, "srsubid srrelid", s.addSubscription)
	scan(pgInherits, "inhrelid inhparent", s.addParent)
	scan(pgIndex, "indexrelid indisunique indnatts indnkeyatts", s.describeIndex)
	for _, p := range properties {
		scan(p.catalog, p.columns, func(r row) { r.digest(s[p.object(r)]) })
	}
	// An invalid index is not restored. Which index is the replica identity or the clustering index counts towards the
	// definition of its table.
	scan(pgIndex, "indisvalid indcheckxmin indexrelid indrelid indisreplident indisclustered", func(r row) {
		// A clone or branch marks indexes as invalid if its machine may sort text in another order, and is then stamped. Such
		// an index counts as valid, as it is in the private clone that pg_dump reads; see sortorder.Mark.
		marked := stamped && r.number("indcheckxmin") != 0
		if o := s[ID{Relations, r.number("indexrelid"), 0}]; o != nil && r.number("indisvalid") == 0 && !marked {
			o.Internal = true // pg_dump omits it
			if o.constraint != nil {
				o.constraint.Invalid = true
			}
		} else if r.number("indisreplident")+r.number("indisclustered") > 0 {
			withoutFlags := row{r.columns[2:], r.values[2:]}
			withoutFlags.digest(s[ID{Relations, r.number("indrelid"), 0}])
		}
	})
	for _, o := range s { // the parts of an extension's tables
		if whole := s[o.Whole]; whole != nil && whole.Internal && !o.Internal && o.Kind != "attribute" {
			o.Extension = whole.Extension
			o.Internal = true
		}
	}
	return s, err
}

// addParent takes a row of pg_inherits.
func (s Snapshot) addParent(r row) {
	if o := s[ID{Relations, r.number("inhrelid"), 0}]; o != nil {
		o.Parents = append(o.Parents, ID{Relations, r.number("inhparent"), 0})
	}
}

// describeIndex takes a row of pg_index, and keeps its values for Object.Number.
func (s Snapshot) describeIndex(r row) {
	if o := s[ID{Relations, r.number("indexrelid"), 0}]; o != nil {
		o.columns = slices.Concat(o.columns, r.columns)
		o.numbers = append(o.numbers, r.numbers()...)
	}
}

// CountChanges counts the rows of a system catalog that differ in a later snapshot.
func (s Snapshot) CountChanges(later Snapshot, catalog pg.Oid) (inserted, updated, deleted int64) {
	for id, o := range s {
		switch {
		case o.Catalog.OID != catalog:
		case later[id] == nil:
			deleted++
		case !o.equal(later[id]):
			updated++
		}
	}
	for id, o := range later {
		if o.Catalog.OID == catalog && s[id] == nil {
			inserted++
		}
	}
	return inserted, updated, deleted
}

// describeBehavior sets the fields by which a redefinition is recognized, from the object's row. The query of a view is
// in its rule _RETURN, so that counts for the view too.
func (s Snapshot) describeBehavior(o *Object, r row) {
	o.rowSecurity = [2]bool{r.number("relrowsecurity") != 0, r.number("relforcerowsecurity") != 0}
	o.arguments = string(r.get("proargtypes"))
	for column := range strings.FieldsSeq(o.Catalog.compare) {
		o.behavior += r.hash(column)
	}
	if o.Kind == "rule" && o.Name == "_RETURN" {
		s[o.Whole].behavior += o.behavior
	}
}

// addDependency takes a row of pg_depend, and completes the dependent object.
//
// That is internal if it is a member of an extension ('e'), a partition's share of a partitioned object ('P'), or a part
// of another object's implementation ('i'), except for the sequence of an identity column. Indexes, owned sequences,
// statistics objects and members of operator families also learn their wholes here.
func (s Snapshot) addDependency(r row) {
	id := ID{r.number("classid"), r.number("objid"), int16(r.number("objsubid"))}
	on := ID{r.number("refclassid"), r.number("refobjid"), 0}
	s.addContainer(id, on)
	o := s[id]
	if o == nil || id.Column != 0 {
		return
	}
	kind := rune(r.number("deptype"))
	if kind == 'e' || kind == 'P' || (kind == 'i' && o.Kind != "sequence") {
		o.Internal = true
	}
	if kind == 'e' {
		o.Extension = on
	}
	if o.Kind == "index" && on.Class == constraints {
		o.constraint = s[on]
	}
	if on.Class == Relations && (kind == 'a' || kind == 'i') && (o.Kind == "index" || o.Kind == "sequence" || o.Kind == "statistics object") {
		o.Whole = on
	}
	if whole := s[on]; whole != nil && o.Kind == FamilyMember && (whole.Kind == "operator family" || whole.Kind == "operator class") {
		o.Whole = on
	}
}

// add takes a row of a catalog of objects. It ignores what is built in or temporary.
func (s Snapshot) add(c *Catalog, r row, major pg.Major) {
	id := ID{c.OID, r.number("oid"), 0}
	if c.OID == attributes {
		id = ID{Relations, r.number("attrelid"), int16(r.number("attnum"))}
	}
	builtIn := id.OID < pg.FirstNormalOid && c.OID != schemas && !c.Shared
	if builtIn || id.Column < 0 || r.number("attisdropped") != 0 {
		return
	}
	// A row of pg_auth_members becomes a grant on its role, and no object of its own.
	if role, member := s[ID{roles, r.number("roleid"), 0}], s[ID{roles, r.number("member"), 0}]; role != nil && member != nil {
		role.Grants = append(role.Grants, Grant{Grantee: member.OID, Privilege: "MEMBER"})
		return
	}
	o := newObject(id, c, r, major)
	if c.OID == schemas && (strings.HasPrefix(o.Name, "pg_temp") || strings.HasPrefix(o.Name, "pg_toast")) {
		return
	}
	if c.Schema != "" {
		schema := s[ID{schemas, r.number(c.Schema), 0}]
		if schema == nil { // it is one of those
			return
		}
		o.Schema = schema.Name
	}
	o.Label = strings.TrimSpace(o.Kind + " " + o.Schema)
	if o.Name != "" {
		o.Label = o.Kind + " " + pgcatalog.RelName{Schema: o.Schema, Relation: o.Name}.String()
	}
	// c.parent is the catalog's column with the OID of the whole, if it has one.
	if c.parent == "" || s.joinWhole(o, r) {
		s[id] = o
	}
}

// newObject returns what an object's own row tells.
func newObject(id ID, c *Catalog, r row, major pg.Major) *Object {
	o := &Object{
		ID:         id,
		Catalog:    c,
		Kind:       cmp.Or(relationKinds[byte(r.number("relkind"))], c.kind),
		Owner:      r.number(c.owner),
		Internal:   r.number("contype") == 'n', // NOT NULL belongs to its column
		Inherited:  r.number("attinhcount") > 0 || r.number("coninhcount") > 0,
		columns:    r.columns,
		numbers:    r.numbers(),
		typed:      r.number("reloftype") != 0,
		nameDigest: r.hash(c.Name),
	}
	tabledef.Name(&o.Name)(r.get(c.Name))
	r.digest(o, append([]string{c.ACL}, describing[c.OID]...)...)
	o.Grants = grants(o, r.get(c.ACL), major)
	if c.Shared {
		o.Irrecoverable = "an undo runs inside one database"
	} else if r.number("relpersistence") == 'u' && (r.number("relkind") == 'r' || o.Kind == "sequence") {
		o.Irrecoverable = Unlogged
	}
	return o
}

// joinWhole completes an object whose row names its relation or type. It reports whether the snapshot keeps the object.
func (s Snapshot) joinWhole(o *Object, r row) bool {
	c := o.Catalog
	o.Whole = ID{Relations, r.number(c.parent), 0}
	if c.OID == labels || o.Whole.OID == 0 { // a part of an enum or of a domain
		o.Whole = ID{types, cmp.Or(o.Whole.OID, r.number("contypid")), 0}
	}
	whole := s[ID{o.Whole.Class, o.Whole.OID, int16(r.number("adnum"))}] // a default is named after its column
	switch {
	case whole == nil, whole.Kind == "index", whole.Kind == "sequence":
		return false
	case o.Name == "_RETURN": // the query of a view
		r.digest(whole)
	case c.OID == attributes && whole.Kind == "type":
		o.Label = "attribute" + strings.TrimPrefix(o.Label, o.Kind)
		o.Kind = "attribute"
	case c.OID == attributes && whole.typed:
		o.Inherited = true
	case o.Kind == "publication": // a table's place in it
		o.Label = cmp.Or(s[ID{publications, r.number("prpubid"), 0}], o).Label
	}
	o.Label += " of " + whole.Label
	return true
}
