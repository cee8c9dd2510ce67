package branchroles

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/deploy/postgres"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

const denied = "42501"

type server struct {
	*pgtest.Server
	t     *testing.T
	major pg.Major
}

// onEachMajor runs test on servers whose database shop was filled by scripts from testdata.
func onEachMajor(t *testing.T, scripts []string, test func(server)) {
	for major := postgres.Oldest; major <= postgres.Newest; major++ {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			s := server{pgtest.New(t, pgtest.Config{Major: major}), t, pg.Major(major)}
			s.MustSQL(t, "postgres", "CREATE ROLE app LOGIN", "CREATE DATABASE shop OWNER app")
			if major >= 15 {
				s.MustSQL(t, "shop", "GRANT ALL ON PARAMETER lo_compat_privileges, session_replication_role TO PUBLIC, app")
			}
			for _, name := range scripts {
				sql, err := os.ReadFile("testdata/" + name + ".sql")
				s.check(err)
				s.MustSQL(t, "shop", string(sql))
			}
			test(s)
		})
	}
}

func (s server) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s server) config(user string) *pgconn.Config {
	config, err := pgconn.ParseConfig(s.ConnString("shop"))
	s.check(err)
	config.User, config.RuntimeParams = user, session.Params(s.major)
	return config
}

// want runs pairs of a query and its last value or SQLSTATE in one session.
func (s server) want(user, database string, pairs ...string) {
	s.t.Helper()
	conn, err := pgconn.Connect(s.t.Context(), s.ConnString(database)+" user="+user)
	s.check(err)
	defer conn.Close(s.t.Context())
	for pair := range slices.Chunk(pairs, 2) {
		got := ""
		results, err := conn.Exec(s.t.Context(), pair[0]).ReadAll()
		if e, ok := errors.AsType[*pgconn.PgError](err); ok {
			got = e.Code
		} else if s.check(err); len(results[len(results)-1].Rows) > 0 {
			got = string(results[len(results)-1].Rows[0][0])
		}
		if got != pair[1] {
			s.t.Errorf("as %s: %.200s: got %q, want %q (%v)", user, pair[0], got, pair[1], err)
		}
	}
}

func (s server) dump(user string) string {
	if s.major == 19 { // its build has no pg_dump
		return ""
	}
	bin, err := postgres.FetchRelease(s.t.Context(), 18, postgres.Before18VMReferences)
	s.check(err)
	out, err := exec.CommandContext(s.t.Context(), bin+"/pg_dump", "--schema-only", "--create", s.ConnString("shop")+" user="+user).CombinedOutput()
	if err != nil {
		s.t.Fatalf("pg_dump: %v: %s", err, out)
	}
	sql := regexp.MustCompile(`(?m)^(--|\\restrict|\\unrestrict) .*$`).ReplaceAllString(string(out), "")
	return strings.ReplaceAll(sql, "TO postgres, web", "TO web, postgres") // the roles of a policy have no order
}

// checkCatalogs fails if the server has an ACL or a reference to a role that this package does not know, or if
// pg_shdepend differs from what this package would record.
func (s server) checkCatalogs() {
	handled := strings.Fields("attacl initprivs polroles setrole roleid member grantor")
	for _, c := range append(localCatalogs(s.major), sharedCatalogs(s.major)...) {
		handled = append(handled, c.owner, c.acl)
	}
	for _, column := range s.MustSQL(s.t, "shop", `SELECT attname FROM pg_attribute, pg_class c WHERE attrelid = c.oid AND relkind = 'r' AND atttypid = 'aclitem[]'::regtype
		UNION SELECT fkcols[1] FROM pg_get_catalog_foreign_keys() WHERE pktable = 'pg_authid'::regclass`) {
		if !slices.Contains(handled, column[0]) {
			s.t.Errorf("column %s is not handled", column[0])
		}
	}
	s.want("postgres", "shop", "BEGIN; CREATE TEMP TABLE was (LIKE pg_shdepend); INSERT INTO was TABLE pg_shdepend;"+recordLocal(s.major)+recordShared(s.major)+
		"SELECT string_agg(d::text, ' ') FROM ((TABLE was EXCEPT TABLE pg_shdepend) UNION (TABLE pg_shdepend EXCEPT TABLE was)) d", "", "ROLLBACK", "")
}

func TestConfinePreservesTheApplication_Slow(t *testing.T) {
	onEachMajor(t, []string{"application"}, func(s server) {
		s.checkCatalogs()
		source := s.dump("postgres")
		s.check(Confine(s.t.Context(), s.config("postgres"), Branch{Login: "dev", Major: s.major}))
		if branch := s.dump("dev"); branch != source {
			s.t.Errorf("the dump of the source:\n%s\nthe dump of the branch:\n%s", source, branch)
		}
		s.want("postgres", "shop", "SHOW is_superuser", "off", "SELECT span('a', 'b')", "[a,b)",
			"SELECT count(*) FROM all_notes", "3", "ALTER TABLE store.notes ADD extra int", "")
		s.want("dev", "shop", "SELECT current_user", "dev", "SET ROLE web; SELECT count(*) FROM notes", "2", "SELECT private()", denied, "RESET ROLE", "",
			"ALTER EXTENSION citext UPDATE; DROP EXTENSION hstore; ALTER TABLE plans OWNER TO dba", "", "CREATE DATABASE own", "",
			"SELECT pg_create_restore_point('x') IS NULL", "f", "SELECT lo_from_bytea(1, 'a')", "1",
			"DROP OWNED BY postgres, dba CASCADE; SELECT to_regclass('all_notes')", "", "REASSIGN OWNED BY dev TO app", "",
			"ALTER DATABASE shop SET role = web; ALTER DATABASE shop SET default_transaction_read_only = on", "")

		s.check(Confine(s.t.Context(), s.config(Superuser), Branch{Login: "child", Major: s.major, HasParentBranch: true}))
		s.want("child", "shop", "SELECT current_user", "app", "SELECT lo_get(1)", `\x61`)
		s.want("child", "own", "CREATE TABLE t ()", "")
	})
}

func (s server) checkGuards(user string) {
	s.t.Helper()
	pairs := []string{
		"TABLE version", "55000", "SHOW lo_compat_privileges", "off", "SHOW allow_system_table_mods", "off", "SELECT backend() > 0", "t",
		"SELECT has_schema_privilege('pg_toast', 'USAGE') OR has_schema_privilege('pg_catalog', 'CREATE')", "f",
		"SELECT has_function_privilege('dblink_connect_u(text)', 'EXECUTE')", "f", "SELECT count(*) > 0 FROM information_schema.tables", "t",
	}
	for _, sql := range []string{
		"SELECT rolpassword FROM pg_authid", "UPDATE pg_authid SET rolsuper = true", "UPDATE pg_group SET groname = groname", "TABLE pg_statistic", "TABLE hashes",
		"TABLE information_schema._pg_user_mappings", "SELECT pg_read_file('PG_VERSION')", "SELECT read_file('PG_VERSION')", "SELECT pg_ls_dir('.')", "SELECT pg_ls_waldir()",
		"COPY plans TO PROGRAM 'true'", "COPY plans FROM 'PG_VERSION'", "GRANT pg_read_server_files TO app", "SELECT pg_create_physical_replication_slot('x')",
		"SELECT run('ALTER ROLE app SUPERUSER')", "SELECT run_member('ALTER ROLE app SUPERUSER')", "SELECT set_config('role', pg_get_userbyid(10), false)",
		"CREATE FUNCTION f() RETURNS int LANGUAGE internal AS 'pg_backend_pid'", "ALTER FUNCTION backend STRICT", "ALTER EVENT TRIGGER refuse ENABLE",
		"ALTER EXTENSION hstore UPDATE", "SET lo_compat_privileges = on", "ALTER SYSTEM SET session_replication_role = replica", "ALTER DATABASE postgres SET jit = on",
	} {
		pairs = append(pairs, sql, denied)
	}
	s.want(user, "shop", pairs...)
}

func TestConfineRemovesPrivileges_Slow(t *testing.T) {
	onEachMajor(t, []string{"application", "privileged"}, func(s server) {
		s.MustSQL(s.t, "postgres", "CREATE DATABASE hr IS_TEMPLATE true", "GRANT EXECUTE ON FUNCTION pg_read_file(text) TO PUBLIC")
		s.MustSQL(s.t, "hr", "CREATE SUBSCRIPTION s CONNECTION '' PUBLICATION p WITH (connect = false)")
		s.MustSQL(s.t, "template1", "CREATE SCHEMA ext", "CREATE EXTENSION hstore SCHEMA ext", "CREATE EXTENSION dblink")
		s.MustSQL(s.t, "template1", "CREATE TABLE salaries ()", "ALTER ROLE postgres NOLOGIN")
		s.check(Confine(s.t.Context(), s.config("dba"), Branch{Login: "dev", Major: s.major, HasParentBranch: true}))
		for _, user := range []string{"dev", "postgres", "dba"} {
			s.checkGuards(user)
		}
		s.want("app", "shop", "SELECT lo_get(4711)", "42704", "GRANT pg_read_server_files TO web", denied, "SELECT pg_create_physical_replication_slot('x')", denied)
		s.want("dev", "template1", "TABLE salaries", "42P01", "SELECT array_agg(datname ORDER BY datname) FROM pg_database", "{postgres,shop,template0,template1}")
		s.want("dev", "postgres", "SELECT pg_read_file('PG_VERSION')", denied, "CREATE DATABASE test", "")
		s.want("dev", "test", "SELECT ext.akeys('a=>1')", "{a}", "SELECT dblink_get_connections() IS NULL", "t",
			"SELECT has_function_privilege('dblink_connect_u(text)', 'EXECUTE')", "f")
		s.want(Superuser, "shop", "CREATE ROLE admin SUPERUSER; GRANT pg_read_server_files TO app", "") // as an admin's branch might
		s.check(Confine(s.t.Context(), s.config(Superuser), Branch{Login: "again", Major: s.major, HasParentBranch: true}))
		s.checkGuards("again")
	})
}

func TestRestrictRemovesPrivileges_Slow(t *testing.T) {
	onEachMajor(t, []string{"application", "privileged"}, func(s server) {
		s.MustSQL(s.t, "shop", "UPDATE pg_proc SET proacl = '{}' WHERE proname = 'read_file'") // as earlier releases did
		if err := Restrict(s.t.Context(), s.config("postgres"), Branch{Login: "app", Major: s.major}); !errors.Is(err, ErrLoginExists) {
			s.t.Errorf("an existing role as the login: %v", err)
		}
		s.check(Restrict(s.t.Context(), s.config("postgres"), Branch{Login: "dev", Major: s.major}))
		s.checkGuards("dev")
		s.want("dev", "shop", "SELECT lo_get(4711)", denied, "SET ROLE app", denied, "CREATE DATABASE own", denied, "ALTER TABLE store.notes ADD extra int", "")
	})
}
