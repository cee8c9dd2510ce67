package undo_test

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/apply"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/recording"
)

// objectScene is a recorded server whose build has pg_dump.
type objectScene struct {
	*recording.Recording
	config  pgtest.Config
	bin     string
	options undoOptions
}

func newObjectScene(t *testing.T, setup ...string) *objectScene {
	s := &objectScene{config: pgtest.Config{Major: *ddlMajor, Release: map[int]string{17: "17.10", 18: "18.4"}[*ddlMajor]}}
	s.Recording = recording.NewOf(t, s.config.Major, s.config.Release, setup...)
	s.bin = s.value(t, "select setting from pg_config where name = 'BINDIR'")
	s.options = undoOptions{Wait: time.Minute, Bin: s.bin, Limit: -1}
	return s
}

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (s *objectScene) value(t *testing.T, sql string) string {
	t.Helper()
	return s.Primary.MustSQL(t, recording.Database, sql)[0][0]
}

func (s *objectScene) plan(t *testing.T, accident ...recording.Commit) *planned {
	t.Helper()
	now := s.Commit("select pg_logical_emit_message(true, 'test', '')")
	source := &rowchange.Source{Pages: s.Pages, Clone: s.Clone}
	var selection rowchange.Selection
	for _, c := range accident {
		selection.XIDs = append(selection.XIDs, c.XID)
	}
	set, err := source.Select(t.Context(), selection)
	succeed(t, err)
	outline, err := plan.NewOutline(t.Context(), source, now.Position, set)
	succeed(t, err)
	plan, err := readPlan(t.Context(), outline, s.options)
	succeed(t, err)
	t.Cleanup(func() { plan.Close() })
	return plan
}

// apply returns what the report says about objects. Conflicts are an error.
func (s *objectScene) apply(t *testing.T, plan *planned) (string, error) {
	return s.execute(t, plan, (*apply.Program).Apply)
}

func (s *objectScene) execute(t *testing.T, plan *planned, how func(*apply.Program, context.Context, *pgconn.PgConn) (*report.Report, error)) (string, error) {
	conn, err := pgconn.Connect(t.Context(), s.Primary.URI(recording.Database))
	succeed(t, err)
	defer conn.Close(t.Context())
	program, err := plan.Prepare(t.Context(), conn)
	if err != nil {
		return "", err
	}
	report, err := how(program, t.Context(), conn)
	if err != nil {
		return "", err
	}
	defer report.Close()
	if report.ConflictCount > 0 {
		var text strings.Builder
		succeed(t, report.Print(&text))
		return "", fmt.Errorf("conflicts: %s", &text)
	}
	return fmt.Sprint(report.Kept, report.LeftOut, report.Notes), nil
}

// objectCase is an accident in a schema of its own.
type objectCase struct {
	name, setup, accident, later string
	refusal                      string // a part of the first error
	remedy                       string // what that asks for; if empty, SkipConflicts
	reports                      string
	role, from, want             string // what a role reads afterwards, or a part of its error
}

func (c objectCase) in(sql string) string {
	return fmt.Sprintf("set search_path = %s, public; %s; select pg_logical_emit_message(true, 'test', '');", c.name, sql)
}

// run undoes the accidents of some cases together.
func (s *objectScene) run(t *testing.T, cases ...objectCase) {
	var setup, accident, later string
	for _, c := range cases {
		setup += fmt.Sprintf("create schema %[1]s; grant usage on schema %[1]s to public;", c.name) + c.in(c.setup)
		accident += c.in(c.accident)
		later += c.in(c.later)
	}
	s.Commit(setup)
	bad := s.Commit(accident)
	s.Commit(later)
	plan := s.plan(t, bad)
	for _, c := range cases {
		if c.refusal == "" {
			continue
		}
		plan.SkipConflicts = c.remedy != ""
		if _, err := s.apply(t, plan); !strings.Contains(fmt.Sprint(err), c.refusal) {
			t.Fatalf("%s: the error is %v, want %q", c.name, err, c.refusal)
		}
		s.Commit(c.in(c.remedy))
		plan.SkipConflicts = c.remedy == ""
	}
	report, err := s.apply(t, plan)
	succeed(t, err)
	for _, c := range cases {
		if !strings.Contains(report, c.reports) {
			t.Errorf("%s: the report lacks %q: %s", c.name, c.reports, report)
		}
		rows, err := s.Primary.SQL(t.Context(), recording.Database, c.in("set enable_seqscan = off"), "set role "+cmp.Or(c.role, "none"), sortedRows(cmp.Or(c.from, "t")))
		if err != nil && (c.want != denied || !strings.Contains(err.Error(), denied)) {
			t.Errorf("%s: %v", c.name, err)
		} else if err == nil && rows[len(rows)-1][0] != c.want {
			t.Errorf("%s: got %s, want %s", c.name, rows[len(rows)-1][0], c.want)
		}
	}
}

const (
	denied = "permission denied"

	objectDatabase = `create role staff; create role guest; alter database postgres set timezone = 'America/New_York';
		create function day_of(timestamptz) returns date immutable language sql as 'select $1::date';
		create function nested(timestamptz) returns date immutable language sql as 'select day_of($1)';
		create function public.cardinality(int[]) returns int immutable return -1`

	secrets = `create table t (id int primary key, secret bool); insert into t values (1, false), (2, true); alter table t enable row level security;
		grant select on t to staff; create policy wide on t using (true); create policy narrow on t as restrictive to staff using (not secret);`

	evening = "create table t (id int primary key, at timestamptz); insert into t values (1, '2025-03-01 22:00');"

	// The partition t1 has a partition itself, and a default and constraints that its table lacks.
	tiers = `create table t (a int, b int default 2, c int default 3, n int not null, own int, constraint shared check (n > 0)) partition by list (a);
		create table t1 partition of t (own default 9 not null, constraint own check (own > 0)) for values in (1) partition by list (a);
		create table leaf partition of t1 default; insert into t1 (a, n) values (1, 1)`
)

// definitionsOf returns a FROM item with a table's columns, their defaults and NOT NULL, and the names of its checks.
func definitionsOf(table string) string {
	return fmt.Sprintf(`(select string_agg(concat_ws(' ', attname, pg_get_expr(adbin, adrelid), case when attnotnull then 'not null' end), ',' order by attnum),
		array(select conname from pg_constraint where conrelid = '%[1]s'::regclass and contype = 'c' order by 1)
		from pg_attribute left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum) where attrelid = '%[1]s'::regclass and attnum > 0) %[1]s`, table)
}

// commonObjectCases can be undone together.
var commonObjectCases = []objectCase{
	{name: "owned", setup: secrets + "create role intern; grant select on t to intern; alter policy narrow on t to staff, intern",
		accident: "drop owned by intern", role: "intern", want: "(1,f)"},
	{name: "unsecured", setup: secrets, accident: "revoke select on t from staff", later: "alter table t disable row level security",
		refusal: "role staff could read more", reports: "grant of SELECT on table unsecured.t to staff", role: "staff", want: denied},
	{name: "zone", setup: evening + `create materialized view m as select at::date from t; create index i on t (day_of(at));
		alter table t add day date generated always as (nested(at)) stored, add constraint c check (nested(at) = '2025-03-01')`,
		accident: "drop materialized view m; drop index i; alter table t drop day, drop constraint c",
		from:     "m, (select day from t where day_of(at) = '2025-03-01') t", want: "(2025-03-01,2025-03-01)"},
	{name: "rival", setup: "create table t (a int[], n int generated always as (pg_catalog.cardinality(a)) stored); insert into t values ('{7}')",
		accident: "drop table t", want: "({7},1)"},
	{name: "strays", setup: partitioned + "; create table t3 partition of t for values in (3, 4); create table rest partition of t default; insert into t values (3)",
		accident: "drop table t3", later: "insert into t values (4), (5); create table c (id int references t on delete cascade); insert into c values (4)",
		from: "t3, rest, c", want: "(3,,5,,4) (4,,5,,4)"},
	{name: "later_defaults", setup: tiers, accident: "drop table t1",
		later: "alter table t alter a set default 5, alter b drop default, alter c set default 6; alter table only t alter own set default 7",
		from:  definitionsOf("leaf"), want: `("a 5,b,c 6,n not null,own 9 not null","{own,shared}")`},
	{name: "relaxed", setup: tiers, accident: "drop table t1", later: "alter table t alter n drop not null, drop constraint shared",
		from: definitionsOf("leaf"), want: `("a,b 2,c 3,n,own 9 not null",{own})`},
	{name: "fewer_keys", setup: tiers + "; create unique index i on t (a, b); alter table t add constraint k unique (a, c), add unique (a, n); create index on leaf (own)",
		accident: "drop table t1", later: "drop index i; alter table t drop constraint k",
		from: "(select indexname from pg_indexes where schemaname = current_schema) i", want: "(leaf_a_n_key) (leaf_own_idx) (t1_a_n_key) (t_a_n_key)"},
	{name: "unchanged_table", setup: tiers, accident: "drop table t1; alter table t alter b drop default, drop constraint shared",
		from: definitionsOf("leaf"), want: `("a,b 2,c 3,n not null,own 9 not null","{own,shared}")`},
	{name: "disinherited", setup: "create table p (); create table t () inherits (p)", accident: "alter table t no inherit p", reports: "table disinherited.t (altered)"},
	{name: "setting", setup: "create table t (); alter database postgres set work_mem = 999", accident: "alter database postgres reset work_mem",
		reports: "database postgres (altered)"},
	{name: "mapped", setup: "create foreign data wrapper w; create server far foreign data wrapper w; create user mapping for staff server far options (a 'b')",
		accident: "drop user mapping for staff server far", from: "(select umoptions from pg_user_mappings) m", want: "({a=b})"},
}

func TestRestoredObjects_Slow(t *testing.T) {
	newObjectScene(t, objectDatabase).run(t, commonObjectCases...)
}
