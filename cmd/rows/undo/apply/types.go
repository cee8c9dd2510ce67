package apply

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/plan"
	"everpage/wal/pg"
)

// Values travel as text, and the text of some types means what the system catalogs say: an enum label or the name in a
// regclass stands for an OID, and the fields of a composite value are told apart by position. This file compares those
// catalogs as they were at the transaction with what they are when the program runs.
//
// A composite type whose fields have changed refuses the undo. Names are only collected here, in step.formerNameRows.
// The program checks the staged values against them when it runs (typenames.go).

// catalogType is a type with such a text, which a column has or contains.
type catalogType struct {
	oid, name    string
	kind         string // pg_type.typtype
	isColumnType bool   // it is the column's type, apart from domains
	relation     string // of a composite type: its OID in pg_class
	fields       string // of a composite type: " number:type:modifier" for each
	names        string // of a composite type: " name" for each
	typname      string
}

// Values of catalogType.kind.
const (
	compositeKind = "c"
	enumKind      = "e"
)

// catalogTypesQuery lists those types in the columns of table $1. It descends through domains, arrays, composite types and
// ranges. The labels and attributes are there only so that a change of them changes the result.
const catalogTypesQuery = `WITH RECURSIVE t(number, id, whole) AS (
		SELECT attnum, atttypid, true FROM pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped
		UNION SELECT number, part, whole AND typtype = 'd' FROM t JOIN pg_type y ON y.oid = id, LATERAL (
			VALUES (typbasetype), (typelem)
			UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0
			UNION ALL SELECT rngsubtype FROM pg_range WHERE y.oid IN (rngtypid, rngmultitypid)) p (part))
	SELECT number, id, format_type(id, NULL) AS name, typname, typtype, whole, typrelid,
		(SELECT string_agg(format(' %s:%s:%s', attnum, atttypid, atttypmod), '' ORDER BY attnum) FROM pg_attribute
			WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped) AS fields,
		(SELECT string_agg(' ' || attname, '' ORDER BY attnum) FROM pg_attribute
			WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped) AS field_names,
		(SELECT array_agg(enumlabel ORDER BY e.oid) FROM pg_enum e WHERE enumtypid = id) AS labels,
		(SELECT array_agg(attnum || format_type(atttypid, atttypmod) ORDER BY attnum) FROM pg_attribute
			WHERE attrelid = typrelid AND attnum > 0) AS attributes
	FROM t JOIN pg_type y ON y.oid = id
	WHERE typtype IN ('c', 'e')
		OR (typnamespace = 'pg_catalog'::regnamespace AND (typname LIKE 'reg%' OR typname = 'aclitem'))
	ORDER BY 1, 2`

// typesQuery is catalogTypesQuery without OIDs, which differ between runs for restored types.
func (t *table) typesQuery() string {
	return "SELECT number, name, labels, attributes FROM (" + strings.ReplaceAll(catalogTypesQuery, "$1", session.Literal(t.name)+"::regclass") + ") p"
}

// addCatalogType adds a row of catalogTypesQuery.
func (t *table) addCatalogType(r catalogRow) {
	i := slices.IndexFunc(t.columns, func(c column) bool { return c.number == r.number("number") })
	if i < 0 {
		return // the column is virtual
	}
	t.columns[i].catalogTypes = append(t.columns[i].catalogTypes, catalogType{
		oid:          r["id"],
		name:         r["name"],
		kind:         r["typtype"],
		isColumnType: r.is("whole"),
		relation:     r["typrelid"],
		fields:       r["fields"],
		names:        r["field_names"],
		typname:      r["typname"],
	})
}

func nameCatalogOf(oid pg.Oid, relation, name, parent string) plan.NameCatalog {
	return plan.NameCatalog{OID: oid, Relation: relation, Name: name, Parent: parent}
}

// The catalogs of names. aliasTypes has those that each built-in type prints from.
var (
	enumLabels = nameCatalogOf(3501, "pg_enum", "enumlabel", "enumtypid")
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

// catalogs returns those whose names can appear in the type's text.
func (p catalogType) catalogs() []plan.NameCatalog {
	if p.kind == enumKind {
		return []plan.NameCatalog{enumLabels}
	}
	return aliasTypes[p.name]
}

// textDependsOnSearchPath reports whether a column's output depends on the search path.
func (c column) textDependsOnSearchPath() bool {
	return slices.ContainsFunc(c.catalogTypes, func(p catalogType) bool { return slices.Contains(p.catalogs(), schemas) })
}

// sameFields reports whether a composite type had the fields that it has now. A successor is compared with the relations
// that had its name, by the names of their fields.
func sameFields(then *plan.Past, now catalogType) (bool, error) {
	if now.kind != compositeKind {
		return true, nil
	}
	// then.Columns is keyed by the OID of the relation, so it has nothing for a successor.
	if fields, _ := describeFields(then.Columns[now.relation]); fields != "" {
		return fields == now.fields, nil
	}
	relations, err := then.NamesIn(classes)
	if err != nil {
		return false, err
	}
	for _, r := range relations {
		if r.Name != now.typname {
			continue
		}
		if _, names := describeFields(then.Columns[r.OID]); names != now.names {
			return false, nil
		}
	}
	return true, nil
}

// describeFields returns catalogType.fields and catalogType.names for a composite type of the past.
func describeFields(columns []plan.FormerColumn) (fields, names string) {
	for _, c := range columns {
		fields += fmt.Sprintf(" %d:%s:%d", c.Number, c.Type, c.Modifier)
		names += " " + c.Name
	}
	return fields, names
}

// checkTypeDefinitions fails if a staged text would be read differently than it was printed, and sets s.formerNameRows.
// Values were printed before the first commit or after the last, so it looks at the catalogs of both positions.
func (s *step) checkTypeDefinitions(ctx context.Context) error {
	outline := s.program.plan.Outline
	listed := listedNames{}
	// A userType is not built in, and may have been replaced.
	for _, c := range s.columns(func(c column) bool { return s.isStaged(c) && (c.userType || len(c.catalogTypes) > 0) }) {
		for _, lsn := range []pg.LSN{outline.Set.First().Start, outline.LastPrinted()} {
			then, err := s.program.pastCatalogs.At(ctx, lsn, s.Table.DatabaseOID)
			if err != nil {
				return err
			}
			if err := s.checkTypeDefinition(c, then, listed); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkTypeDefinition is checkTypeDefinitions for one column and position. It also sets typeOIDChanged, so that the
// values are converted even if the type's name is the same.
func (s *step) checkTypeDefinition(c column, then *plan.Past, listed listedNames) error {
	for _, f := range then.Columns[formatOID(s.Table.OID)] {
		if f.Number == s.oldColumn(c).Number && f.Type != c.typeOID {
			s.dest.columns[c.index].typeOIDChanged = true
		}
	}
	for _, p := range c.catalogTypes {
		same, err := sameFields(then, p)
		if err != nil {
			return err
		}
		if !same {
			return s.refuse("column %s of table %s has values of type %s, whose attributes have changed since", c.quoted(), s.dest.name, p.name)
		}
		if err := s.listNames(c, p, then, listed); err != nil {
			return err
		}
	}
	return nil
}

// listedNames has the last name of each object in step.formerNameRows.
type listedNames map[namedObject]plan.FormerName

type namedObject struct {
	catalog pg.Oid
	oid     string
}

// listNames adds the names that a type in a column could contain to s.formerNameRows. An enum value must have had one
// label at both positions, or else updateEnumLabels could not tell what a text meant.
func (s *step) listNames(c column, p catalogType, then *plan.Past, listed listedNames) error {
	for _, catalog := range p.catalogs() {
		names, err := then.NamesIn(catalog)
		if err != nil {
			return err
		}
		for _, n := range names {
			object := namedObject{catalog.OID, n.OID}
			earlier, known := listed[object]
			ofOtherEnum := catalog == enumLabels && n.Parent != p.oid
			if earlier == n || ofOtherEnum {
				continue
			}
			if known && catalog == enumLabels {
				return s.refuse("it renamed a label of type %s, which column %s of table %s has", p.name, c.quoted(), s.dest.name)
			}
			listed[object] = n
			s.formerNameRows = fmt.Appendf(s.formerNameRows, "%d\t%d\t%s\t%s", s.id, catalog.OID, n.OID, n.Parent)
			s.formerNameRows = appendField(s.formerNameRows, []byte(n.Name))
			s.formerNameRows = append(s.formerNameRows, '\n')
		}
	}
	return nil
}
