package objects

import (
	"cmp"
	"context"
	"encoding/binary"
	"hash/maphash"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/sortorder"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// ID identifies an object as pg_depend does.
type ID struct {
	Class, OID pg.Oid
	Column     int16
}

// Object is a row of a system catalog. Its texts are in the database's encoding.
type Object struct {
	ID
	Catalog      *Catalog
	Kind, Label  string // such as "table" and "table public.users"
	Schema, Name string
	Whole        ID   // the relation or type that it is a part of, if any
	Internal     bool // it comes and goes with another object, as a row type or a member of an extension does
	Owner        pg.Oid
	Grants       []Grant

	Irrecoverable string // why an undo cannot restore it or its data, if so
	Gaps          []Gap

	definition  uint64  // a digest
	behavior    uint64  // a digest of Catalog.compare alone, and of the query of a view
	arguments   string  // of a function, as stored
	rowSecurity [2]bool // enabled, forced
	containers  []ID    // the types and columns whose values can contain its own
}

// FamilyMember is the kind of an operator's or function's place in an operator family.
const FamilyMember = "member of an operator family"

// Unlogged is a value of Object.Irrecoverable.
const Unlogged = "it is unlogged, so its contents are not in the WAL"

// Grant is a privilege of a role, or of PUBLIC if Grantee is 0. Memberships and the roles of a policy count as grants.
type Grant struct {
	Grantee   pg.Oid
	Privilege string
	Option    bool // it is the grant option for the privilege
}

func (o *Object) equal(p *Object) bool {
	return o != nil && p != nil && o.definition == p.definition && slices.Equal(o.Grants, p.Grants)
}

// Catalog describes a system catalog of objects by the names of its columns.
type Catalog struct {
	OID                 pg.Oid
	kind                string
	Name, Schema        string
	parent              string // the relation or type
	owner, ACL, compare string
	Shared              bool
}

// OIDs of system catalogs.
const (
	Relations pg.Oid = 1259

	attributes, types, functions, schemas, labels            pg.Oid = 1249, 1247, 1255, 2615, 3501
	roles, databases, publications, publishedSchemas         pg.Oid = 1260, 1262, 6104, 6237
	subscriptions, searchConfigurations, policies, languages pg.Oid = 6100, 3602, 3256, 2612
)

// catalogs has schemas, relations and types before what they contain.
var catalogs = []*Catalog{
	{schemas, "schema", "nspname", "", "", "nspowner", "nspacl", "", false},
	{Relations, "table", "relname", "relnamespace", "", "relowner", "relacl",
		"relkind relpersistence relrowsecurity relforcerowsecurity relreplident relispartition reltablespace reloptions reloftype relam", false},
	{types, "type", "typname", "typnamespace", "", "typowner", "typacl", "typnotnull typdefault", false},
	{attributes, "column", "attname", "", "attrelid", "", "attacl",
		"attnum attisdropped atttypid atttypmod attnotnull attidentity attgenerated attcollation attstorage attstattarget attcompression attoptions attfdwoptions", false},
	{functions, "function", "proname", "pronamespace", "", "proowner", "proacl",
		"proargtypes proargdefaults prosrc prosqlbody provolatile prosecdef proconfig proisstrict proleakproof proparallel procost prorows", false},
	{2604, "default", "", "", "adrelid", "", "", "adnum adbin", false},
	{2606, "constraint", "conname", "", "conrelid", "", "", "contypid contype convalidated condeferrable condeferred", false},
	{2620, "trigger", "tgname", "", "tgrelid", "", "", "tgenabled tgfoid tgtype tgargs tgattr tgqual", false},
	{2618, "rule", "rulename", "", "ev_class", "", "", "ev_enabled ev_action", false},
	{policies, "policy", "polname", "", "polrelid", "", "polroles", "polcmd polpermissive polqual polwithcheck", false},
	{labels, "label", "enumlabel", "", "enumtypid", "", "", "", false},
	{publications, "publication", "pubname", "", "", "pubowner", "", "pubinsert pubupdate pubdelete pubtruncate pubviaroot", false},
	{6106, "publication", "", "", "prrelid", "", "", "prpubid", false},
	{publishedSchemas, "publication of schema", "", "pnnspid", "", "", "", "", false},
	{3079, "extension", "extname", "", "", "", "", "extversion", false},
	{3381, "statistics object", "stxname", "stxnamespace", "", "stxowner", "", "stxstattarget", false},
	{3456, "collation", "collname", "collnamespace", "", "collowner", "", "", false},
	{2607, "conversion", "conname", "connamespace", "", "conowner", "", "", false},
	{2617, "operator", "oprname", "oprnamespace", "", "oprowner", "", "", false},
	{2616, "operator class", "opcname", "opcnamespace", "", "opcowner", "", "", false},
	{2753, "operator family", "opfname", "opfnamespace", "", "opfowner", "", "", false},
	{searchConfigurations, "text search configuration", "cfgname", "cfgnamespace", "", "cfgowner", "", "", false},
	{3600, "text search dictionary", "dictname", "dictnamespace", "", "dictowner", "", "dictinitoption", false},
	{3601, "text search parser", "prsname", "prsnamespace", "", "", "", "", false},
	{3764, "text search template", "tmplname", "tmplnamespace", "", "", "", "", false},
	{2328, "foreign-data wrapper", "fdwname", "", "", "fdwowner", "fdwacl", "fdwoptions", false},
	{1417, "server", "srvname", "", "", "srvowner", "srvacl", "srvoptions", false},
	{3466, "event trigger", "evtname", "", "", "evtowner", "", "evtenabled", false},
	{languages, "language", "lanname", "", "", "lanowner", "lanacl", "", false},
	{OID: 2601, kind: "access method", Name: "amname"},
	{OID: 2605, kind: "cast"}, {OID: 3576, kind: "transform"}, {OID: 1418, kind: "user mapping", compare: "umoptions"},
	{OID: 2602, kind: FamilyMember}, {OID: 2603, kind: FamilyMember},
	{OID: 826, kind: "default privileges", compare: "defaclacl"},
	{roles, "role", "rolname", "", "", "", "", "rolsuper rolcanlogin rolpassword rolinherit rolcreaterole rolcreatedb rolreplication rolbypassrls rolconnlimit rolvaliduntil", true},
	{1261, "membership", "", "", "", "", "", "roleid member", true},
	{databases, "database", "datname", "", "", "datdba", "datacl", "datallowconn datconnlimit datistemplate", true},
	{1213, "tablespace", "spcname", "", "", "spcowner", "spcacl", "", true},
	{subscriptions, "subscription", "subname", "", "", "subowner", "", "subenabled subconninfo subpublications", true},
}

var relationKinds = map[byte]string{
	'v': "view", 'm': "materialized view", 'S': "sequence", 'i': "index", 'I': "index", 'f': "foreign table", 'c': "type",
}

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

var seed = maphash.MakeSeed()

// digest adds the values of a row, except for one column, to the definition of an object, which may be nil.
func (r row) digest(o *Object, except string) {
	for i := 0; o != nil && i < len(r.columns); i++ {
		if r.columns[i] != except {
			o.definition += maphash.Comparable(seed, [2]string{r.columns[i], string(r.values[i])})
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
	scan := func(catalog pg.Oid, list string, fn func(row)) {
		columns := strings.Fields(list)
		if err == nil && (catalog != publishedSchemas || reader.Major() >= 15) {
			err = reader.Scan(ctx, catalog, columns, func(values [][]byte) error { fn(row{columns, values}); return nil })
		}
	}
	s := Snapshot{}
	for _, c := range catalogs {
		columns := strings.Join([]string{c.Name, c.Schema, c.parent, c.owner, c.ACL, c.compare}, " ")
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
	const pgDepend, pgIndex, pgSubscriptionRel = 2608, 2610, 6102
	scan(pgDepend, "classid objid objsubid refclassid refobjid deptype", s.addDependency)
	scan(pgSubscriptionRel, "srsubid srrelid", s.addSubscription)
	for _, p := range properties {
		scan(p.catalog, p.columns, func(r row) { r.digest(s[p.object(r)], "") })
	}
	scan(pgIndex, "indisvalid indcheckxmin indexrelid indrelid indisreplident indisclustered", func(r row) {
		marked := stamped && r.number("indcheckxmin") != 0 // it is valid in a private clone: see sortorder.Mark
		if o := s[ID{Relations, r.number("indexrelid"), 0}]; o != nil && r.number("indisvalid") == 0 && !marked {
			o.Internal = true // pg_dump omits it
		} else if r.number("indisreplident")+r.number("indisclustered") > 0 {
			withoutFlags := row{r.columns[2:], r.values[2:]}
			withoutFlags.digest(s[ID{Relations, r.number("indrelid"), 0}], "")
		}
	})
	for _, o := range s { // the parts of an extension's tables
		if whole := s[o.Whole]; whole != nil && whole.Internal && o.Kind != "attribute" {
			o.Internal = true
		}
	}
	return s, err
}

// describeBehavior takes the row of an object.
func (s Snapshot) describeBehavior(o *Object, r row) {
	o.rowSecurity = [2]bool{r.number("relrowsecurity") != 0, r.number("relforcerowsecurity") != 0}
	o.arguments = string(r.get("proargtypes"))
	for column := range strings.FieldsSeq(o.Catalog.compare) {
		o.behavior += maphash.Comparable(seed, [2]string{column, string(r.get(column))})
	}
	if o.Kind == "rule" && o.Name == "_RETURN" {
		s[o.Whole].behavior += o.behavior
	}
}

// addDependency takes a row of pg_depend.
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
	if on.Class == Relations && (kind == 'a' || kind == 'i') && (o.Kind == "index" || o.Kind == "sequence" || o.Kind == "statistics object") {
		o.Whole = on
	}
	if whole := s[on]; whole != nil && o.Kind == FamilyMember && (whole.Kind == "operator family" || whole.Kind == "operator class") {
		o.Whole = on
	}
}

func (s Snapshot) add(c *Catalog, r row, major pg.Major) {
	id := ID{c.OID, r.number("oid"), 0}
	if c.OID == attributes {
		id = ID{Relations, r.number("attrelid"), int16(r.number("attnum"))}
	}
	if id.OID < pg.FirstNormalOid && c.OID != schemas && !c.Shared || id.Column < 0 || r.number("attisdropped") != 0 {
		return
	}
	o := &Object{ID: id, Catalog: c, Kind: cmp.Or(relationKinds[byte(r.number("relkind"))], c.kind), Owner: r.number(c.owner)}
	tabledef.Name(&o.Name)(r.get(c.Name))
	r.digest(o, c.ACL)
	o.Grants, o.Internal = grants(o, r.get(c.ACL), major), r.number("contype") == 'n'
	if schema := s[ID{schemas, r.number(c.Schema), 0}]; schema != nil {
		o.Schema = schema.Name
	} else if c.Schema != "" || c.OID == schemas && (strings.HasPrefix(o.Name, "pg_temp") || strings.HasPrefix(o.Name, "pg_toast")) {
		return
	}
	if o.Label = strings.TrimSpace(o.Kind + " " + o.Schema); o.Name != "" {
		o.Label = o.Kind + " " + pgcatalog.RelName{Schema: o.Schema, Relation: o.Name}.String()
	}
	if c.parent != "" {
		if o.Whole = (ID{Relations, r.number(c.parent), 0}); c.OID == labels || o.Whole.OID == 0 {
			o.Whole = ID{types, cmp.Or(o.Whole.OID, r.number("contypid")), 0}
		}
		whole := s[ID{o.Whole.Class, o.Whole.OID, int16(r.number("adnum"))}]
		switch {
		case whole == nil, whole.Kind == "index", whole.Kind == "sequence":
			return
		case o.Name == "_RETURN":
			r.digest(whole, "")
		case whole.Kind == "type" && c.OID == attributes:
			o.Kind, o.Label = "attribute", "attribute"+strings.TrimPrefix(o.Label, o.Kind)
		case o.Kind == "publication":
			o.Label = cmp.Or(s[ID{publications, r.number("prpubid"), 0}], o).Label
		}
		o.Label += " of " + whole.Label
	}
	if role, member := s[ID{roles, r.number("roleid"), 0}], s[ID{roles, r.number("member"), 0}]; role != nil && member != nil {
		role.Grants = append(role.Grants, Grant{Grantee: member.OID, Privilege: "MEMBER"})
		return
	}
	if c.Shared {
		o.Irrecoverable = "an undo runs inside one database"
	} else if r.number("relpersistence") == 'u' && (r.number("relkind") == 'r' || o.Kind == "sequence") {
		o.Irrecoverable = Unlogged
	}
	s[id] = o
}

// privileges names the bits of AclMode.
var privileges = strings.Split("INSERT,SELECT,UPDATE,DELETE,TRUNCATE,REFERENCES,TRIGGER,EXECUTE,USAGE,CREATE,TEMPORARY,CONNECT,SET,ALTER SYSTEM,MAINTAIN", ",")

// defaultGrants are those of PUBLIC on an object without an ACL.
var defaultGrants = map[pg.Oid][]Grant{
	functions: {{Privilege: "EXECUTE"}}, types: {{Privilege: "USAGE"}}, databases: {{Privilege: "TEMPORARY"}, {Privilege: "CONNECT"}},
	languages: {{Privilege: "USAGE"}},
}

// ownerPrivileges are those of the owner of an object without an ACL, by its kind.
var ownerPrivileges = map[string][]string{
	"table": privileges[:7], "view": privileges[:7], "materialized view": privileges[:7], "foreign table": privileges[:7],
	"sequence": {"SELECT", "UPDATE", "USAGE"}, "function": {"EXECUTE"}, "type": {"USAGE"}, "schema": {"USAGE", "CREATE"},
	"database": {"CREATE", "TEMPORARY", "CONNECT"}, "tablespace": {"CREATE"}, "server": {"USAGE"}, "foreign-data wrapper": {"USAGE"},
}

// grants decodes an aclitem[]. An item has a grantee, a grantor, and the bits of the privileges and of their options.
func grants(o *Object, acl []byte, major pg.Major) (list []Grant) {
	const arrayHeader = 20
	if acl == nil {
		list = slices.Clone(defaultGrants[o.Class])
		for _, name := range ownerPrivileges[o.Kind] {
			list = append(list, Grant{Grantee: o.Owner, Privilege: name})
			if name == "TRIGGER" && major >= 17 {
				list = append(list, Grant{Grantee: o.Owner, Privilege: "MAINTAIN"})
			}
		}
		return list
	}
	if o.Class == policies { // an oid[]
		for role := range slices.Chunk(acl[min(arrayHeader, len(acl)):], 4) {
			list = append(list, Grant{Grantee: binary.LittleEndian.Uint32(role), Privilege: "POLICY"})
		}
		return list
	}
	half := 2
	if major >= 16 {
		half = 4
	}
	for item := range slices.Chunk(acl[min(arrayHeader, len(acl)):], 8+2*half) {
		for at := 8; at+half <= len(item); at += half {
			for bit, name := range privileges {
				if binary.LittleEndian.Uint16(item[at:])>>bit&1 != 0 {
					list = append(list, Grant{binary.LittleEndian.Uint32(item), name, at > 8})
				}
			}
		}
	}
	return list
}
