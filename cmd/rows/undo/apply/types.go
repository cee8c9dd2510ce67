package apply

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/plan"
	"everpage/pageapi"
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

func nameCatalogOf(oid pg.Oid, relation, name, parent string) plan.NameCatalog {
	return plan.NameCatalog{OID: oid, Relation: relation, Name: name, Parent: parent}
}

var (
	labels     = nameCatalogOf(3501, "pg_enum", "enumlabel", "enumtypid")
	schemas    = nameCatalogOf(2615, "pg_namespace", "nspname", "oid")
	roles      = nameCatalogOf(1260, "pg_roles", "rolname", "oid")
	classes    = nameCatalogOf(1259, "pg_class", "relname", "relnamespace")
	typeNames  = nameCatalogOf(1247, "pg_type", "typname", "typnamespace")
	functions  = nameCatalogOf(1255, "pg_proc", "proname", "pronamespace")
	operators  = nameCatalogOf(2617, "pg_operator", "oprname", "oprnamespace")
	aliasTypes = map[string][]plan.NameCatalog{
		"aclitem":       {roles},
		"regclass":      {schemas, classes},
		"regcollation":  {schemas, nameCatalogOf(3456, "pg_collation", "collname", "collnamespace")},
		"regconfig":     {schemas, nameCatalogOf(3602, "pg_ts_config", "cfgname", "cfgnamespace")},
		"regdatabase":   {nameCatalogOf(1262, "pg_database", "datname", "oid")},
		"regdictionary": {schemas, nameCatalogOf(3600, "pg_ts_dict", "dictname", "dictnamespace")},
		"regnamespace":  {schemas},
		"regoper":       {schemas, operators},
		"regoperator":   {schemas, operators, typeNames},
		"regproc":       {schemas, functions},
		"regprocedure":  {schemas, functions, typeNames},
		"regrole":       {roles},
		"regtype":       {schemas, typeNames},
	}
)

func (p part) catalogs() []plan.NameCatalog {
	if p.kind == "e" {
		return []plan.NameCatalog{labels}
	}
	return aliasTypes[p.name]
}

// qualified reports whether a column's output depends on the search path.
func (c column) qualified() bool {
	return slices.ContainsFunc(c.parts, func(p part) bool { return slices.Contains(p.catalogs(), schemas) })
}

// sameFields reports whether a composite type had the fields that it has now. A successor is compared with the relations
// that had its name, by the names of their fields.
func sameFields(p *plan.Past, now part) (bool, error) {
	if now.kind != "c" {
		return true, nil
	}
	describe := func(relation string) (fields, names string) {
		for _, c := range p.Columns[relation] {
			fields, names = fields+fmt.Sprintf(" %d:%s:%d", c.Number, c.Type, c.Modifier), names+" "+c.Name
		}
		return fields, names
	}
	if fields, _ := describe(now.relation); fields != "" {
		return fields == now.fields, nil
	}
	relations, err := p.NamesIn(classes)
	return !slices.ContainsFunc(relations, func(r plan.FormerName) bool {
		if r.Name != now.typname {
			return false
		}
		_, names := describe(r.OID)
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
	seen := map[object]plan.FormerName{}
	for _, c := range s.columns(func(c column) bool { return s.sent(c) && (c.userType || len(c.parts) > 0) }) {
		for _, lsn := range []pg.LSN{s.program.plan.Outline.Set.First().Start, s.program.plan.Outline.LastPrinted()} {
			then, err := s.program.pasts.At(ctx, lsn, s.Table.DatabaseOID)
			if err != nil {
				return err
			}
			if slices.ContainsFunc(then.Columns[formatOID(s.Table.OID)], func(f plan.FormerColumn) bool {
				return f.Number == element(s.Table.Columns, c.old).Number && f.Type != c.typeOID
			}) {
				s.now.columns[c.index].retyped = true
			}
			for _, p := range c.parts {
				if same, err := sameFields(then, p); err != nil {
					return err
				} else if !same {
					return s.refuse("column %s of table %s has values of type %s, whose attributes have changed since", c.quoted(), s.now.name, p.name)
				}
				for _, catalog := range p.catalogs() {
					names, err := then.NamesIn(catalog)
					if err != nil {
						return err
					}
					for _, n := range names {
						first, ok := seen[object{catalog.OID, n.OID}]
						switch {
						case first == n, catalog == labels && n.Parent != p.oid:
							continue
						case ok && catalog == labels:
							return s.refuse("it renamed a label of type %s, which column %s of table %s has", p.name, c.quoted(), s.now.name)
						}
						seen[object{catalog.OID, n.OID}] = n
						s.names = fmt.Appendf(s.names, "%d\t%d\t%s\t%s", s.id, catalog.OID, n.OID, n.Parent)
						s.names = append(appendField(s.names, append([]byte{}, n.Name...)), '\n')
					}
				}
			}
		}
	}
	return nil
}

// formerNames is a subquery for the names that the values of a part could contain.
func (s *step) formerNames(p part, c plan.NameCatalog) string {
	sql := fmt.Sprintf("SELECT * FROM %s WHERE step = %d AND catalog = '%d'", namesTable, s.id, c.OID)
	if c == labels {
		sql += " AND parent = '" + p.oid + "'"
	}
	return "(" + sql + ")"
}

// staleNames is a query for those of formerNames whose objects have been renamed, moved or dropped.
func (s *step) staleNames(p part, c plan.NameCatalog) string {
	return fmt.Sprintf("SELECT f.name FROM %s f WHERE %s", s.formerNames(p, c),
		notExists(c.Relation+" c", fmt.Sprintf("c.oid = f.oid AND c.%s = f.name AND c.%s = f.parent", c.Name, c.Parent)))
}

// words replaces the punctuation of arrays, records, ranges, qualified names and ACLs with spaces, and removes the quoting.
// The words of a name are therefore among those of every value that contains the name.
func words(text string) string {
	return `(' ' || translate(` + text + `, '{}()[],.=/"\', '          ') || ' ')`
}

// checkNames fails if a staged value may contain a name that no longer stands for the same object. It needs the search
// path pg_catalog.
func (s *step) checkNames() (sql string) {
	source := s.program.plan.Outline.Source.Pages.Source()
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
		message := fmt.Sprintf("cannot undo %s: values of column %s of table %s refer to ", s.program.plan.Subject(), c.quoted(), s.now.name)
		sql += fmt.Sprintf(`FOR everpage_name IN %s LOOP
    IF EXISTS (SELECT FROM %s WHERE strpos(%s, %s) > 0) THEN
        RAISE USING MESSAGE = concat(%s, quote_literal(everpage_name), ', which has been renamed or dropped since'), HINT = %s;
    END IF;
END LOOP;
`, strings.Join(stale, "\n    UNION "), s.staged, words(fmt.Sprintf("concat(old%[1]s, ' ', new%[1]s)", c.slot)), words("everpage_name"),
			session.Literal(message), session.Literal(hint.For(source, "Restore its name for the undo, or recover the table as it was: "+s.RescueCommand())))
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
