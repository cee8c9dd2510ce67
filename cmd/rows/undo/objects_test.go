package undo_test

import (
	"flag"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
)

var ddlMajor = flag.Int("ddl-major", pgtest.DefaultMajor, "the major version on which DDL is undone")

const shopSchema = `create schema s; set search_path = s; grant usage on schema s to reader; create extension citext;
	create type tier as enum ('a', 'b'); create type address as (street text, city text); create domain positive as int check (value > 0);
	create sequence numbers; select setval('numbers', 5000);
	create function vat(n numeric) returns numeric immutable return n * 0.2;
	create function touch() returns trigger language plpgsql as 'begin new.total := 0; return new; end';
	create table "Users" (id serial primary key, tier tier not null default 'a', email citext unique, home address,
		phone varchar(20) collate "C" check (phone <> ''), badge int generated always as identity, photo oid);
	create table sales (id int primary key, buyer int references "Users" on delete cascade, total numeric(8, 2) not null,
		tax numeric generated always as (vat(total)) stored, n positive, price numeric(8, 2), ratio float8);
	create table log (day int primary key, buyer int references "Users", note text) partition by range (day);
	create table log1 partition of log for values from (0) to (3); create table log2 partition of log for values from (3) to (99);
	create table base (id int primary key, v text default 'v'); create table heir (w int) inherits (base);
	create table schema_migrations (version text primary key); create table alembic_version (version_num text primary key);
	create table migrations (id int primary key, bird text);
	insert into "Users" (tier, email, home, phone, photo)
		select 'b', 'U' || g, ('x', 'y')::address, nullif(g, 2), lo_from_bytea(900000 + g, 'photo') from generate_series(1, 5) g;
	insert into sales (id, buyer, total, n, price, ratio) select id, id, id * 1.25, id, id * 1.25, 0.1 + id % 2 * 1e-12 from "Users";
	insert into log select id, id, email from "Users" where id < 5; insert into base values (1); insert into heir values (2, 'h', 3);
	insert into schema_migrations values ('1'), ('2'); insert into alembic_version values ('a');
	create index on "Users" (lower(phone)); create index on log (note); create statistics pairs on buyer, total from sales;
	create view totals as select u.id, tier, sum(tax) from sales join "Users" u on u.id = buyer group by u.id;
	create materialized view top as table totals; create unique index on top (id);
	create trigger touch before insert on sales for each row execute function touch();
	alter table sales enable row level security; create policy own on sales to reader using (total > 0);
	grant select on totals, sales to reader; grant update (phone) on "Users" to reader with grant option;
	alter default privileges in schema s grant select on tables to reader; alter publication feed add table sales;
	comment on column "Users".phone is 'it''s private'; comment on view totals is 'sums';
	alter table "Users" alter phone set statistics 7, alter phone set (n_distinct = 5, n_distinct_inherited = -0.5)`

// ddlCase is an accident on shopSchema. The twin runs setup, stays and later.
type ddlCase struct {
	name, setup  string
	accident     []string // transactions; one that begins with "good:" is not selected
	stays, later string
	table, where string
	script       bool
	refusal      string // a part of the error without SkipConflicts
	reports      string // a part of what is kept or left out
}

func TestUndoDDL_Slow(t *testing.T) {
	runDDL(t, *ddlMajor, []ddlCase{
		{name: "schema", accident: []string{"drop schema s cascade; create schema s"}, reports: "schema s (created again)"},
		{name: "columns", script: true, accident: []string{`drop type tier cascade; alter table "Users" drop phone, drop badge, drop email;
			alter table sales drop total cascade; alter table log drop note; alter table base drop v; insert into schema_migrations values ('3')`},
			stays: "insert into schema_migrations values ('3')", later: "update sales set n = 9; alter table sales rename to orders",
			reports: "migration records in s.schema_migrations"},
	})
}

func runDDL(t *testing.T, major int, cases []ddlCase) {
	const shared, path = "create role reader; create publication feed", "set search_path = s;"
	release := map[int]string{17: "17.10", 18: "18.4"}[major] // builds that have pg_dump; that of 19 has none
	r, twin := recording.NewOf(t, major, release, shared), pgtest.New(t, pgtest.Config{Major: major, Release: release})
	twin.MustSQL(t, recording.Database, shared)
	source := &rowchange.Source{Pages: r.Pages, Clone: r.Clone}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			check := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			both := func(sql string) recording.Commit {
				twin.MustSQL(t, recording.Database, path+sql)
				return r.Commit(path + sql + "; select pg_logical_emit_message(true, 'test', '')")
			}
			both("drop schema if exists s, moved cascade; select lo_unlink(oid) from pg_largeobject_metadata;" + shopSchema + ";" + c.setup)
			var selection rowchange.Selection
			for _, sql := range c.accident {
				if sql, good := strings.CutPrefix(sql, "good:"); good {
					both(sql)
				} else {
					selection.XIDs = append(selection.XIDs, r.Commit(path+sql).XID)
				}
			}
			twin.MustSQL(t, recording.Database, path+c.stays)
			ctx, now := t.Context(), both(c.later)
			set, err := source.Select(ctx, selection)
			check(err)
			outline, err := plan.NewOutline(ctx, source, now.Position, set)
			check(err)
			options := undoOptions{Wait: time.Minute, Where: c.where}
			options.Bin, err = twin.Value(ctx, recording.Database, "select setting from pg_config where name = 'BINDIR'")
			check(err)
			if c.table != "" {
				options.Tables = []pgcatalog.RelName{{Schema: "s", Relation: c.table}}
			}
			plan, err := readPlan(ctx, outline, options)
			check(err)
			defer plan.Close()
			run := func() (*report.Report, error) {
				conn, err := pgconn.Connect(ctx, r.Primary.URI(recording.Database))
				check(err)
				defer conn.Close(ctx)
				program, err := plan.Prepare(ctx, conn)
				if err != nil {
					return nil, err
				} else if !c.script {
					defer func() { // the end of the session would drop them, in a transaction with DDL
						if left := r.Primary.MustSQL(t, recording.Database, "select proname from pg_proc where proname ~ '^everpage'"); len(left) > 0 {
							t.Errorf("temporary functions remain: %v", left)
						}
					}()
					return program.Apply(ctx, conn)
				}
				report, err := program.Rehearse(ctx, conn)
				check(err)
				var script strings.Builder
				check(program.WriteScript(&script))
				_, err = r.Primary.Psql(ctx, recording.Database, script.String(), nil)
				return report, err
			}
			if c.refusal != "" {
				if _, err := run(); !strings.Contains(fmt.Sprint(err), c.refusal) {
					t.Fatalf("the error is %v, want %q", err, c.refusal)
				}
				plan.SkipConflicts = true
			}
			report, err := run()
			check(err)
			defer report.Close()
			t.Logf("restored %q, kept %q, left out %v, %d conflicts", report.Restored, report.Kept, report.LeftOut, report.ConflictCount)
			if !strings.Contains(fmt.Sprint(report.Kept, report.LeftOut, report.Rescue), c.reports) {
				t.Errorf("the report lacks %q", c.reports)
			}
			surplus := map[string]int{}
			for server, sign := range map[*pgtest.Server]int{r.Primary: 1, twin: -1} { // neither the order of columns nor that of rows counts
				dump, err := exec.CommandContext(ctx, options.Bin+"/pg_dump", "--schema-only", server.URI(recording.Database)).Output()
				check(err)
				rows := server.MustSQL(t, recording.Database, `select query_to_xml(format(case relkind when 'S' then 'select last_value / 100 from %s'
					else 'select relname, to_jsonb(t) from %s t join pg_class c on c.oid = t.tableoid' end, oid::regclass), false, true, '')::text
					from pg_class where oid >= 16384 and relkind in ('r', 'm', 'S') union all select l::text from pg_largeobject l`)
				for line := range strings.Lines(string(dump) + strings.Join(slices.Concat(rows...), "\n")) {
					surplus[strings.TrimRight(line, ",\n")] += sign
				}
			}
			for line, n := range surplus {
				if n != 0 && line != "" && line[0] != '\\' && line[0] != '-' {
					t.Errorf("%+d compared with the twin: %s", n, line)
				}
			}
		})
	}
}
