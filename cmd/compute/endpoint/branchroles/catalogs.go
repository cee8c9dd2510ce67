package branchroles

import (
	"cmp"
	"fmt"
	"strings"

	"everpage/wal/pg"
)

// In the SQL of this package, o is a row of a catalog. Role 0 is PUBLIC, role 10 is the bootstrap superuser, and OIDs
// below 16384 were assigned by initdb.

// catalog is a system catalog whose objects have owners.
type catalog struct {
	name, owner string
	acl, kind   string // the ACL column, if any, and the object type for acldefault
	// reserved selects the objects that only the bootstrap superuser may own. Empty means those of initdb, and the members
	// of extensions that belong to a superuser: the update script of a trusted extension uses them as a superuser.
	reserved string
	guarded  string // selects the objects on which no role may have more than the initial privileges; empty means none
	implicit string // selects the objects whose owner pg_shdepend does not record; empty means none
}

const (
	builtIn      = "o.oid < 16384"
	systemSchema = "(o.oid < 16384 AND o.oid <> 2200 OR o.nspname ~ '^pg_')" // 2200 is public
	superuserIs  = " IN (SELECT oid FROM pg_authid WHERE rolsuper)"
	// untrusted selects the functions in untrusted languages. Aggregates are only nominally in the language internal.
	untrusted       = "(o.prokind <> 'a' AND o.prolang NOT IN (SELECT oid FROM pg_language WHERE lanpltrusted))"
	currentDatabase = "(SELECT oid FROM pg_database WHERE datname = current_database())"
)

// inExtension selects the members of extensions.
func inExtension(catalog string) string {
	return "o.oid IN (SELECT objid FROM pg_depend WHERE refclassid = 'pg_extension'::regclass AND classid = '" + catalog + "'::regclass AND deptype = 'e')"
}

// localCatalogs lists the catalogs of a database. Relations and SECURITY DEFINER functions run code as their owner, so
// those of extensions are not reserved.
func localCatalogs(major pg.Major) []catalog {
	return []catalog{
		{name: "pg_namespace", owner: "nspowner", acl: "nspacl", kind: "n", reserved: systemSchema, guarded: systemSchema},
		{name: "pg_class", owner: "relowner", acl: "relacl", kind: "r", reserved: builtIn, guarded: builtIn, implicit: "relkind IN ('i', 'I', 't', 'c')"},
		{
			name: "pg_type", owner: "typowner", acl: "typacl", kind: "T",
			reserved: builtIn + " OR typowner" + superuserIs + " AND " + inExtension("pg_type") +
				" AND typrelid = 0 AND NOT EXISTS (SELECT FROM pg_type e WHERE e.oid = o.typelem AND e.typrelid <> 0)",
			implicit: fmt.Sprintf(`EXISTS (SELECT FROM pg_type e WHERE e.oid = o.typelem AND e.typarray = o.oid)
				OR EXISTS (SELECT FROM pg_class c WHERE c.oid = typrelid AND relkind <> 'c') OR typtype = 'm' AND %t`, major >= 17),
		},
		{
			name: "pg_proc", owner: "proowner", acl: "proacl", kind: "f", guarded: builtIn + " OR " + untrusted,
			// A superuser's query can call a function in pg_catalog, or a cast of built-in types, under any search path.
			reserved: builtIn + " OR " + untrusted + ` OR pronamespace = 'pg_catalog'::regnamespace
				OR o.oid IN (SELECT castfunc FROM pg_cast WHERE castsource < 16384 AND casttarget < 16384)
				OR proowner` + superuserIs + " AND " + inExtension("pg_proc") + " AND NOT prosecdef AND " + executableByPublic,
		},
		{name: "pg_language", owner: "lanowner", acl: "lanacl", kind: "l"},
		{name: "pg_foreign_data_wrapper", owner: "fdwowner", acl: "fdwacl", kind: "F", reserved: "true"},
		{name: "pg_foreign_server", owner: "srvowner", acl: "srvacl", kind: "S"},
		{name: "pg_largeobject_metadata", owner: "lomowner", acl: "lomacl", kind: "L", reserved: "false"},
		{name: "pg_default_acl", owner: "defaclrole", acl: "defaclacl", reserved: "false"},
		{name: "pg_user_mapping", owner: "umuser", reserved: "false"},
		{name: "pg_event_trigger", owner: "evtowner", reserved: "true"}, // the owner can enable it
		{name: "pg_collation", owner: "collowner"},
		{name: "pg_conversion", owner: "conowner"},
		{name: "pg_opclass", owner: "opcowner"},
		{name: "pg_operator", owner: "oprowner"},
		{name: "pg_opfamily", owner: "opfowner"},
		{name: "pg_publication", owner: "pubowner"},
		{name: "pg_statistic_ext", owner: "stxowner"},
		{name: "pg_ts_config", owner: "cfgowner"},
		{name: "pg_ts_dict", owner: "dictowner"},
		// The owner of a trusted extension could run its update script on members that the developer has changed. This entry
		// must follow pg_proc.
		{name: "pg_extension", owner: "extowner", reserved: builtIn + ` OR EXISTS (SELECT FROM pg_depend
				WHERE refclassid = 'pg_extension'::regclass AND refobjid = o.oid AND deptype = 'e' AND (
					classid = 'pg_class'::regclass OR classid = 'pg_proc'::regclass AND (SELECT proowner FROM pg_proc WHERE oid = objid) <> 10))
			AND extname IN (SELECT name FROM pg_available_extension_versions() WHERE trusted AND superuser)`},
	}
}

// executableByPublic avoids has_function_privilege, which fails on the zero-dimensional ACLs of earlier releases.
const executableByPublic = "(o.proacl IS NULL OR EXISTS (SELECT FROM unnest(o.proacl) i WHERE i::text LIKE '=%'))"

func sharedCatalogs(major pg.Major) []catalog {
	catalogs := []catalog{
		{name: "pg_database", owner: "datdba", acl: "datacl", kind: "d", reserved: "datname <> current_database()"},
		{name: "pg_tablespace", owner: "spcowner", acl: "spcacl", kind: "t", reserved: builtIn},
		{name: "pg_subscription", owner: "subowner", reserved: "true"},
	}
	if major >= 15 {
		catalogs = append(catalogs, catalog{name: "pg_parameter_acl", acl: "paracl"})
	}
	return catalogs
}

// rewriteACL returns an expression for an ACL with only the privileges a that satisfy keep, or NULL if there are none.
// role is a format for the role that replaces a grantor or grantee.
func rewriteACL(acl, role, keep string) string {
	return fmt.Sprintf(`(SELECT array_agg(item ORDER BY n) FROM (
		SELECT min(n) n, format('%%s=%%s/%%s', nullif(grantee, 0)::regrole, string_agg(letter, ''), grantor::regrole)::aclitem item FROM (
			SELECT ordinality n, %s grantee, %s grantor, substr(split_part(makeaclitem(0, 10, privilege_type, is_grantable)::text, '/', 1), 2) letter
			FROM %s WITH ORDINALITY a WHERE %s) privileges GROUP BY grantee, grantor) items)`,
		fmt.Sprintf(role, "a.grantee"), fmt.Sprintf(role, "a.grantor"), explode(acl), keep)
}

func filterACL(acl, keep string) string { return rewriteACL(acl, "%s", keep) }

func explode(acl string) string {
	return fmt.Sprintf("aclexplode(CASE WHEN cardinality(%[1]s) > 0 THEN %[1]s END)", acl)
}

// reassign returns SQL that gives the reserved objects to the bootstrap superuser, and that role's other objects and
// privileges to heir.
func reassign(catalogs []catalog, heir string) string {
	var sql strings.Builder
	for _, c := range catalogs {
		if c.owner == "" {
			continue
		}
		reserved := cmp.Or(c.reserved, builtIn+" OR "+c.owner+superuserIs+" AND "+inExtension(c.name))
		owner := fmt.Sprintf("CASE WHEN %s THEN 10 WHEN %[2]s = 10 THEN %[3]s ELSE %[2]s END", reserved, c.owner, heir)
		if c.acl == "" {
			fmt.Fprintf(&sql, "UPDATE %s o SET %[2]s = %[3]s WHERE %[2]s <> %[3]s;\n", c.name, c.owner, owner)
			continue
		}
		role := "CASE WHEN %[1]s = was THEN becomes WHEN %[1]s = 10 AND becomes <> 10 THEN " + strings.ReplaceAll(heir, "%", "%%") + " ELSE %[1]s END"
		// pg_dump prints the difference between an ACL and pg_init_privs, so both change alike.
		fmt.Fprintf(&sql, `WITH moved AS (
				SELECT id, was, becomes FROM (SELECT oid id, %[2]s was, %[4]s becomes, %[3]s acl FROM %[1]s o OFFSET 0) o
				WHERE was <> becomes OR becomes <> 10 AND EXISTS (SELECT FROM %[7]s WHERE grantee = 10)
			), initial AS (UPDATE pg_init_privs SET initprivs = coalesce(%[5]s, initprivs) FROM moved WHERE classoid = '%[1]s'::regclass AND objoid = id)
			UPDATE %[1]s SET %[2]s = becomes, %[3]s = coalesce(%[6]s, %[3]s) FROM moved WHERE oid = id;`,
			c.name, c.owner, c.acl, owner, rewriteACL("initprivs", role, "true"), rewriteACL(c.acl, role, "true"), explode("acl"))
	}
	return sql.String()
}

// roleReferences returns queries for the rows that pg_shdepend should have for some catalogs.
func roleReferences(catalogs []catalog) (queries []string) {
	for _, c := range catalogs {
		class := "'" + strings.TrimSuffix(c.name, "_metadata") + "'::regclass::oid"
		if c.owner != "" {
			queries = append(queries, fmt.Sprintf("SELECT %s, oid, 0, %[2]s, 'o' FROM %[3]s o WHERE %[2]s >= 16384 AND NOT (%[4]s)", class, c.owner, c.name, cmp.Or(c.implicit, "false")))
		}
		if c.acl != "" {
			queries = append(queries, fmt.Sprintf("SELECT %s, oid, 0, r, 'a' FROM %s, %s AND r <> %s", class, c.name, rolesIn(c.acl), cmp.Or(c.owner, "10")))
		}
	}
	return queries
}

func rolesIn(acl string) string {
	return explode(acl) + ", LATERAL (VALUES (grantor), (grantee)) v(r) WHERE " + acl + " IS NOT NULL"
}

// recordLocal returns SQL that makes pg_shdepend agree with the catalogs of the database. DROP ROLE, DROP OWNED and
// REASSIGN OWNED rely on it.
func recordLocal(major pg.Major) string {
	queries := append(roleReferences(localCatalogs(major)),
		"SELECT 'pg_class'::regclass, attrelid, attnum, r, 'a' FROM pg_attribute, "+rolesIn("attacl")+
			" AND NOT attisdropped AND r <> (SELECT relowner FROM pg_class WHERE oid = attrelid)",
		"SELECT 'pg_policy'::regclass, oid, 0, unnest(polroles), 'r' FROM pg_policy")
	if major >= 17 {
		queries = append(queries, "SELECT classoid, objoid, objsubid, r, 'i' FROM pg_init_privs, "+rolesIn("initprivs"))
	}
	return record(currentDatabase, queries)
}

// recordShared is recordLocal for the shared catalogs.
func recordShared(major pg.Major) string {
	queries := roleReferences(sharedCatalogs(major))
	if major >= 16 {
		queries = append(queries, "SELECT 'pg_auth_members'::regclass, oid, 0, grantor, 'a' FROM pg_auth_members")
	}
	return record("0", queries)
}

func record(database string, queries []string) string {
	return fmt.Sprintf(`WITH wanted(class, id, sub, role, kind) AS (%[2]s), removed AS (
			DELETE FROM pg_shdepend WHERE dbid = %[1]s AND refclassid = 'pg_authid'::regclass AND refobjid >= 16384 AND (classid, objid, objsubid, refobjid, deptype::text) IN (
				SELECT classid, objid, objsubid, refobjid, deptype::text FROM pg_shdepend WHERE dbid = %[1]s EXCEPT TABLE wanted))
		INSERT INTO pg_shdepend SELECT %[1]s, class, id, sub, 'pg_authid'::regclass, role, kind::"char" FROM (
			SELECT * FROM wanted WHERE role >= 16384 EXCEPT SELECT classid, objid, objsubid, refobjid, deptype::text FROM pg_shdepend WHERE dbid = %[1]s) missing;`,
		database, strings.Join(queries, "\nUNION ALL "))
}
