package rights

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// catalog is a system catalog of objects that have an owner or an ACL.
type catalog struct {
	oid        pg.Oid
	name       string
	owner, acl string // columns
	kind       *kind
}

var (
	pgClass        = &catalog{1259, "pg_class", "relowner", "relacl", nil}
	pgProc         = &catalog{1255, "pg_proc", "proowner", "proacl", functionKind}
	pgDatabase     = &catalog{1262, "pg_database", "datdba", "datacl", databaseKind}
	pgParameterACL = &catalog{6243, "pg_parameter_acl", "", "paracl", parameterKind}

	// plainCatalogs are those of which only owner and ACL matter.
	plainCatalogs = []*catalog{
		{1247, "pg_type", "typowner", "typacl", publicUsageKind},
		{2612, "pg_language", "lanowner", "lanacl", publicUsageKind},
		{2615, "pg_namespace", "nspowner", "nspacl", schemaKind},
		{2995, "pg_largeobject_metadata", "lomowner", "lomacl", largeObjectKind},
		{2328, "pg_foreign_data_wrapper", "fdwowner", "fdwacl", foreignKind},
		{1417, "pg_foreign_server", "srvowner", "srvacl", foreignKind},
		{1213, "pg_tablespace", "spcowner", "spcacl", tablespaceKind},
		{3456, "pg_collation", "collowner", "", ownedKind},
		{2607, "pg_conversion", "conowner", "", ownedKind},
		{2617, "pg_operator", "oprowner", "", ownedKind},
		{2616, "pg_opclass", "opcowner", "", ownedKind},
		{2753, "pg_opfamily", "opfowner", "", ownedKind},
		{3600, "pg_ts_dict", "dictowner", "", ownedKind},
		{3602, "pg_ts_config", "cfgowner", "", ownedKind},
		{3079, "pg_extension", "extowner", "", ownedKind},
		{3466, "pg_event_trigger", "evtowner", "", ownedKind},
		{6104, "pg_publication", "pubowner", "", ownedKind},
		{6100, "pg_subscription", "subowner", "", ownedKind},
		{3381, "pg_statistic_ext", "stxowner", "", ownedKind},
	}
	allCatalogs = append([]*catalog{pgClass, pgProc, pgDatabase, pgParameterACL}, plainCatalogs...)
)

// OIDs of the other catalogs that are read.
const (
	pgAttribute   pg.Oid = 1249
	pgAuthid      pg.Oid = 1260
	pgAuthMembers pg.Oid = 1261
	pgDepend      pg.Oid = 2608
	pgInherits    pg.Oid = 2611
	pgPolicy      pg.Oid = 3256
)

// firstNormalOid is the first OID of objects that initdb did not create.
const firstNormalOid = 16384

// Read reads the roles and databases at an LSN. Unless database is zero, it also reads the objects of that database, if
// it exists.
func Read(ctx context.Context, src datadir.Catalogs, at pg.LSN, database pg.Oid) (*State, error) {
	s := &State{
		Roles: map[pg.Oid]Role{}, members: map[pg.Oid]map[pg.Oid]relation{},
		database: database, objects: map[objectID]object{}, tables: map[pg.Oid]*table{}, functions: &functions{byOid: map[pg.Oid]function{}},
	}
	r := &reader{State: s, ctx: ctx, known: map[storedAccess]*access{}}
	err := r.run(src, at, 0, r.roles, r.memberships, r.databases)
	if _, exists := s.DatabaseByOid(database); exists && err == nil {
		err = r.run(src, at, database, r.relations, r.columns, r.procedures, r.policies, r.parameters, r.plainObjects)
	}
	if err != nil {
		return nil, fmt.Errorf("could not read the privileges at %s: %w", at, err)
	}
	return s, nil
}

type reader struct {
	*State
	ctx      context.Context
	catalogs *pgcatalog.Reader
	known    map[storedAccess]*access
}

type storedAccess struct {
	kind  *kind
	owner pg.Oid
	acl   string
}

func (r *reader) run(src datadir.Catalogs, at pg.LSN, database pg.Oid, steps ...func() error) (err error) {
	if r.catalogs, err = pgcatalog.OpenReader(r.ctx, datadir.CatalogSource(src), at, database); err != nil {
		return err
	}
	r.Major = r.catalogs.Major()
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// row holds the values of the columns that were asked for.
type row [][]byte

func (v row) oid(i int) pg.Oid  { return binary.LittleEndian.Uint32(v[i]) }
func (v row) int(i int) int     { return int(int32(v.oid(i))) }
func (v row) bool(i int) bool   { return v[i][0] != 0 }
func (v row) name(i int) string { name, _, _ := strings.Cut(string(v[i]), "\x00"); return name }

// scan reads the columns that required names, none of which may be null, and after them those of nullable.
func (r *reader) scan(catalog pg.Oid, required, nullable string, fn func(row) error) error {
	columns := strings.Fields(required)
	return r.catalogs.Scan(r.ctx, catalog, append(columns, strings.Fields(nullable)...), func(values [][]byte) error {
		if i := slices.IndexFunc(values[:len(columns)], func(v []byte) bool { return len(v) == 0 }); i >= 0 {
			return fmt.Errorf("column %s is null", columns[i])
		}
		return fn(values)
	})
}

func (r *reader) roles() error {
	const required = "oid rolname rolsuper rolinherit rolcreaterole rolcreatedb rolreplication rolbypassrls rolcanlogin rolconnlimit"
	return r.scan(pgAuthid, required, "rolpassword rolvaliduntil", func(v row) error {
		role := Role{
			Oid: v.oid(0), Name: v.name(1), Attributes: Attributes{v.bool(2), v.bool(3), v.bool(4), v.bool(5), v.bool(6), v.bool(7)},
			CanLogin: v.bool(8), ConnectionLimit: v.int(9), Secret: string(v[10]),
		}
		if v[11] != nil {
			switch until := int64(binary.LittleEndian.Uint64(v[11])); {
			case until < 0: // before 2000, or -infinity
				role.ValidUntil = time.Unix(0, 0)
			case until < math.MaxInt64/2: // later times are infinity, or as good as that
				role.ValidUntil = pg.Timestamp(until).Time()
			}
		}
		r.Roles[role.Oid] = role
		return nil
	})
}

func (r *reader) memberships() error {
	columns := "member roleid admin_option"
	if r.Major >= grantOptionsSince {
		columns += " inherit_option set_option"
	}
	return r.scan(pgAuthMembers, columns, "", func(v row) error {
		inherits, sets := r.Roles[v.oid(0)].Inherit, true
		if r.Major >= grantOptionsSince {
			inherits, sets = v.bool(3), v.bool(4)
		}
		how := member
		for option, given := range map[relation]bool{admin: v.bool(2), inherit: inherits, setRole: sets} {
			if given {
				how |= option
			}
		}
		addMember(r.members, v.oid(0), v.oid(1), how)
		return nil
	})
}

func addMember(members map[pg.Oid]map[pg.Oid]relation, role, group pg.Oid, how relation) {
	if members[role] == nil {
		members[role] = map[pg.Oid]relation{}
	}
	members[role][group] |= how
}

func (r *reader) databases() error {
	const halfDropped = -2 // DATCONNLIMIT_INVALID_DB
	return r.scan(pgDatabase.oid, "oid datname datdba datallowconn datconnlimit", "datacl", func(v row) error {
		if v.int(4) == halfDropped {
			return nil
		}
		r.Databases = append(r.Databases, Database{v.oid(0), v.name(1), v.oid(2), v.bool(3), v.int(4)})
		if v.oid(0) != r.database {
			return nil
		}
		return r.add(objectID{catalog: pgDatabase, oid: v.oid(0)}, databaseKind, v.oid(2), v[5], object{})
	})
}

func (r *reader) add(id objectID, k *kind, owner pg.Oid, acl []byte, o object) error {
	stored := storedAccess{k, owner, string(acl)}
	if o.access = r.known[stored]; o.access == nil {
		grants, err := parseACL(acl, r.Major)
		if err != nil {
			return err
		}
		o.access = newAccess(k, owner, grants)
		r.known[stored] = o.access
	}
	o.oid = cmp.Or(o.oid, id.oid)
	r.objects[id] = o
	return nil
}

// securityInvoker finds the option in the stored form of reloptions, with any spelling of true.
var securityInvoker = regexp.MustCompile(`(?i)security_invoker=(t|y|on|1)`)

func (r *reader) relations() error {
	const required = "oid relowner relkind relname relrowsecurity relforcerowsecurity relhasrules relhastriggers relispartition"
	partitions := map[pg.Oid]*table{}
	err := r.scan(pgClass.oid, required, "relacl reloptions", func(v row) error {
		k := tableKind
		switch relkind := v[2][0]; {
		case strings.IndexByte("iItc", relkind) >= 0: // indexes, TOAST tables and composite types
			k = ownedKind
		case relkind == 'S':
			k = sequenceKind
		case relkind == 'g':
			k = graphKind
		case r.Major >= 17:
			k = maintainableKind
		}
		r.tables[v.oid(0)] = &table{name: v.name(3), rowSecurity: v.bool(4), forced: v.bool(4) && v.bool(5)}
		if v.bool(8) && k != ownedKind {
			partitions[v.oid(0)] = r.tables[v.oid(0)]
		}
		o := object{invoker: v[2][0] == 'v' && securityInvoker.Match(v[10])}
		if v.bool(6) {
			o.definer = privilegesOf("arwd")
		} else if v.bool(7) {
			o.definer = privilegesOf("awdD")
		}
		return r.add(objectID{catalog: pgClass, oid: v.oid(0)}, k, v.oid(1), v[9], o)
	})
	if err != nil || len(partitions) == 0 {
		return err
	}
	return r.scan(pgInherits, "inhrelid inhparent", "", func(v row) error {
		if t := partitions[v.oid(0)]; t != nil {
			t.parent = v.oid(1)
		}
		return nil
	})
}

func (r *reader) columns() error {
	return r.scan(pgAttribute, "attrelid attnum atttypid attisdropped", "attacl", func(v row) (err error) {
		t, number := r.tables[v.oid(0)], int16(binary.LittleEndian.Uint16(v[1]))
		if t == nil || v.bool(3) {
			return nil
		}
		if number > 0 {
			for len(t.columnTypes) < int(number) {
				t.columnTypes = append(t.columnTypes, 0)
			}
			t.columnTypes[number-1] = v.oid(2)
		}
		if v[4] != nil {
			if t.columnACLs == nil {
				t.columnACLs = map[int16][]grant{}
			}
			t.columnACLs[number], err = parseACL(v[4], r.Major)
		}
		return err
	})
}

func (r *reader) policies() error {
	policies, tableOf := map[pg.Oid]*policy{}, map[pg.Oid]*table{}
	err := r.scan(pgPolicy, "oid polrelid polname polcmd polpermissive polroles", "polqual polwithcheck", func(v row) error {
		p := &policy{name: v.name(2), rule: rule{command: v[3][0], permissive: v.bool(4), using: expression(v[6]), check: expression(v[7])}}
		roles, err := elements(v[5], 4)
		for i := range roles {
			p.roles = append(p.roles, row(roles).oid(i))
		}
		if t := r.tables[v.oid(1)]; t != nil && t.rowSecurity {
			policies[v.oid(0)], tableOf[v.oid(0)] = p, t
		}
		return err
	})
	if err != nil || len(policies) == 0 {
		return err
	}
	err = r.scan(pgDepend, "classid objid refclassid refobjid refobjsubid", "", func(v row) error {
		if p := policies[v.oid(1)]; p != nil && v.oid(0) == pgPolicy {
			p.needs = append(p.needs, dependency{v.oid(2), v.oid(3), int16(v.int(4))})
		}
		return nil
	})
	for oid, p := range policies {
		for _, function := range calledIn(p.using + p.check) { // pg_depend lacks those of operators
			p.needs = append(p.needs, dependency{catalog: pgProc.oid, oid: function})
		}
		var bodies []string
		for _, d := range p.needs {
			if d.catalog == pgProc.oid {
				bodies = append(bodies, r.functions.digest(d.oid))
			}
		}
		slices.Sort(bodies)
		p.bodies = strings.Join(slices.Compact(bodies), "")
		tableOf[oid].policies = append(tableOf[oid].policies, *p)
	}
	for _, t := range r.tables {
		slices.SortFunc(t.policies, func(a, b policy) int { return cmp.Compare(a.name, b.name) })
	}
	return err
}

func (r *reader) procedures() error {
	return r.scan(pgProc.oid, "oid proowner prosecdef proname", "proacl prosrc prosqlbody", func(v row) error {
		if v.oid(0) >= firstNormalOid {
			r.functions.byOid[v.oid(0)] = function{name: v.name(3), source: string(v[5]), tree: expression(v[6])}
		}
		o := object{invoker: !v.bool(2)}
		if v.bool(2) {
			o.definer = functionKind.all
		}
		return r.add(objectID{catalog: pgProc, oid: v.oid(0)}, functionKind, v.oid(1), v[4], o)
	})
}

func (r *reader) parameters() error {
	if r.Major < 15 {
		return nil
	}
	return r.scan(pgParameterACL.oid, "oid parname", "paracl", func(v row) error {
		return r.add(objectID{catalog: pgParameterACL, name: string(v[1])}, parameterKind, bootstrapSuperuser, v[2], object{oid: v.oid(0)})
	})
}

func (r *reader) plainObjects() error {
	for _, c := range plainCatalogs {
		err := r.scan(c.oid, "oid "+c.owner, c.acl, func(v row) error {
			var acl []byte
			if c.acl != "" {
				acl = v[2]
			}
			return r.add(objectID{catalog: c, oid: v.oid(0)}, c.kind, v.oid(1), acl, object{})
		})
		if err != nil {
			return err
		}
	}
	return nil
}
