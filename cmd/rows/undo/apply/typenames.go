package apply

import (
	"fmt"
	"strings"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/plan"
	"everpage/pageapi"
)

// This file protects the staged values that contain names, such as enum labels and regclass values. If a label has been
// renamed since the history printed it, its text means another value or none. checkTypeDefinitions (types.go) lists the
// names of that time in namesTable. When the program runs, a plain enum column gets today's labels. Any other value that
// may contain an outdated name fails the undo.
//
// A catalogType is a type in a column whose text depends on the catalogs. A row
// f of namesTable has an object's catalog, OID and former name, and its parent: its schema, or for a label, its enum
// type.

// formerNames is a subquery for the names that the values of a type could contain.
func (s *step) formerNames(p catalogType, c plan.NameCatalog) string {
	sql := fmt.Sprintf("SELECT * FROM %s WHERE step = %d AND catalog = '%d'", namesTable, s.id, c.OID)
	if c == enumLabels {
		sql += " AND parent = '" + p.oid + "'"
	}
	return "(" + sql + ")"
}

// staleNames is a query for those of formerNames whose objects have been renamed, moved or dropped.
func (s *step) staleNames(p catalogType, c plan.NameCatalog) string {
	return fmt.Sprintf("SELECT f.name FROM %s f WHERE %s", s.formerNames(p, c),
		notExists(c.Relation+" c", fmt.Sprintf("c.oid = f.oid AND c.%s = f.name AND c.%s = f.parent", c.Name, c.Parent)))
}

// words replaces the punctuation of arrays, records, ranges, qualified names and ACLs with spaces, and removes the quoting.
// The words of a name are therefore among those of every value that contains the name.
//
// For example, {public.users} becomes " public users " with further spaces around it, which contains " users ".
func words(text string) string {
	return `(' ' || translate(` + text + `, '{}()[],.=/"\', '          ') || ' ')`
}

// refuseOutdatedNames fails if a staged value may contain a name that no longer stands for the same object. It needs the
// search path pg_catalog.
func (s *step) refuseOutdatedNames() (sql string) {
	// source names the history's cluster. hint.For adds it to the hint's command as --source, unless it is empty.
	source := s.program.plan.Outline.Source.Pages.Source()
	if source == pageapi.DefaultSource {
		source = ""
	}
	for _, c := range s.columns(s.isStaged) {
		var stale []string
		for _, p := range c.catalogTypes {
			for _, catalog := range p.catalogs() {
				// updateEnumLabels repairs the values of a plain enum column, so those need no check.
				if catalog != enumLabels || !p.isColumnType {
					stale = append(stale, s.staleNames(p, catalog))
				}
			}
		}
		if len(stale) == 0 {
			continue
		}
		message := fmt.Sprintf("cannot undo %s: values of column %s of table %s refer to ", s.program.plan.Subject(), c.quoted(), s.dest.name)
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

// updateEnumLabels gives the staged values of enum columns their current labels. It needs the search path pg_catalog.
func (s *step) updateEnumLabels() (sql string) {
	for _, c := range s.columns(s.isStaged) {
		for _, p := range c.catalogTypes {
			if p.kind != enumKind || !p.isColumnType {
				continue
			}
			set := func(prefix string) string {
				return fmt.Sprintf("%[1]s = coalesce((SELECT enumlabel::text FROM %[2]s f JOIN pg_enum USING (oid) WHERE f.name = s.%[1]s), %[1]s)",
					field(prefix)(c), s.formerNames(p, enumLabels))
			}
			stale := s.staleNames(p, enumLabels)
			sql += fmt.Sprintf("IF EXISTS (%[1]s) THEN\n    UPDATE %[2]s s SET %[3]s\n    WHERE old%[4]s IN (%[1]s) OR new%[4]s IN (%[1]s);\nEND IF;\n",
				stale, s.staged, commas(set("old"), set("new")), c.slot)
		}
	}
	return sql
}
