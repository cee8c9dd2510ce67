package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// rescueScene is a primary with a database "shop", and a moment before its accidents.
type rescueScene struct {
	node    *nodetest.Node
	primary *pgtest.Server
	common  []string // arguments of commands that start a clone
	before  string
}

type rescueResult struct {
	As                     string
	Rows, Present, Skipped int
	Notes                  []string
}

func (r *rescueScene) args(table string, more ...string) []string {
	return slices.Concat([]string{"rescue", "--lsn", r.before, "--table", table}, r.common, more)
}

func (r *rescueScene) rescue(t *testing.T, table string, more ...string) (v rescueResult) {
	t.Helper()
	noError(t, r.node.JSON(t.Context(), &v, r.args(table, more...)...))
	return v
}

// appendTo returns the flags that add rows to a table of shop.
func (r *rescueScene) appendTo(table string, more ...string) []string {
	return append([]string{"--into", r.primary.URI("shop"), "--as", table, "--append"}, more...)
}

// want compares the one value of a query with what it should be.
func (r *rescueScene) want(t *testing.T, query, value string) {
	t.Helper()
	if got := r.primary.MustSQL(t, "shop", query)[0][0]; got != value {
		t.Errorf("%s: got %q, want %q", query, got, value)
	}
}

// dumped returns the sorted rows that pg_dump writes for a table.
func (r *rescueScene) dumped(t *testing.T, database, table string) []string {
	t.Helper()
	out, err := r.primary.Client(t.Context(), "pg_dump", "--data-only", "--table", table, database)
	if err != nil {
		t.Fatalf("pg_dump of %s: %v", table, err)
	}
	_, rest, _ := strings.Cut(out, "FROM stdin;\n")
	data, _, _ := strings.Cut(rest, "\\.\n")
	rows := slices.Sorted(strings.Lines(data))
	if len(rows) == 0 {
		t.Fatalf("pg_dump has no rows of %s:\n%s", table, out)
	}
	return rows
}

const rescueSchema = `
create role owner; create role web; grant all on schema public to owner;
create table sales (id int primary key); create table sales_q1 () inherits (sales);
insert into sales select generate_series(1, 10); insert into sales_q1 select generate_series(11, 110);

create table events (id int) partition by range (id); create table events_old partition of events for values from (0) to (100);
create unlogged table events_new partition of events default; insert into events select generate_series(0, 999);
create function count_events() returns bigint language plpgsql as 'begin return (select count(*) from public.events); end';
create view event_count as select count_events();

create table notes (owner text); insert into notes values ('web'), ('ann'), ('bob'); alter table notes owner to owner; grant select on notes to web;
alter table notes enable row level security, force row level security; create policy own on notes using (owner = 'web');
create table salaries as select 1 as amount;

create table orders (id int generated always as identity primary key, created date, total numeric(10, 2), doubled int generated always as (id * 2) stored, place point, about json)
	partition by hash (id);
create table orders_0 partition of orders for values with (modulus 2, remainder 0); create table orders_1 partition of orders for values with (modulus 2, remainder 1);
insert into orders (created, total, place, about) select '2020-01-01', 1.25, point(i, 0.1), '{}' from generate_series(1, 20) i;
create table mails (id int);
create function stamp() returns trigger language plpgsql as 'begin new.created = current_date; insert into public.mails values (new.id); return new; end';
create trigger stamp before insert on orders for each row execute function stamp(); alter table orders_1 enable always trigger stamp;
create rule mail as on insert to orders do also insert into mails values (0);

create table keyless as select i / 2 as i from generate_series(1, 10) i;
create table nullable (k int unique, v int); insert into nullable values (1, 1), (null, 2);
create table parents (id int primary key); create table children (id int references parents deferrable initially deferred); insert into parents values (1); insert into children values (1);
create table prices (id int, price numeric(10, 2)); insert into prices values (1, 1.25);

create domain blob as oid; create table files (id int primary key, body blob, more oid[]);
insert into files values (1, lo_from_bytea(70001, decode(repeat('ab', 300000), 'hex')), array[lo_create(70002)]), (2, 1259, null);
alter large object 70001 owner to owner; grant select on large object 70001 to web;

create table kinds (f float8, m money, x xml, a text[], c char(4), b bytea, i interval, t text, r regclass);
insert into kinds values (0.1::float8 + 0.2, 12.34, 'a<b/>', array[null, 'NULL'], 'a', '\x00ff', '-1 day +2 hours', E'\\.\n\\! x\r''$do$', 'sales');
create table nothing (); insert into nothing default values;
create table "a table with a name of sixty-three bytes, which is the limit: é" as select 1 as a;
create function inner_key(int) returns int immutable language sql as 'select $1';
create function outer_key(int) returns int immutable language sql as 'select inner_key($1)';
create table wrapped as select generate_series(1, 4) as a;
alter function outer_key set search_path = public; create unique index on wrapped (outer_key(a)); alter function outer_key reset all;
create table typed_days as select '03/04/2026' as day; create view days as select day::date from typed_days;
create table migrated as select 1 as a, 2 as b;
create function twice(int) returns int immutable language plpgsql as 'begin return $1 * 2; end';
create function four_times(int) returns int immutable language plpgsql as 'begin return twice(twice($1)); end';
create table indexed as select 1 as a; alter function four_times set search_path = public; create index on indexed (four_times(a)); alter function four_times reset all;`

// hostileSettings would each make a session that keeps them fail, or read or write other values.
var hostileSettings = []string{
	"role = owner", "datestyle = 'SQL, DMY'", "extra_float_digits = -5", "xmloption = document", "array_nulls = off", "intervalstyle = sql_standard", "exit_on_error = on",
	"default_transaction_read_only = on", "default_transaction_isolation = serializable", "default_transaction_deferrable = on",
	"session_preload_libraries = not_installed", "statement_timeout = 1", "idle_session_timeout = 1", "idle_in_transaction_session_timeout = 1",
}

func newRescueScene(t *testing.T, major pg.Major) *rescueScene {
	r := &rescueScene{node: newNode(t), primary: pgtest.New(t, pgtest.Config{Major: int(major), Settings: primarySettings()})}
	s := r.primary
	bin := binOf(t, int(major))
	r.common = []string{"--clones", newCloneHome(t, r.node).Dir, "--pg-bin", bin}
	s.MustSQL(t, "postgres", "create database shop")
	s.MustSQL(t, "shop", rescueSchema)
	for _, encoding := range []string{"latin1", "win1252", "sql_ascii"} {
		s.MustSQL(t, "postgres", fmt.Sprintf("create database %[1]s encoding '%[1]s' locale 'C' template template0", encoding))
		s.MustSQL(t, encoding, `create table bytes as select E'\x81\xe9' as t`)
	}
	s.MustSQL(t, "latin1", "set client_encoding = 'UTF8'", "create table größen as select 'ä' as maß")
	s.MustSQL(t, "postgres", "alter database template1 allow_connections false")
	attach(t, r.node, s)
	s.MustSQL(t, "shop", "begin isolation level serializable", "alter table migrated drop b", "insert into migrated values (3)", "prepare transaction 'it''s open'")
	settings := slices.Clone(hostileSettings)
	if major >= 17 {
		settings = append(settings, "transaction_timeout = 1")
	}
	for _, setting := range settings {
		s.MustSQL(t, "postgres", "alter database shop set "+setting)
	}
	r.before = caughtUp(t, r.node, s).String()
	s.MustSQL(t, "postgres", "alter database shop reset all")
	s.MustSQL(t, "shop", "rollback prepared 'it''s open'", "alter default privileges grant select on tables to web")
	return r
}

// rescue brings exactly the rows that were there, or fails, and never duplicates or changes rows of the target.
// The default major runs every case; the oldest and the newest run those in which versions differ.
func TestRescueIsExact_Slow(t *testing.T) {
	t.Parallel()
	for major, only := range map[pg.Major][]string{pgtest.DefaultMajor: nil, pg.MajorFirst: {"append"}, pg.MajorLast: {"checks"}} {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			t.Parallel()
			r := newRescueScene(t, major)
			for name, run := range map[string]func(*testing.T){
				"rows": r.testRows, "refused": r.testRefused, "append": r.testAppend, "duplicates": r.testDuplicates, "large objects": r.testLargeObjects, "checks": r.testChecks,
			} {
				if only == nil || slices.Contains(only, name) {
					t.Run(name, run)
				}
			}
		})
	}
}

func (r *rescueScene) testRows(t *testing.T) {
	for _, c := range []struct{ database, table, how string }{
		{"shop", "sales", "into"}, {"shop", "notes", "into"}, {"shop", "salaries", "into"}, {"shop", "migrated", "copy"}, {"shop", "kinds", "into"}, {"shop", "kinds", "inserts"},
		{"shop", "nothing", "inserts"}, {"win1252", "bytes", "into"}, {"win1252", "bytes", "inserts"}, {"sql_ascii", "bytes", "copy"},
	} {
		as := c.table + "_" + c.how
		if c.how == "into" {
			r.rescue(t, c.table, "--database", c.database, "--as", as, "--into", r.primary.URI(c.database))
		} else {
			script := r.node.Must(t, r.args(c.table, "--database", c.database, "--as", as, "--file", "-", fmt.Sprintf("--inserts=%t", c.how == "inserts"))...)
			if _, err := r.primary.Psql(t.Context(), c.database, "set array_nulls = off; set xmloption = document; set standard_conforming_strings = on;\n"+script, nil); err != nil {
				t.Fatalf("%+v: %v", c, err)
			}
		}
		if got, want := r.dumped(t, c.database, as), r.dumped(t, c.database, c.table); !slices.Equal(got, want) {
			t.Errorf("%+v: got rows %q, pg_dump has %q", c, got, want)
		}
	}
	r.rescue(t, "days", "--as", "public.days_then", "--into", r.primary.URI("shop"))
	r.want(t, "select day from days_then", "2026-04-03")
	r.want(t, "select has_table_privilege('web', 'salaries_into', 'select')", "f")
	if got := r.primary.MustSQL(t, "shop", "set role web", "select count(*) from notes_into")[0][0]; got != "0" {
		t.Errorf("web reads %s rows of a rescued table that had row security", got)
	}
	if v := r.rescue(t, "größen", "--into", r.primary.URI("shop")); v.As != "public.größen_rescued" {
		t.Errorf("a LATIN1 name: %+v", v)
	}
	r.want(t, "select maß from größen_rescued", "ä")
	r.rescue(t, `"a table with a name of sixty-three bytes, which is the limit: é"`, "--into", r.primary.URI("shop"))
	r.want(t, `select a from "a table with a name of sixty-three bytes, which is the _rescued"`, "1")
}

func (r *rescueScene) testRefused(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "rescued.sql")
	refused(t, r.node, 1, []string{"unlogged table public.events_new"}, r.args("events", "--file", file)...)
	refused(t, r.node, 1, []string{"unlogged table public.events_new"}, r.args("event_count", "--file", file)...)
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("a failed rescue left %v, %v", left, err)
	}
	// What a failed rescue has written to a pipe commits nothing, and a script stops at its first error by itself.
	noError(t, os.WriteFile(file, []byte(r.node.Run(t.Context(), r.args("event_count", "--file", "-")...).Stdout), 0o600))
	if _, err := r.primary.Client(t.Context(), "psql", "-X", "--single-transaction", "-d", "shop", "-f", file); err == nil || !strings.Contains(err.Error(), "ERROR: everpage") {
		t.Errorf("psql on the output of a failed rescue: %v", err)
	}
	r.want(t, "select to_regclass('event_count_rescued') is null", "t")
	refused(t, r.node, 1, []string{"schema public"}, r.args("sales", "--as", "other.sales", "--file", "-")...)
	refused(t, r.node, 1, []string{"exists"}, r.args("sales", "--file", file)...)
	refused(t, r.node, 2, []string{"once for each --table"}, r.args("sales", "--table", "notes", "--as", "one", "--file", "-")...)
}

func (r *rescueScene) testAppend(t *testing.T) {
	const rows = "select string_agg(o::text, ' ' order by id) from orders o"
	const triggers = "select string_agg(tgenabled::text, '' order by tgrelid) || (select ev_enabled::text from pg_rewrite where rulename = 'mail') from pg_trigger where tgname = 'stamp'"
	was := r.primary.MustSQL(t, "shop", rows)[0][0]
	for deleted, sql := range map[int]string{20: "delete from orders", 5: "delete from orders where id > 15"} {
		r.primary.MustSQL(t, "shop", sql)
		if v := r.rescue(t, "orders", r.appendTo("orders")...); v.Rows != deleted || v.Present != 20-deleted || !strings.Contains(fmt.Sprint(v.Notes), "TRIGGER stamp") {
			t.Errorf("after %s: %+v", sql, v)
		}
		r.want(t, rows, was)
		r.want(t, "select count(*) from mails", "0")
		r.want(t, triggers, "OOAO")
	}
	r.primary.MustSQL(t, "shop", "drop rule mail on orders", "delete from orders where id > 15", "update orders set total = 9 where id = 1")
	refused(t, r.node, 1, []string{"--skip-conflicts", "(id)=(1)"}, r.args("orders", r.appendTo("orders")...)...)
	r.want(t, "select count(*) from orders", "15")
	if v := r.rescue(t, "orders", r.appendTo("orders", "--skip-conflicts")...); v.Rows != 5 || v.Present != 14 || v.Skipped != 1 {
		t.Errorf("--skip-conflicts: %+v", v)
	}
	r.want(t, "select count(*) || ' ' || max(total) from orders", "20 9.00")
}

func (r *rescueScene) testDuplicates(t *testing.T) {
	r.primary.MustSQL(t, "shop", "delete from keyless where i > 2", "update nullable set v = 3 where k is null", "delete from children", "delete from parents",
		"create table rounded (id int, price numeric(10, 1))", "create table widened (id bigint, price numeric(12, 4), added int default 7)")
	for table, text := range map[string]string{"keyless": "--allow-duplicates", "nullable": "--allow-duplicates", "children": "foreign key"} {
		refused(t, r.node, 1, []string{text}, r.args(table, r.appendTo(table)...)...)
	}
	r.want(t, "select (select count(*) from keyless) || ' ' || (select count(*) from nullable) || ' ' || (select count(*) from children)", "5 2 0")
	r.rescue(t, "keyless", r.appendTo("keyless", "--allow-duplicates")...)
	r.want(t, "select count(*) from keyless", "15")
	refused(t, r.node, 1, []string{"numeric(10,1)"}, r.args("prices", r.appendTo("rounded")...)...)
	r.rescue(t, "prices", r.appendTo("widened")...)
	r.want(t, "select w::text from widened w", "(1,1.2500,7)")

	r.primary.MustSQL(t, "shop", "delete from wrapped where a > 1", "create table computed (id int, price numeric(10, 2) generated always as (id) stored)",
		"create table family (id int primary key); create table moved () inherits (family); insert into moved values (1)",
		"create role writer login; create table inbox (id int primary key); insert into inbox values (0); grant insert on inbox to writer")
	r.rescue(t, "wrapped", r.appendTo("wrapped")...)
	r.want(t, "select count(*) from wrapped", "4")
	refused(t, r.node, 1, []string{"generated"}, r.args("prices", r.appendTo("computed")...)...)
	refused(t, r.node, 1, []string{"public.moved inherits"}, r.args("parents", r.appendTo("family")...)...)
	r.rescue(t, "parents", "--into", strings.Replace(r.primary.URI("shop"), "postgres@", "writer@", 1), "--as", "inbox", "--append")
	r.want(t, "select count(*) from inbox", "2")
}

func (r *rescueScene) testLargeObjects(t *testing.T) {
	const objects = "select string_agg(concat_ws(' ', oid, lomowner::regrole, has, md5(lo_get(oid))), ', ' order by oid) " +
		"from pg_largeobject_metadata, lateral (select lomacl::text like '%web=r%') w (has)"
	was := r.primary.MustSQL(t, "shop", objects)[0][0]
	r.primary.MustSQL(t, "shop", "delete from files", "select lo_unlink(oid) from pg_largeobject_metadata")
	r.rescue(t, "files", r.appendTo("files")...)
	r.want(t, objects, was)
	r.primary.MustSQL(t, "shop", "select lo_put(70001, 300000, 'longer')")
	refused(t, r.node, 1, []string{"70001", "--skip-conflicts"}, r.args("files", "--into", r.primary.URI("shop"))...)
	r.want(t, "select length(lo_get(70001)) || ' ' || (to_regclass('files_rescued') is null)", "300006 true")
}

// bisect and prove are as independent of the source's settings, locks and encodings as rescue.
func (r *rescueScene) testChecks(t *testing.T) {
	var proof struct{ Skipped, Failures []string }
	const whole = "select (select count(*) from notes) = 3 and (select sum(b) from migrated) = 2"
	if err := r.node.JSON(t.Context(), &proof, append([]string{"prove", "--lsn", r.before, "--database", "shop", "--query", whole}, r.common...)...); err != nil || len(proof.Skipped) > 0 {
		t.Errorf("prove: %+v, %v", proof, err)
	}
	from := caughtUp(t, r.node, r.primary).String()
	r.primary.MustSQL(t, "win1252", `update bytes set t = E'\x8d'`)
	r.primary.MustSQL(t, "shop", "create or replace function twice(int) returns int immutable language plpgsql as 'begin raise ''broken''; end'")
	caughtUp(t, r.node, r.primary)
	var found struct{ Before, After string }
	err := r.node.JSON(t.Context(), &found, append([]string{"bisect", "--from", from, "--database", "win1252", "--query", "select t from bytes"}, r.common...)...)
	if err != nil || found.Before != `\x81\xe9` || found.After != `\x8d` {
		t.Errorf("bisect: %+v, %v", found, err)
	}
	r.primary.MustSQL(t, "win1252", `update bytes set t = E'\x81\xe9'`)
	refused(t, r.node, 1, []string{"unlogged table"}, append([]string{"bisect", "--from", r.before, "--database", "shop", "--query", "select count(*) from events"}, r.common...)...)
	// An index that cannot be checked, and a query of unlogged rows, are neither right nor wrong.
	run := r.node.Run(t.Context(), append([]string{"prove", "-o", "json", "--database", "shop", "--query", "select count(*) = 1000 from events",
		"--lsn", caughtUp(t, r.node, r.primary).String()}, r.common...)...)
	if err := json.Unmarshal([]byte(run.Stdout), &proof); err != nil || run.Code != 1 || len(proof.Skipped) != 2 || len(proof.Failures) > 0 {
		t.Errorf("prove with an index whose function fails: %+v, %v", run, err)
	}
}
