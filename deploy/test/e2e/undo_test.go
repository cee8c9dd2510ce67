package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// undoScene is one database of a primary that a node follows.
type undoScene struct {
	*testing.T
	node     *nodetest.Node
	primary  *pgtest.Server
	database string
	common   []string // arguments of commands that start a clone
}

type undoConflict struct {
	Table, Reason string
	Key           map[string]string
	XID           json.Number
}

type undoReport struct {
	Mode   string
	Tables []struct {
		Table                      string
		Inserted, Updated, Deleted int
	}
	Conflicts, Merged []undoConflict
	Skipped           int
	WithMerge         struct{ Merged, Conflicts int } `json:"with_merge"`
	Notes             []string
	Unreadable        []struct{ Table, Reason string }
	UndoXID           json.Number `json:"undo_xid"`
}

// commit runs statements in one transaction, and returns its xid.
func (s undoScene) commit(sql string) string {
	s.Helper()
	rows := s.primary.MustSQL(s, s.database, "set client_encoding = 'UTF8'", "begin", sql, "select pg_current_xact_id()::xid", "commit")
	return rows[len(rows)-1][0]
}

func (s undoScene) want(query, value string) {
	s.Helper()
	if got := s.primary.MustSQL(s, s.database, query)[0][0]; got != value {
		s.Errorf("%s:\n got %s\nwant %s", query, got, value)
	}
}

// wantRows compares the sorted rows of a table.
func (s undoScene) wantRows(table, rows string) {
	s.Helper()
	s.want(`select coalesce(string_agg(t::text, ' ' order by t::text collate "C"), '') from `+table+" t", rows)
}

// content returns the rows of all tables.
func (s undoScene) content() string {
	s.Helper()
	var b strings.Builder
	for _, table := range s.primary.MustSQL(s, s.database, "select oid::regclass from pg_class where relkind = 'r' and oid >= 16384 order by oid") {
		fmt.Fprintln(&b, table, s.primary.MustSQL(s, s.database, `select t::text collate "C" from only `+table[0]+" t order by 1"))
	}
	return b.String()
}

func (s undoScene) wantContent(want string) {
	s.Helper()
	if got := s.content(); got != want {
		s.Errorf("the database has\n%.6000s\nwant\n%.6000s", got, want)
	}
}

func (s undoScene) args(xid string, more ...string) []string {
	s.Helper()
	caughtUp(s.T, s.node, s.primary)
	return slices.Concat([]string{"undo", "--xid", xid}, s.common, more)
}

func (s undoScene) into(more ...string) []string {
	return append([]string{"--into", s.primary.URI(s.database), "--apply"}, more...)
}

func (s undoScene) undo(code int, xid string, more ...string) (v undoReport) {
	s.Helper()
	r := s.node.Run(s.Context(), append(s.args(xid, more...), "-o", "json")...)
	if err := json.Unmarshal([]byte(r.Stdout), &v); err != nil || r.Code != code {
		s.Fatalf("undo %v: exit code %d, want %d\n%s%s", more, r.Code, code, r.Stdout, r.Stderr)
	}
	return v
}

func (s undoScene) refused(xid, text string, more ...string) {
	s.Helper()
	before := s.content()
	refused(s.T, s.node, 1, []string{text}, s.args(xid, more...)...)
	s.wantContent(before)
}

// script returns the name of a script that undoes a transaction.
func (s undoScene) script(xid string, more ...string) string {
	s.Helper()
	file := filepath.Join(s.TempDir(), "undo.sql")
	if v := s.undo(0, xid, append(more, "--file", file)...); v.Mode != "script" {
		s.Errorf("the mode is %q", v.Mode)
	}
	return file
}

func (s undoScene) psql(file string, more ...string) error {
	_, err := s.primary.Client(s.Context(), "psql", append(more, "-X", "-f", file, s.database)...)
	return err
}

// wantConflicts compares "table id xid" of each row.
func (s undoScene) wantConflicts(list []undoConflict, want ...string) {
	s.Helper()
	var got []string
	for _, c := range list {
		got = append(got, strings.TrimSpace(fmt.Sprint(strings.TrimPrefix(c.Table, "public."), " ", c.Key["id"], " ", c.XID)))
	}
	slices.Sort(got)
	if slices.Sort(want); !slices.Equal(got, want) {
		s.Errorf("got the rows %q, want %q: %+v", got, want, list)
	}
}

// The default major runs every case; the oldest and the newest run the one with all kinds of tables.
func TestUndo_Slow(t *testing.T) {
	t.Parallel()
	cases := map[string]func(undoScene){
		"exact": undoScene.testExact, "later": undoScene.testLaterWork, "constraints": undoScene.testConstraints, "several": undoScene.testSeveral,
		"refusals": undoScene.testRefusals, "concurrent": undoScene.testConcurrent, "latin1": undoScene.testEncoding,
		"types": undoScene.testTypes, "unlogged": undoScene.testUnlogged, "between": undoScene.testWorkInBetween, "offers": undoScene.testOffers,
	}
	for _, major := range []pg.Major{pgtest.DefaultMajor, pg.MajorFirst, pg.MajorLast} {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			t.Parallel()
			s := undoScene{node: newNode(t), primary: pgtest.New(t, pgtest.Config{Major: int(major), Settings: primarySettings()})}
			bin := binOf(t, int(major))
			s.common = []string{"--clones", newCloneHome(t, s.node).Dir, "--pg-bin", bin}
			attach(t, s.node, s.primary)
			for name, run := range cases {
				if major != pgtest.DefaultMajor && name != "exact" {
					continue
				}
				t.Run(name, func(t *testing.T) {
					s.T, s.database = t, name
					encoding := map[bool]string{true: "LATIN1", false: "UTF8"}[name == "latin1"]
					s.primary.MustSQL(t, "postgres", fmt.Sprintf("create database %s encoding '%s' locale 'C' template template0", name, encoding))
					run(s)
				})
			}
		})
	}
}

const undoHostileTable = `"a ""b"";` + "\n" + `\! :x $do$ %s"`

func (s undoScene) testExact() {
	s.commit(`
create type pair as (a int, b text); create type mood as enum ('ok', 'bad'); create domain sure as mood not null;
create type aliases as (a aclitem, b regcollation, c regconfig, d regdictionary, e regnamespace, f regoper, g regoperator, h regproc, i regprocedure, j regrole, k regtype);
create table kinds (id int primary key, f float8, n numeric, m money, x xml, a text[], c char(4), b bytea, i interval, t text, r regclass,
	j json, p point, o box, z timestamptz, pair pair, sure sure, yes bool, big text, aliases aliases);
insert into kinds select i, 0.1::float8 + 0.2, 1.0, 12.34, 'a<b/>', array[null, 'NULL'], 'a', '\x00ff', '-1 day +2 hours', E'\\.\n\\! x\r''$do$\t\\N\032', 'kinds',
	'{"a":  1}', '(1,2)', '(0,0),(1,4)', '2020-03-04 05:06+07', '(,)', 'ok', true, (select string_agg(md5(k::text), '') from generate_series(1, 400) k),
	'(postgres=r/postgres,"""C""",english,simple,public,||/,"+(int,int)",now,"abs(int)",postgres,mood[])'
	from generate_series(1, 4) i;
create table ` + undoHostileTable + ` ("found" int primary key, "%d';--" text unique, n int, action text, everpage_count int);
insert into ` + undoHostileTable + ` values (1, 'a'), (2, 'b'), (3, '');
create table swapped (id int generated always as identity primary key, u int unique, d int unique deferrable, twice int generated always as (u * 2) stored unique);
insert into swapped (u, d) values (1, 1), (2, 2), (3, 3);
create table booked (id int primary key, during int4range, exclude using gist (during with &&)); insert into booked values (1, '[1,2)'), (2, '[2,3)');
create table keyless (a int, j json); insert into keyless values (1, '1'), (1, '1'), (1, '1'), (2, null), (2, null), (3, '3');
create table nothing (); insert into nothing default values;
create table parts (id int, region int, v text, primary key (id, region)) partition by list (region);
create table parts_1 partition of parts for values in (1); create table parts_2 (v text, region int not null, id int not null);
alter table parts attach partition parts_2 for values in (2); create unique index on parts_2 (lower(v)) where id > 0;
insert into parts values (1, 1, 'a'), (2, 2, 'b'), (3, 2, 'c');
create table base (id int primary key, v int); create table heir () inherits (base); insert into base values (1, 1); insert into heir values (1, 1);
create table parent (id int primary key, up int references parent, stamp int);
create table child (id int primary key, parent int references parent on delete cascade on update cascade); create table audit (what text);
insert into parent values (1, null, 0), (2, 1, 0), (3, null, 0), (4, null, 0); insert into child values (1, 3), (2, 4);
create function stamp() returns trigger language plpgsql as 'begin new.stamp = new.stamp + 1; insert into audit values (tg_op); return new; end';
create trigger stamp before insert or update on parent for each row execute function stamp();
create function inner_check(int) returns bool language sql as 'select $1 > 0'; create function outer_check(int) returns bool language plpgsql as 'begin return inner_check($1); end';
create table emptied (id int generated by default as identity primary key); insert into emptied select from generate_series(1, 5)`)
	before := s.content()
	xid := s.commit(`
update kinds set f = 0.3, n = 1.00, j = '{"a": 1}', o = '(0,0),(2,2)', pair = null, t = '', big = null, sure = 'bad' where id < 3; delete from kinds where id = 3;
savepoint a; insert into kinds (id, sure) values (9, 'ok'); release a; savepoint b; delete from kinds; rollback to b;
update ` + undoHostileTable + ` set "%d';--" = null where found <> 2; delete from ` + undoHostileTable + ` where found = 2;
update swapped set u = -u; update swapped set u = 4 + u, d = 4 - d; update swapped set id = default where id = 2;
update booked set during = '[9,10)' where id = 1; update booked set during = '[1,2)' where id = 2; update booked set during = '[2,3)' where id = 1;
update keyless set a = 7 where ctid = '(0,1)'; delete from keyless where a = 2; insert into keyless values (3, '3'); insert into nothing default values;
update parts set region = 2 where id = 1; update parts set v = 'x' where id = 2; update parts set v = 'B' where id = 3; update base set v = 2;
delete from parent where id = 3; update parent set id = 40 where id = 4; insert into parent values (5, 2, 0); insert into child values (3, 5); update parent set up = 5 where id = 1;
truncate emptied restart identity; insert into emptied default values`)
	after := s.content()
	if v := s.undo(0, xid); v.Mode != "rehearsal" || !strings.Contains(strings.Join(v.Notes, "\n"), "keyless has no key") {
		s.Errorf("the rehearsal reports %+v", v)
	}
	s.wantContent(after)

	var settings []string
	for _, setting := range []string{"datestyle=SQL,DMY", "extra_float_digits=-5", "xmloption=document", "array_nulls=off", "timezone=Asia/Tokyo"} {
		settings = append(settings, "-c "+setting)
	}
	s.undo(0, xid, "--apply", "--into", s.primary.ConnString(s.database)+" options='"+strings.Join(settings, " ")+"'")
	s.wantContent(before)
	s.want("select nextval('emptied_id_seq')", "6")

	// The script does the same, also if a constraint needs the database's search path.
	s.commit("alter table base add check (outer_check(v))")
	xid = s.commit("update base set v = 3; update kinds set t = null, r = null; delete from " + undoHostileTable)
	noError(s.T, s.psql(s.script(xid)))
	s.wantContent(before)

	if s.primary.MustSQL(s, s.database, "show server_version_num")[0][0] >= "18" {
		s.commit("create table computed (id int, twice int generated always as (id * 2) virtual); insert into computed values (1), (2)")
		s.undo(0, s.commit("delete from computed"), s.into("--table", "computed", "--where", "twice = 4")...)
		s.wantRows("computed", "(2,4)")
	}
}

func (s undoScene) testLaterWork() {
	s.commit(`create table orders (id int primary key, price int, note text, version int); insert into orders select i, i * 10, 'n', 0 from generate_series(1, 6) i`)
	xid := s.commit("update orders set price = 0, version = 1; insert into orders values (7, 7, 'n', 1)")
	script := s.script(xid)
	other := s.commit("savepoint a; update orders set note = 'later', version = 2 where id = 1; release a")
	same := s.commit("update orders set price = 0 where id = 2")
	over := s.commit("update orders set price = 5, version = 2 where id in (3, 7)")
	s.commit("update orders set note = 'soon gone' where id = 4")
	gone := s.commit("delete from orders where id = 4; insert into orders values (8, 8, 'new', 2)")
	s.primary.MustSQL(s, s.database, "vacuum freeze orders")
	before := s.content()

	v := s.undo(7, xid, s.into()...)
	s.wantConflicts(v.Conflicts, "orders 1 "+other, "orders 2 "+same, "orders 3 "+over, "orders 7 "+over, "orders 4 "+gone)
	if v.Mode == "applied" || v.WithMerge.Merged != 1 || v.WithMerge.Conflicts != 4 || v.Tables[0].Updated != 2 {
		s.Errorf("the report is %+v", v)
	}
	if err := s.psql(script); err == nil || !strings.Contains(err.Error(), "rows in conflict with later changes: 5") {
		s.Errorf("the script did not check for conflicts again: %v", err)
	}
	r := s.node.Run(s.Context(), s.args(xid, "--merge", "--file", script+"2")...)
	if _, err := os.Stat(script + "2"); r.Code != 7 || err == nil || !strings.Contains(r.Stdout, "--skip-conflicts undoes 3 rows, and leaves 4 alone") {
		s.Errorf("exit code %d, file error %v\n%s%s", r.Code, err, r.Stdout, r.Stderr)
	}
	s.Log(r.Stdout)
	s.wantContent(before)

	r = s.node.Run(s.Context(), s.args(xid, "--merge", "-o", "csv")...)
	if line := `merged,public.orders,"{""id"": ""1""}",a later transaction overwrote version,` + other + "\n"; strings.Count(r.Stdout, "\n") != 6 || !strings.Contains(r.Stdout, line) {
		s.Errorf("the CSV lacks %s%s%s", line, r.Stdout, r.Stderr)
	}

	v = s.undo(0, xid, s.into("--merge", "--skip-conflicts")...)
	s.want("select pg_xact_status('"+v.UndoXID.String()+"') = 'committed' and "+v.UndoXID.String()+" > "+gone, "t")
	s.wantConflicts(v.Merged, "orders 1 "+other)
	if v.Mode != "applied" || v.Skipped != 4 {
		s.Errorf("the report is %+v", v)
	}
	s.wantRows("orders", "(1,10,later,2) (2,0,n,1) (3,5,n,2) (5,50,n,0) (6,60,n,0) (7,5,n,2) (8,8,new,2)")
}

func (s undoScene) testConstraints() {
	s.commit(`create table parent (id int primary key, up int references parent);
create table child (id int primary key, parent int references parent on delete cascade);
create table seats (id int primary key, u int unique, d int unique deferrable initially deferred, r int4range, exclude using gist (r with &&) deferrable);
create table keyless (id int); insert into keyless values (1), (1);
insert into parent values (1), (2); insert into child values (1, 1), (2, 2); insert into seats select i, i, i, int4range(i * 10, i * 10 + 5) from generate_series(1, 4) i`)
	xid := s.commit("insert into parent values (10, null), (11, 10), (12, null); delete from child; delete from seats; update keyless set id = 2")
	later := s.commit(`insert into child values (9, 11); delete from parent where id = 1; delete from keyless where ctid = (select min(ctid) from keyless);
insert into seats values (11, 1, null, null), (12, null, 2, null), (13, null, null, '[31,32)')`)
	v := s.undo(0, xid, s.into("--skip-conflicts")...)
	s.wantConflicts(slices.DeleteFunc(v.Conflicts, func(c undoConflict) bool { return c.Table == "public.keyless" }),
		"parent 11 "+later, "parent 10", "child 1", "seats 1 "+later, "seats 2 "+later, "seats 3 "+later)
	s.wantRows("parent", "(10,) (11,10) (2,)")
	s.wantRows("child", "(2,2) (9,11)")
	s.wantRows("keyless", "(1)")
	s.want("select string_agg(id::text, ' ' order by id) from seats", "4 11 12 13")

	// Only the check after the write can see the volatile default of a new column.
	xid = s.commit("delete from child")
	s.commit("alter table child add other int references parent default 999 + random()")
	s.refused(xid, "would violate constraint child_other_fkey", s.into()...)
}

func (s undoScene) testSeveral() {
	s.commit("create table a (id int primary key, v int, old int); insert into a select i, i, i from generate_series(1, 3) i; create table b (id int primary key)")
	first := s.commit("update a set v = v + 10; insert into a values (4, 4); insert into b values (1)")
	second := s.commit("update a set v = v * 2, id = id + 100 where id <> 2; delete from a where id = 2")
	s.commit("alter table a drop old; alter table a rename v to w; alter table a add new int default 7; alter table a rename to c")
	s.undo(0, first, s.into("--xid", second)...)
	s.wantRows("c", "(1,1,7) (2,2,7) (3,3,7)")
	s.wantRows("b", "")

	xid := s.commit("update c set w = 0; insert into b values (2)")
	s.refused(xid, `column "action" does not exist`, s.into("--table", "c", "--where", "action = 'u'")...)
	s.undo(0, xid, s.into("--table", "c", "--where", "w >= 2 -- as it was")...)
	s.wantRows("c", "(1,0,7) (2,2,7) (3,3,7)")
	s.wantRows("b", "(2)")

	// Work between two undone transactions is a conflict, even if it wrote the same value.
	first = s.commit("update c set w = 5 where id = 1")
	between := s.commit("update c set w = 5 where id = 1")
	second = s.commit("update c set new = 8 where id = 1")
	s.wantConflicts(s.undo(7, first, s.into("--xid", second)...).Conflicts, "c 1 "+between)

	s.commit("create table p (id int primary key) partition by range (id); create table p1 partition of p for values from (0) to (9); create table p2 partition of p default; insert into p values (1)")
	move := s.commit("update p set id = 10")
	s.wantConflicts(s.undo(7, move, s.into("--table", "p", "--where", "id = 10")...).Conflicts, "p 10")
	s.wantRows("p", "(10)")
	s.refused(move, "in partition public.p2 alone", s.into("--table", "p2")...)
}

func (s undoScene) testRefusals() {
	s.commit(`create table t (id int primary key, v int); insert into t values (1, 1); create role clerk login; grant all on t to clerk;
create function stamp() returns trigger language plpgsql as 'begin new.v = 99; return new; end'`)
	refused(s.T, s.node, 2, []string{"--into requires --apply"}, "undo", "--xid", "1000", "--into", "dbname=x")
	refused(s.T, s.node, 2, []string{"--where is empty"}, "undo", "--xid", "1000", "--table", "t", "--where", "")

	xid := s.commit("update t set v = 3")
	script := s.script(xid)
	if _, err := newPrimary(s.T).Client(s.Context(), "psql", "-X", "-f", script); err == nil || !strings.Contains(err.Error(), "another system identifier") {
		s.Errorf("on another server: %v", err)
	}
	if _, err := s.primary.Client(s.Context(), "psql", "-X", "-f", script); err == nil || !strings.Contains(err.Error(), "did not run in this database") {
		s.Errorf("in another database: %v", err)
	}
	s.commit("create trigger ordinary before update on t for each row execute function stamp()")
	if err := s.psql(script, "-U", "clerk"); err == nil || !strings.Contains(err.Error(), "cannot turn triggers off") {
		s.Errorf("without the privilege: %v", err)
	}
	s.commit("grant set on parameter session_replication_role to clerk; alter table t enable row level security")
	if err := s.psql(script, "-U", "clerk"); err == nil || !strings.Contains(err.Error(), "row-level security") {
		s.Errorf("under a policy: %v", err)
	}
	s.commit("create trigger stamp before update on t for each row execute function stamp(); alter table t enable always trigger stamp")
	if err := s.psql(script); err == nil || !strings.Contains(err.Error(), "definition of a table has changed") {
		s.Errorf("after DDL: %v", err)
	}
	s.refused(xid, "did not store the rows exactly", s.into()...)
	s.commit("alter table t drop v, add v int generated always as (id) stored")
	s.refused(xid, "is generated now", s.into()...)

	// The command that a refusal proposes brings a dropped table back whole.
	s.commit("drop table t")
	s.refused(xid, "--table refusals.public.t --xid "+xid+" --before --file rescued.sql --definition", s.into()...)
	r := s.node.Run(s.Context(), s.args(xid, s.into()...)...)
	_, command, _ := strings.Cut(r.Stderr, "as it was: everpage ")
	file := filepath.Join(s.TempDir(), "rescued.sql")
	s.node.Must(s, strings.Fields(strings.ReplaceAll(command, "rescued.sql", file))...)
	noError(s.T, s.psql(file))
	s.wantRows("t", "(1,1)")
	s.want("select count(*) from pg_constraint where conname = 't_pkey'", "1")
}

func (s undoScene) testConcurrent() {
	s.commit("create table a (id int primary key); insert into a values (1); create table parent (id int primary key); create table child (id int references parent)")
	xid := s.commit("delete from a; insert into parent values (1)")
	script := s.script(xid)
	before := s.content()

	// A script that is cut off commits nothing, even if psql commits at its end.
	text, err := os.ReadFile(script)
	noError(s.T, err)
	noError(s.T, os.WriteFile(script+".cut", text[:len(text)-100], 0o600))
	if err := s.psql(script+".cut", "--single-transaction"); err == nil {
		s.Error("the truncated script succeeded")
	}
	s.wantContent(before)

	// A session that is adding a child stops the undo before it writes anything.
	conn, err := s.primary.Conn(s.Context(), s.database)
	noError(s.T, err)
	defer conn.Close(s.Context())
	exec := func(sql string) {
		if _, err := conn.Exec(s.Context(), sql); err != nil {
			s.Fatal(err)
		}
	}
	waiting := func(want bool) {
		noError(s.T, s.primary.WaitTrue(s.Context(), fmt.Sprintf("select exists (select from pg_locks where locktype = 'transactionid' and not granted) = %t", want)))
	}
	exec("begin; insert into child values (1)")
	into := func(timeout string) []string {
		return []string{"--apply", "--into", s.primary.ConnString(s.database) + " options='-c lock_timeout=" + timeout + "'"}
	}
	s.refused(xid, "Another transaction holds a lock", into("1ms")...)

	// The end of a context sends SIGKILL. The server must notice that, for the lock time-out does not end its wait.
	args, done := s.args(xid, into("1d")...), make(chan nodetest.Result)
	for _, run := range []func(context.Context){
		func(ctx context.Context) { s.node.Run(ctx, args...) },
		func(ctx context.Context) {
			_, _ = s.primary.Client(ctx, "psql", "-X", "-c", "set lock_timeout = '1d'", "-f", script, s.database)
		},
	} {
		s.primary.MustSQL(s, s.database, "vacuum full a")
		ctx, kill := context.WithCancel(s.Context())
		var running sync.WaitGroup
		running.Go(func() { run(ctx) })
		waiting(true)
		s.want("select pg_relation_size('a')", "0")
		kill()
		running.Wait()
		waiting(false)
		s.wantContent(before)
	}

	go func() { done <- s.node.Run(s.Context(), args...) }()
	waiting(true)
	exec("commit")
	if r := <-done; r.Code != 7 || !strings.Contains(r.Stdout, "refers to it by foreign key child_id_fkey") {
		s.Errorf("exit code %d: %s", r.Code, r.Stderr)
	}
	s.wantRows("a", "")
	s.wantRows("parent", "(1)")
}

func (s undoScene) testEncoding() {
	s.commit("create table größen (id text primary key, maß text); insert into größen values ('ä', 'ö'), ('ü', 'ß'), ('é', 'è')")
	xid := s.commit("update größen set maß = 'ÿ'")
	later := s.commit("update größen set maß = 'x' where id = 'ü'")
	s.wantConflicts(s.undo(7, xid).Conflicts, `"größen" ü `+later)
	noError(s.T, s.psql(s.script(xid, "--skip-conflicts")))
	s.want("select string_agg(encode(convert_to(t::text, 'LATIN1'), 'escape'), '' order by id) from U&\"gr\\00F6\\00DFen\" t", `(\344,\366)(\351,\350)(\374,x)`)
}
