package branchroles

import (
	"fmt"
	"strings"

	"everpage/wal/pg"
)

// distrustLanguages undoes a common workaround that lets any user create functions in C or PL/Python.
const distrustLanguages = "UPDATE pg_language SET lanpltrusted = false WHERE lanpltrusted AND lanname ~ '^(c|internal|plr|plsh|pl.*u)$';"

// secureDatabase returns SQL after which no object of the database gives a role the privileges of a superuser or access
// to files. heir gets the bootstrap superuser's objects. recordLocal must follow.
func secureDatabase(major pg.Major, heir string) string {
	var sql strings.Builder
	sql.WriteString(distrustLanguages + reassign(localCatalogs(major), heir))
	for _, c := range localCatalogs(major) {
		if c.guarded == "" {
			continue
		}
		keep := "a.grantee = 10 OR " + initiallyGranted(c.name, "o.oid", "0")
		switch c.name { // these initial privileges are not in pg_init_privs
		case "pg_namespace":
			keep += " OR nspname = 'information_schema' AND a.privilege_type = 'USAGE'"
		case "pg_class":
			keep += " OR relnamespace = to_regnamespace('information_schema') AND relname !~ '^_pg_' AND a.privilege_type = 'SELECT'"
		case "pg_proc":
			keep += " OR NOT EXISTS (SELECT FROM pg_init_privs WHERE classoid = 'pg_proc'::regclass AND objoid = o.oid)"
		}
		fmt.Fprintf(&sql, "UPDATE %s o SET %[2]s = coalesce(%[3]s, %[4]s) WHERE %[2]s IS NOT NULL AND (%[5]s) AND EXISTS (SELECT FROM %[6]s a WHERE (%[7]s) IS NOT TRUE);\n",
			c.name, c.acl, filterACL(c.acl, keep), ownerOnly(c.kind), c.guarded, explode(c.acl), keep)
	}
	keep := "attrelid >= 16384 OR " + initiallyGranted("pg_class", "attrelid", "0, attnum")
	role := "CASE WHEN %[1]s = 10 AND attrelid >= 16384 THEN " + strings.ReplaceAll(heir, "%", "%%") + " ELSE %[1]s END"
	fmt.Fprintf(&sql, `UPDATE pg_attribute SET attacl = %[1]s WHERE attacl IS NOT NULL AND attacl::text IS DISTINCT FROM %[1]s::text;
		UPDATE pg_policy SET polroles = array_replace(polroles, 10::oid, %[2]s) WHERE 10 = ANY (polroles);`, rewriteACL("attacl", role, keep), heir)

	// A user's function in an untrusted language stays executable only if it is a range constructor, or an alias of a
	// public function, such as an IMMUTABLE unaccent.
	fmt.Fprintf(&sql, `UPDATE pg_proc o SET proacl = %s WHERE o.oid >= 16384 AND %s AND NOT %[3]s
		AND prosrc !~ '^(multi)?range_constructor[0-3]$' AND (prolang, prosrc, coalesce(probin, ''), proargtypes, prorettype) NOT IN (
		SELECT prolang, prosrc, coalesce(probin, ''), proargtypes, prorettype FROM pg_proc o WHERE (o.oid < 16384 OR %[3]s) AND %[4]s);`,
		ownerOnly("f"), untrusted, inExtension("pg_proc"), executableByPublic)

	// The server has no network, so a foreign table could reach only its files and programs, or the server itself.
	sql.WriteString(`UPDATE pg_foreign_data_wrapper SET fdwhandler = 0;
		UPDATE pg_user_mapping SET umoptions = NULL;
		UPDATE pg_proc SET prosecdef = false WHERE prosecdef AND proowner = 10;
		UPDATE pg_event_trigger SET evtenabled = 'D';`)
	return sql.String()
}

// initiallyGranted selects the privileges a that initdb or an extension's script granted to PUBLIC or to the same
// predefined role. Other roles in pg_init_privs can stem from ALTER DEFAULT PRIVILEGES.
func initiallyGranted(catalog, oid, columns string) string {
	return fmt.Sprintf(`EXISTS (SELECT FROM pg_init_privs, %s i WHERE classoid = '%s'::regclass AND objoid = %s AND objsubid IN (%s)
		AND i.privilege_type = a.privilege_type AND i.grantee IN (0, a.grantee) AND i.grantee < 16384 OFFSET 0)`, explode("initprivs"), catalog, oid, columns)
}

func ownerOnly(kind string) string { return filterACL("acldefault('"+kind+"', 10)", "a.grantee = 10") }

// harmlessParameters matches the parameters that need a superuser and that a developer may keep.
const harmlessParameters = `'^(session_replication_role|deadlock_timeout|temp_file_limit|lc_messages|log_(statement|duration|min_duration_statement|lock_waits|temp_files)|track_\w+)$'`

// secureParameters returns SQL that removes the settings of, and privileges on, the other parameters that need a
// superuser. recordShared must follow.
func secureParameters(major pg.Major) string {
	sql := removeSettings("SELECT lower(name) FROM pg_settings WHERE context NOT IN ('user', 'backend') AND name !~ " + harmlessParameters)
	if major >= 15 {
		sql += fmt.Sprintf("DELETE FROM pg_parameter_acl WHERE parname !~ %s; UPDATE pg_parameter_acl SET paracl = %s;",
			harmlessParameters, filterACL("paracl", "a.grantee = 10 OR a.privilege_type = 'SET'"))
	}
	return sql
}
