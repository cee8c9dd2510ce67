package rowout

import (
	"cmp"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowchange"
)

// This file puts events into words. An event of the kind OtherDDL has only a system catalog, which means little to a
// person. So text names the kinds of object that the catalogs hold, and the objects themselves where they are known.

var catalogContents = map[string]string{
	"pg_attrdef": "defaults", "pg_attribute": "columns", "pg_auth_members": "roles", "pg_authid": "roles",
	"pg_class": "relations", "pg_constraint": "constraints", "pg_database": "databases", "pg_db_role_setting": "settings",
	"pg_default_acl": "privileges", "pg_description": "comments", "pg_enum": "types", "pg_event_trigger": "triggers",
	"pg_extension": "extensions", "pg_index": "indexes", "pg_inherits": "inheritance", "pg_init_privs": "privileges",
	"pg_namespace": "schemas", "pg_operator": "operators", "pg_policy": "policies", "pg_proc": "functions",
	"pg_publication": "publications", "pg_publication_namespace": "publications", "pg_publication_rel": "publications",
	"pg_range": "types", "pg_rewrite": "views or rules", "pg_sequence": "sequences", "pg_shdescription": "comments",
	"pg_subscription": "subscriptions", "pg_subscription_rel": "subscriptions", "pg_tablespace": "tablespaces",
	"pg_trigger": "triggers", "pg_type": "types",
}

// CatalogContents returns the kind of object that a system catalog holds, such as "functions" for pg_catalog.pg_proc. It
// returns "" for any other relation. The name may include its database.
func CatalogContents(name string) string {
	_, catalog, ok := strings.Cut("."+name, ".pg_catalog.")
	if !ok {
		return ""
	}
	return cmp.Or(catalogContents[catalog], "other objects")
}

// eventLines returns a line for each event of a table, without repeated alterations. One line for all other DDL follows,
// and then the objects that have no event.
func (s Summary) eventLines() []string {
	var lines, kinds []string
	printed := map[string]bool{}
	hasEvent := map[string]bool{}
	for _, e := range s.Events {
		if e.Kind == string(rowchange.OtherDDL) {
			kinds = append(kinds, CatalogContents(e.Table))
			continue
		}
		hasEvent[e.Kind+" table "+e.Table] = true
		line := strings.TrimSpace(e.Kind + ": " + fullName(e.Database, e.Table) + e.ColumnList())
		if e.Kind != string(rowchange.Altered) || !printed[line] {
			printed[line] = true
			lines = append(lines, line)
		}
	}
	if len(kinds) == 0 {
		return lines
	}
	slices.Sort(kinds)
	lines = append(lines, "ddl: "+strings.Join(slices.Compact(kinds), ", "))
	for _, phrase := range s.Objects {
		if !hasEvent[phrase] {
			lines = append(lines, "  "+phrase)
		}
	}
	return lines
}
