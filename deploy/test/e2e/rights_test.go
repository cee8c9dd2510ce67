package e2e

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/postgres"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// sqlProxy is an everpage sql that runs as long as the test does. All roles have the password "secret".
type sqlProxy struct {
	port    int
	logFile string
}

func startSQLProxy(t *testing.T, n *nodetest.Node, h cloneHome, args ...string) sqlProxy {
	t.Helper()
	p := sqlProxy{freePort(t), filepath.Join(t.TempDir(), "sql.log")}
	log, err := os.Create(p.logFile)
	noError(t, err)
	defer log.Close()
	cmd := exec.Command(everpage, append([]string{"sql", "--listen", fmt.Sprint("127.0.0.1:", p.port), "--clones", h.Dir, "--server", n.Address()}, args...)...)
	cmd.Stderr = log
	noError(t, cmd.Start())
	t.Cleanup(func() {
		if err := errors.Join(cmd.Process.Signal(syscall.SIGTERM), cmd.Wait()); err != nil {
			t.Errorf("everpage sql: %v\n%s", err, p.log())
		}
	})
	eventually(t, "everpage sql listens", func() (bool, string) { return strings.Contains(p.log(), "listen="), p.log() })
	return p
}

func (p sqlProxy) log() string {
	b, _ := os.ReadFile(p.logFile)
	return string(b)
}

func conninfoAs(port int, role, database string, more ...string) string {
	return fmt.Sprintf("host=127.0.0.1 port=%d user='%s' password=secret dbname='%s' sslmode=disable %s", port, role, database, strings.Join(more, " "))
}

// sessionAs opens a session that ends with the test at the latest.
func sessionAs(t *testing.T, port int, role, database string, more ...string) *pgconn.PgConn {
	t.Helper()
	return connectTo(t, conninfoAs(port, role, database, more...))
}

// loginState returns the SQLSTATE with which a server refuses a session, or "ok".
func loginState(t *testing.T, port int, role, database string, more ...string) string {
	t.Helper()
	conn, err := pgconn.Connect(t.Context(), conninfoAs(port, role, database, more...))
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	noError(t, err)
	conn.Close(t.Context())
	return "ok"
}

const permissionDenied = "denied"

// rowsOf runs statements and rolls them back. It returns the first column of all results, or permissionDenied alone.
func rowsOf(t *testing.T, conn *pgconn.PgConn, sql string) []string {
	t.Helper()
	results, err := conn.Exec(t.Context(), "begin; "+sql).ReadAll()
	if _, err := conn.Exec(t.Context(), "rollback").ReadAll(); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == "42501" {
		return []string{permissionDenied}
	} else if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	var rows []string
	for _, r := range results {
		for _, row := range r.Rows {
			rows = append(rows, string(row[0]))
		}
	}
	slices.Sort(rows)
	return rows
}

// rightsCase changes the rights of the role u, who can log in, and the group g. Its objects are in a schema of their own,
// which has the table t with the rows 1 to 6. The primary decides what u gets from each probe, then and today.
type rightsCase struct {
	name, setup, change string
	probes              []string
	since               int // major version
}

var rightsCases = []rightsCase{
	{name: "revoked", setup: "grant select, delete on t to u", change: "revoke delete on t from u", probes: []string{"table t", "delete from t"}},
	{name: "granted since", change: "grant select on t to u", probes: []string{"table t"}},
	{name: "moved to a group", setup: "grant select on t to u", change: "revoke all on t from u; grant select on t to g; grant g to u", probes: []string{"table t"}},
	{name: "public", setup: "grant select, insert on t to public", change: "revoke all on t from public; grant select on t to u", probes: []string{"table t", "insert into t values (7)"}},
	{name: "columns", setup: "grant select on t to u; grant update (id, v) on t to u", change: "revoke select, update (v) on t from u; grant select (id) on t to u",
		probes: []string{"select id from t", "select v from t", "update t set id = 1", "update t set v = ''"}},
	{name: "grant option", setup: "grant select on t to u with grant option", change: "revoke grant option for select on t from u",
		probes: []string{"select 1 where has_table_privilege('t', 'select with grant option')", "table t"}},
	{name: "schema", setup: "grant select on t to u; grant create on schema @ to u", change: "revoke all on schema @ from public, u", probes: []string{"table @.t", "create table @.x ()"}},
	{name: "other kinds", setup: `create sequence s; grant usage on s to u; create function f() returns int return 1; create domain d int; grant create on database shop to u;
		grant create on tablespace pg_default to u; create foreign data wrapper w_@; create server s_@ foreign data wrapper w_@;
		grant usage on foreign data wrapper w_@ to u; grant usage on foreign server s_@ to u; select lo_from_bytea(4711, 'x'); grant select on large object 4711 to u;
		create trusted language l_@ handler plpgsql_call_handler; grant execute on function pg_ls_waldir to u`,
		change: `revoke all on s from u; revoke all on function f from public; revoke all on type d from public; revoke create on database shop from u;
		revoke all on tablespace pg_default from u; revoke all on foreign data wrapper w_@ from u; revoke all on foreign server s_@ from u;
		revoke all on large object 4711 from u; revoke all on language l_@ from public; revoke all on function pg_ls_waldir from u`,
		probes: []string{"select nextval('s') > 0", "select f()", "create temp table x (a d)", "create schema x", "select 1 where has_tablespace_privilege('pg_default', 'create')",
			"create server x foreign data wrapper w_@", "create user mapping for current_user server s_@", "select lo_get(4711)",
			"select 1 where has_language_privilege('l_@', 'usage')", "select count(*) > 0 from pg_ls_waldir()"}},
	{name: "parameter", since: 15, setup: "grant set on parameter log_statement to u", change: "revoke set on parameter log_statement from u", probes: []string{"set log_statement = 'none'"}},
	{name: "maintain", since: 17, setup: "grant maintain on t to u", change: "revoke maintain on t from u", probes: []string{"reindex table t"}},
	{name: "membership", setup: "grant select on t to g; grant g to u", change: "revoke g from u", probes: []string{"table t", "set role g"}},
	{name: "group dropped", setup: "grant select on t to g; grant g to u", change: "drop owned by g; drop role g", probes: []string{"table t"}},
	{name: "noinherit", setup: "grant select on t to g; grant g to u", change: "revoke g from u; alter role u noinherit; grant g to u", probes: []string{"table t", "set role g; table t"}},
	{name: "set option", since: 16, setup: "grant select on t to g; grant g to u", change: "grant g to u with set false", probes: []string{"table t", "set role g"}},
	{name: "admin option", setup: "grant g to u with admin option", change: "revoke admin option for g from u", probes: []string{"grant g to pg_monitor"}},
	{name: "superuser group", setup: "alter role g superuser; grant g to u", change: "alter role g nosuperuser", probes: []string{"set role g; table t"}},
	{name: "attributes", setup: "alter role u createrole", change: "alter role u nocreaterole", probes: []string{"create role x"}},
	{name: "demoted", setup: "alter role u superuser", change: "alter role u nosuperuser; grant select on t to g; grant g to u", probes: []string{"table t", "delete from t", "set role g"}},
	{name: "promoted", setup: "grant select on t to u", change: "revoke all on t from u; alter role u superuser", probes: []string{"table t", "delete from t"}},
	{name: "read all", setup: "grant pg_read_all_data to u; create table o ()", change: "revoke pg_read_all_data from u; grant select on t to u", probes: []string{"table t", "table o"}},
	{name: "owner", setup: "alter table t owner to u; create collation c from \"C\"; alter collation c owner to u",
		change: "alter table t owner to postgres; grant select on t to u; alter collation c owner to g", probes: []string{"table t", "delete from t", "drop table t", "drop collation c"}},
	{name: "owner by group", setup: "alter table t owner to u", change: "alter table t owner to g; grant g to u", probes: []string{"table t", "drop table t"}},
	{name: "view's owner", setup: "grant select on t to g; create view w as table t; alter view w owner to g; grant select on w to u", change: "revoke all on t from g", probes: []string{"table w"}},
	{name: "view given away", setup: "create view w as table t; grant select on w to u; create view x as table t; grant select on x to u; create table o (); create view y as table o; grant select on y to u",
		change: "alter view w owner to g; alter view y owner to g; grant select on o to g", probes: []string{"table w", "table x", "table y"}},
	{name: "definer", setup: "create function f() returns setof int security definer begin atomic select id from t; end", change: "alter function f security invoker", probes: []string{"select f()"}},
	{name: "invoker", since: 15, setup: "create view w as table t; grant select on w to u", change: "alter view w set (security_invoker)", probes: []string{"table w"}},
	{name: "row security enabled", setup: "grant all on t to u", change: "alter table t enable row level security; create policy p on t using (id < 3) with check (id < 9)",
		probes: []string{"table t", "insert into t values (8)", "insert into t values (9)"}},
	{name: "no policy", setup: "grant all on t to u", change: "alter table t enable row level security", probes: []string{"table t"}},
	{name: "row security disabled", setup: "grant all on t to u; alter table t enable row level security; create policy p on t using (id < 3)",
		change: "alter table t disable row level security; revoke delete on t from u", probes: []string{"table t"}},
	{name: "policies changed", setup: `grant all on t to u; create table o as select 4 as é; grant select on o to u; alter table t enable row level security;
		create policy p on t for select using (id < 3); create policy q on t to u using (id > 3)`,
		change: "alter policy p on t using (id in (2, 3)); alter policy q on t using (id >= (select é from o)); create policy r on t as restrictive using (id <> 5)",
		probes: []string{"table t", "delete from t returning id"}},
	{name: "restricted group", setup: `grant all on t to u; grant g to u; alter table t enable row level security; create policy p on t using (true);
		create policy q on t as restrictive to g using (id < 5); create role h_@; create policy r on t as restrictive to h_@ using (id > 2)`,
		change: "revoke g from u; grant h_@ to u", probes: []string{"table t"}},
	{name: "forced", setup: "alter table t owner to u, enable row level security; create policy p on t using (id < 3)",
		change: "alter table t force row level security; alter policy p on t using (id < 5)", probes: []string{"table t"}},
	{name: "bypassrls", setup: "grant all on t to u; alter role u bypassrls; alter table t enable row level security; create policy p on t using (id < 3)",
		change: "alter role u nobypassrls; alter policy p on t using (id > 1)", probes: []string{"table t"}},
	{name: "policy's function", setup: `grant all on t to u; create function f(int) returns bool language sql as 'select $1 < 3';
		alter table t enable row level security; create policy p on t using (f(id)); create policy q on t using (id = 6)`,
		change: "create or replace function f(int) returns bool language sql as 'select false'", probes: []string{"table t"}},
	{name: "function of a policy's function", setup: `grant all on t to u; create function "Lim"() returns int language plpgsql as 'begin return 5; end';
		create function b() returns int return "Lim"(); create function f(i int) returns bool language plpgsql as 'begin return i < B(); end';
		alter table t enable row level security; create policy p on t using (f(id)); create policy q on t using (id = 6)`,
		change: `create or replace function "Lim"() returns int language plpgsql as 'begin return 0; end'`, probes: []string{"table t"}},
	{name: "function of a policy's operator", setup: `grant all on t to u; create function f(int, int) returns bool language sql as 'select $1 < $2';
		create operator <<< (function = f, leftarg = int, rightarg = int); alter table t enable row level security; create policy p on t using (id <<< 3)`,
		change: "create or replace function f(int, int) returns bool language sql as 'select false'", probes: []string{"table t"}},
	{name: "other function", setup: `grant all on t to u; create function few(int) returns bool language sql as 'select $1 < 3'; create function sel() returns int return 1;
		alter table t enable row level security; create policy p on t using (few(id))`,
		change: "create or replace function sel() returns int return 2; revoke delete on t from u", probes: []string{"table t"}},
	{name: "behind a superuser's view", setup: "grant select on t to g; create view w as table t; alter view w owner to g; create view x as table w; grant select on x to u",
		change: "revoke all on t from g", probes: []string{"table x"}},
	{name: "long policy", setup: "grant all on t to u", probes: []string{"table t"}, // whose tree is in the TOAST table
		change: `alter table t enable row level security;
		do $$begin execute (select format('create policy p on t using (id < 3 or v in (%s))', string_agg(quote_literal(md5(i::text)), ',')) from generate_series(1, 300) i); end$$`},
}

// expand gives the roles and the schema of case number i their names.
func (rightsCase) expand(i int, sql string) string {
	for _, name := range []string{"u", "g"} {
		for _, after := range []string{" ", ";", ",", "\n"} {
			sql = strings.ReplaceAll(sql+"\n", " "+name+after, " "+name+"_@"+after)
		}
	}
	return strings.ReplaceAll(strings.TrimSpace(sql), "@", fmt.Sprint("c", i))
}

// shuffleRights makes seeded changes among the roles r0 to r11 and the tables shuffled.t0 to t7. Lower numbers are the groups.
func shuffleRights(random *rand.Rand, major, changes int) (sql []string) {
	for range changes {
		a, b := random.IntN(11), random.IntN(8)
		member := a + 1 + random.IntN(11-a)
		privilege := []string{"select", "update", "select (a)", "all"}[random.IntN(4)]
		grantee := []string{fmt.Sprint("r", member), fmt.Sprint("r", a), fmt.Sprint("r", a), "public"}[random.IntN(4)]
		options := ""
		if major >= 16 {
			options = fmt.Sprintf("with inherit %t, set %t", random.IntN(4) > 0, random.IntN(4) > 0)
		}
		sql = append(sql, []string{
			fmt.Sprintf("grant r%d to r%d %s", a, member, options),
			fmt.Sprintf("revoke r%d from r%d", a, member),
			fmt.Sprintf("grant %s on shuffled.t%d to %s", privilege, b, grantee),
			fmt.Sprintf("revoke %s on shuffled.t%d from %s", privilege, b, grantee),
			fmt.Sprintf("alter table shuffled.t%d owner to r%d", b, a),
		}[[]int{0, 0, 1, 1, 2, 2, 2, 3, 3, 4}[random.IntN(10)]])
	}
	return sql
}

const shuffledRights = `with r as (select 'r' || i as r from generate_series(0, 11) i), t as (select oid as t, relowner from pg_class where relnamespace = 'shuffled'::regnamespace)
	select concat_ws(' ', r, t, p) from r, t, unnest('{select,update,delete}'::text[]) p where has_table_privilege(r, t, p)
	union all select concat_ws(' ', r, t, c) from r, t, unnest('{a,b}'::text[]) c where has_column_privilege(r, t, c, 'select')
	union all select concat_ws(' ', r, t, 'owner') from r, t where pg_has_role(r, relowner, 'usage')
	union all select concat_ws(' ', a.r, b.r, p) from r a, r b, unnest('{member,usage}'::text[]) p where pg_has_role(a.r, b.r, p)`

// Through everpage sql a role gets exactly what the primary gave it then and still gives it today.
func TestRightsOfToday_Slow(t *testing.T) {
	t.Parallel()
	for _, major := range []int{15, 18} {
		t.Run(fmt.Sprint(major), func(t *testing.T) { testRightsOfToday(t, major) })
	}
}

func testRightsOfToday(t *testing.T, major int) {
	t.Parallel()
	n := newNode(t)
	s := pgtest.New(t, pgtest.Config{Major: major, Settings: primarySettings()})
	cases := slices.DeleteFunc(slices.Clone(rightsCases), func(c rightsCase) bool { return c.since > major })
	s.MustSQL(t, "postgres", "create database shop", "alter role postgres password 'secret'", "create role reader login password 'secret'", "create role idle login password 'secret'")
	run := func(sqlOf func(rightsCase) string) {
		var all []string
		for i, c := range cases {
			all = append(all, c.expand(i, "set search_path = @; "+sqlOf(c)))
		}
		s.MustSQL(t, "shop", all...)
	}
	run(func(c rightsCase) string {
		return `create role u login password 'secret'; create role g; create schema @; grant usage on schema @ to public;
			create table t as select id, 'x' as v from generate_series(1, 6) id; ` + c.setup
	})
	random := rand.New(rand.NewPCG(uint64(major), 1))
	s.MustSQL(t, "shop", "create schema shuffled", `do $$begin for i in 0..11 loop execute format('create role r%s; create table shuffled.t%1$s (a int, b int)', i); end loop; end$$`,
		"create table dropped as select 1 a", "create table kept as select 1 a", "create table grown as select 1 a", "grant select on dropped, kept, grown to reader, idle",
		`create table closed (a int) partition by list (a); create table closed1 partition of closed default partition by list (a);
		create table closed2 partition of closed1 default; create table open (a int) partition by list (a); create table open1 partition of open default;
		insert into closed values (1); insert into open values (1); grant select on closed, closed1, open, open1 to reader; grant select (a) on closed2 to reader`,
		`create role other; create role others; grant others to other; create view unrelated as select 1; create table keyed (a int primary key references keyed);
		alter view unrelated owner to other; alter table keyed owner to other; grant select on keyed to idle`,
		`create role viewer login password 'secret'; create role outside; create role inside; grant select on kept to inside; create view inmost as table kept;
		create view outmost as table inmost; alter view inmost owner to inside; alter view outmost owner to outside; grant select on inmost to outside;
		grant select (a) on outmost to viewer`)
	s.MustSQL(t, "shop", shuffleRights(random, major, 70)...)
	attach(t, n, s)

	// answers asks every probe. Sessions are opened first, as a probe that writes would give later ones another server.
	answers := func(port int, database string) map[string][]string {
		var sessions []*pgconn.PgConn
		for i, c := range cases {
			sessions = append(sessions, sessionAs(t, port, c.expand(i, "u_@"), database, c.expand(i, "search_path=@")))
		}
		all := map[string][]string{"shuffled": rowsOf(t, sessions[0], shuffledRights)}
		for i, c := range cases {
			for _, probe := range c.probes {
				all[c.name+": "+probe] = rowsOf(t, sessions[i], c.expand(i, probe))
			}
			sessions[i].Close(t.Context())
		}
		return all
	}
	then := answers(s.Port(), "shop")
	s.MustSQL(t, "shop", "select pg_create_restore_point('then')")
	run(func(c rightsCase) string { return c.change })
	s.MustSQL(t, "shop", shuffleRights(random, major, 50)...)
	s.MustSQL(t, "shop", "revoke all on closed from reader", "drop table dropped, closed1, open1", "alter table grown add b int, enable row level security", "create policy p on grown using (b is null)")
	today := answers(s.Port(), "shop")
	caughtUp(t, n, s)
	h := newCloneHome(t, n)
	bin, err := postgres.Fetch(t.Context(), major)
	noError(t, err)
	p := startSQLProxy(t, n, h, "--pg-bin", bin)

	reader, idle := sessionAs(t, p.port, "reader", "shop@then"), sessionAs(t, p.port, "idle", "shop@then")
	got := answers(p.port, "shop@then")
	for _, probe := range slices.Sorted(maps.Keys(then)) {
		want := slices.DeleteFunc(slices.Clone(then[probe]), func(row string) bool { return !slices.Contains(today[probe], row) })
		if slices.Contains(then[probe], permissionDenied) || slices.Contains(today[probe], permissionDenied) {
			want = []string{permissionDenied}
		}
		if !slices.Equal(got[probe], want) {
			t.Errorf("%s: got %q, want %q; then %q, today %q", probe, got[probe], want, then[probe], today[probe])
		}
	}
	// A dropped table is as it was, and a policy on a column that did not exist yet hides all rows.
	if got := rowsOf(t, reader, "table dropped; select a + 1 from grown"); !slices.Equal(got, []string{"1"}) {
		t.Errorf("a dropped table and one with a new column: %q", got)
	}
	// A dropped partition is bounded by its nearest surviving ancestor.
	for table, want := range map[string]string{"closed1": permissionDenied, "closed2": permissionDenied, "open1": "1"} {
		if got := rowsOf(t, reader, "select a from "+table); !slices.Equal(got, []string{want}) {
			t.Errorf("the dropped partition %s: %q, want %s", table, got, want)
		}
	}

	// A superuser sees the catalogs as they were.
	if got := rowsOf(t, sessionAs(t, p.port, "postgres", "shop@then"), shuffledRights); !slices.Equal(got, then["shuffled"]) {
		t.Errorf("a superuser sees the rights %q, want %q", got, then["shuffled"])
	}

	// A later revocation ends the role's sessions and no others. The next session does not get the server of before.
	before := sessionAs(t, p.port, "reader", "shop@then")
	viewer := sessionAs(t, p.port, "viewer", "shop@then")
	s.MustSQL(t, "shop", "revoke others from other; alter view unrelated owner to others; alter table keyed owner to others", "revoke select on kept from reader, inside")
	caughtUp(t, n, s)
	if got := rowsOf(t, sessionAs(t, p.port, "reader", "shop@then"), "table kept"); !slices.Equal(got, []string{permissionDenied}) {
		t.Errorf("a session after the revocation reads %q", got)
	}
	for _, conn := range []*pgconn.PgConn{reader, before, viewer} {
		if e, ok := errors.AsType[*pgconn.PgError](conn.WaitForNotification(withPatience(t))); !ok || e.Code != "42501" {
			t.Errorf("a session from before the revocation ends with %v", e)
		}
	}

	t.Run("pg_hba.conf", func(t *testing.T) { testPrimaryHBA(t, n, s, p) })

	if got := rowsOf(t, idle, "table kept"); !slices.Equal(got, []string{"1"}) { // last, so that it was checked meanwhile
		t.Errorf("another role's session reads %q", got)
	}
}
