package undo

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/session"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Values travel as text, and the text of some types means what the system catalogs say: an enum label or the name in a
// regclass stands for an OID, and the fields of a composite value are told apart by position. This file compares those
// catalogs as they were at the transaction with what they are when the program runs.

// part is a type with such a text, which a column has or contains.
type part struct {
	oid, name string
	kind      string // pg_type.typtype
	whole     bool   // it is the column's type, apart from domains
	relation  string // of a composite type: its OID in pg_class
	fields    string // of a composite type: " number:type:modifier" for each
	names     string // of a composite type: " name" for each
	typname   string
}

// partsQuery lists the parts of the columns of table $1. The labels and attributes are there for digests.
const partsQuery = `WITH RECURSIVE t(number, id, whole) AS (
		SELECT attnum, atttypid, true FROM pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped
		UNION SELECT number, part, whole AND typtype = 'd' FROM t JOIN pg_type y ON y.oid = id, LATERAL (VALUES (typbasetype), (typelem)
			UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0
			UNION ALL SELECT rngsubtype FROM pg_range WHERE y.oid IN (rngtypid, rngmultitypid)) p (part))
	SELECT number, id, format_type(id, NULL) AS name, typtype, whole, typrelid,
		(SELECT string_agg(format(' %s:%s:%s', attnum, atttypid, atttypmod), '' ORDER BY attnum) FROM pg_attribute
			WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped),
		(SELECT array_agg(enumlabel ORDER BY e.oid) FROM pg_enum e WHERE enumtypid = id) AS labels,
		(SELECT string_agg(' ' || attname, '' ORDER BY attnum) FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped), typname,
		(SELECT array_agg(attnum || format_type(atttypid, atttypmod) ORDER BY attnum) FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0) AS attributes
	FROM t JOIN pg_type y ON y.oid = id
	WHERE typtype IN ('c', 'e') OR typnamespace = 'pg_catalog'::regnamespace AND (typname LIKE 'reg%' OR typname = 'aclitem') ORDER BY 1, 2`

// typesQuery is partsQuery without OIDs, which differ between runs for restored types.
func (t *table) typesQuery() string {
	return "SELECT number, name, labels, attributes FROM (" + strings.ReplaceAll(partsQuery, "$1", session.Literal(t.name)+"::regclass") + ") p"
}

// addPart adds a row of partsQuery.
func (t *table) addPart(r []string) {
	if i := slices.IndexFunc(t.columns, func(c column) bool { return c.number == numbers(r[0])[0] }); i >= 0 {
		t.columns[i].parts = append(t.columns[i].parts, part{oid: r[1], name: r[2], kind: r[3], whole: r[4] == "t", relation: r[5], fields: r[6], names: r[8], typname: r[9]})
	}
}

// nameCatalog is a system catalog whose names appear in values.
type nameCatalog struct {
	oid      pg.Oid
	relation string // that every role can read
	name     string // a column
	parent   string // the column within whose value names are unique; "oid" if there is none
}

var (
	labels     = nameCatalog{3501, "pg_enum", "enumlabel", "enumtypid"}
	schemas    = nameCatalog{2615, "pg_namespace", "nspname", "oid"}
	roles      = nameCatalog{1260, "pg_roles", "rolname", "oid"}
	classes    = nameCatalog{1259, "pg_class", "relname", "relnamespace"}
	typeNames  = nameCatalog{1247, "pg_type", "typname", "typnamespace"}
	functions  = nameCatalog{1255, "pg_proc", "proname", "pronamespace"}
	operators  = nameCatalog{2617, "pg_operator", "oprname", "oprnamespace"}
	aliasTypes = map[string][]nameCatalog{
		"aclitem":       {roles},
		"regclass":      {schemas, classes},
		"regcollation":  {schemas, {3456, "pg_collation", "collname", "collnamespace"}},
		"regconfig":     {schemas, {3602, "pg_ts_config", "cfgname", "cfgnamespace"}},
		"regdatabase":   {{1262, "pg_database", "datname", "oid"}},
		"regdictionary": {schemas, {3600, "pg_ts_dict", "dictname", "dictnamespace"}},
		"regnamespace":  {schemas},
		"regoper":       {schemas, operators},
		"regoperator":   {schemas, operators, typeNames},
		"regproc":       {schemas, functions},
		"regprocedure":  {schemas, functions, typeNames},
		"regrole":       {roles},
		"regtype":       {schemas, typeNames},
	}
)

func (p part) catalogs() []nameCatalog {
	if p.kind == "e" {
		return []nameCatalog{labels}
	}
	return aliasTypes[p.name]
}

// qualified reports whether a column's output depends on the search path.
func (c column) qualified() bool {
	return slices.ContainsFunc(c.parts, func(p part) bool { return slices.Contains(p.catalogs(), schemas) })
}

// formerName is a row of a nameCatalog.
type formerName struct{ oid, parent, name string }

// formerColumn is a row of pg_attribute.
type formerColumn struct {
	number   int
	typ      string // an OID
	modifier int32
	name     string
}

type databaseAt struct {
	database pg.Oid
	lsn      pg.LSN
}

// past has the system catalogs of a database at one position, as far as they have been needed.
type past struct {
	scan    func(catalog pg.Oid, columns []string, fn func([][]byte) error) error
	names   map[nameCatalog][]formerName
	columns map[string][]formerColumn // by the OID of their relation, in order
}

func oidText(stored []byte) string { return formatOID(binary.LittleEndian.Uint32(stored)) }

func nameText(stored []byte) string {
	name, _, _ := bytes.Cut(stored, []byte{0})
	return string(name)
}

func (plan *Plan) pastAt(ctx context.Context, lsn pg.LSN, database pg.Oid) (*past, error) {
	if p := plan.pasts[databaseAt{database, lsn}]; p != nil {
		return p, nil
	}
	reader, err := pgcatalog.OpenReader(ctx, datadir.CatalogSource(plan.Source.Pages.Past(plan.Now.Branch)), lsn, plan.databaseAt(database, lsn))
	if err != nil {
		return nil, err
	}
	p := &past{names: map[nameCatalog][]formerName{}, columns: map[string][]formerColumn{}}
	p.scan = func(catalog pg.Oid, columns []string, fn func([][]byte) error) error {
		return reader.Scan(ctx, catalog, columns, fn)
	}
	const pgAttribute = 1249
	err = p.scan(pgAttribute, []string{"attrelid", "attnum", "atttypid", "atttypmod", "attisdropped", "attname"}, func(v [][]byte) error {
		if number := int(int16(binary.LittleEndian.Uint16(v[1]))); number > 0 && v[4][0] == 0 {
			relation := oidText(v[0])
			p.columns[relation] = append(p.columns[relation], formerColumn{number, oidText(v[2]), int32(binary.LittleEndian.Uint32(v[3])), nameText(v[5])})
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("could not read pg_attribute at %s: %w", lsn, err)
	}
	for _, columns := range p.columns {
		slices.SortFunc(columns, func(a, b formerColumn) int { return a.number - b.number })
	}
	plan.pasts[databaseAt{database, lsn}] = p
	return p, nil
}

func (p *past) namesIn(c nameCatalog) ([]formerName, error) {
	if p.names[c] != nil {
		return p.names[c], nil
	}
	var list []formerName
	err := p.scan(c.oid, []string{"oid", c.parent, c.name}, func(v [][]byte) error {
		list = append(list, formerName{oidText(v[0]), oidText(v[1]), nameText(v[2])})
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("could not read the names of %s: %w", c.relation, err)
	}
	p.names[c] = list
	return list, nil
}

// sameFields reports whether a composite type had the fields that it has now. A successor is compared with the relations
// that had its name, by the names of their fields.
func (p *past) sameFields(now part) (bool, error) {
	if now.kind != "c" {
		return true, nil
	}
	describe := func(relation string) (fields, names string) {
		for _, c := range p.columns[relation] {
			fields, names = fields+fmt.Sprintf(" %d:%s:%d", c.number, c.typ, c.modifier), names+" "+c.name
		}
		return fields, names
	}
	if fields, _ := describe(now.relation); fields != "" {
		return fields == now.fields, nil
	}
	relations, err := p.namesIn(classes)
	return !slices.ContainsFunc(relations, func(r formerName) bool {
		if r.name != now.typname {
			return false
		}
		_, names := describe(r.oid)
		return names != now.names
	}), err
}

// compareTypes fails if a staged text would be read differently than it was printed, and sets s.names. Values were
// printed before the first commit or after the last.
func (s *step) compareTypes(ctx context.Context) error {
	type object struct {
		catalog pg.Oid
		oid     string
	}
	seen := map[object]formerName{}
	for _, c := range s.columns(func(c column) bool { return s.sent(c) && (c.userType || len(c.parts) > 0) }) {
		for _, lsn := range []pg.LSN{s.owner.Set.First().Start, s.owner.lastPrinted()} {
			then, err := s.owner.pastAt(ctx, lsn, s.table.DatabaseOID)
			if err != nil {
				return err
			}
			if slices.ContainsFunc(then.columns[formatOID(s.table.OID)], func(f formerColumn) bool {
				return f.number == element(s.table.Columns, c.old).Number && f.typ != c.typeOID
			}) {
				s.now.columns[c.index].retyped = true
			}
			for _, p := range c.parts {
				if same, err := then.sameFields(p); err != nil {
					return err
				} else if !same {
					return s.refuse("column %s of table %s has values of type %s, whose attributes have changed since", c.quoted(), s.now.name, p.name)
				}
				for _, catalog := range p.catalogs() {
					names, err := then.namesIn(catalog)
					if err != nil {
						return err
					}
					for _, n := range names {
						first, ok := seen[object{catalog.oid, n.oid}]
						switch {
						case first == n, catalog == labels && n.parent != p.oid:
							continue
						case ok && catalog == labels:
							return s.refuse("it renamed a label of type %s, which column %s of table %s has", p.name, c.quoted(), s.now.name)
						}
						seen[object{catalog.oid, n.oid}] = n
						s.names = fmt.Appendf(s.names, "%d\t%d\t%s\t%s", s.id, catalog.oid, n.oid, n.parent)
						s.names = append(appendField(s.names, append([]byte{}, n.name...)), '\n')
					}
				}
			}
		}
	}
	return nil
}

// formerNames is a subquery for the names that the values of a part could contain.
func (s *step) formerNames(p part, c nameCatalog) string {
	sql := fmt.Sprintf("SELECT * FROM %s WHERE step = %d AND catalog = '%d'", namesTable, s.id, c.oid)
	if c == labels {
		sql += " AND parent = '" + p.oid + "'"
	}
	return "(" + sql + ")"
}

// staleNames is a query for those of formerNames whose objects have been renamed, moved or dropped.
func (s *step) staleNames(p part, c nameCatalog) string {
	return fmt.Sprintf("SELECT f.name FROM %s f WHERE %s", s.formerNames(p, c),
		notExists(c.relation+" c", fmt.Sprintf("c.oid = f.oid AND c.%s = f.name AND c.%s = f.parent", c.name, c.parent)))
}

// words replaces the punctuation of arrays, records, ranges, qualified names and ACLs with spaces, and removes the quoting.
// The words of a name are therefore among those of every value that contains the name.
func words(text string) string {
	return `(' ' || translate(` + text + `, '{}()[],.=/"\', '          ') || ' ')`
}

// checkNames fails if a staged value may contain a name that no longer stands for the same object. It needs the search
// path pg_catalog.
func (s *step) checkNames() (sql string) {
	source := s.owner.Source.Pages.Source()
	if source == pageapi.DefaultSource {
		source = ""
	}
	for _, c := range s.columns(s.sent) {
		var stale []string
		for _, p := range c.parts {
			for _, catalog := range p.catalogs() {
				if catalog != labels || !p.whole {
					stale = append(stale, s.staleNames(p, catalog))
				}
			}
		}
		if len(stale) == 0 {
			continue
		}
		message := fmt.Sprintf("cannot undo %s: values of column %s of table %s refer to ", s.owner.subject(), c.quoted(), s.now.name)
		sql += fmt.Sprintf(`FOR everpage_name IN %s LOOP
    IF EXISTS (SELECT FROM %s WHERE strpos(%s, %s) > 0) THEN
        RAISE USING MESSAGE = concat(%s, quote_literal(everpage_name), ', which has been renamed or dropped since'), HINT = %s;
    END IF;
END LOOP;
`, strings.Join(stale, "\n    UNION "), s.staged, words(fmt.Sprintf("concat(old%[1]s, ' ', new%[1]s)", c.slot)), words("everpage_name"),
			session.Literal(message), session.Literal(hint.For(source, "Restore its name for the undo, or recover the table as it was: "+s.rescueCommand())))
	}
	return sql
}

// relabel gives the staged values of enum columns their current labels. It needs the search path pg_catalog.
func (s *step) relabel() (sql string) {
	for _, c := range s.columns(s.sent) {
		for _, p := range c.parts {
			if p.kind != "e" || !p.whole {
				continue
			}
			set := func(prefix string) string {
				return fmt.Sprintf("%[1]s = coalesce((SELECT enumlabel::text FROM %[2]s f JOIN pg_enum USING (oid) WHERE f.name = s.%[1]s), %[1]s)",
					field(prefix)(c), s.formerNames(p, labels))
			}
			stale := s.staleNames(p, labels)
			sql += fmt.Sprintf("IF EXISTS (%[1]s) THEN\n    UPDATE %[2]s s SET %[3]s\n    WHERE old%[4]s IN (%[1]s) OR new%[4]s IN (%[1]s);\nEND IF;\n",
				stale, s.staged, commas(set("old"), set("new")), c.slot)
		}
	}
	return sql
}
