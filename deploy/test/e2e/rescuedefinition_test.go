package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/postgres"
	"everpage/deploy/test/pgtest"
)

// Names that would break out of a comment, a pattern, a quoted string or a line of a psql script.
const (
	oddSchema = `"s ""1"".*; $do$ ä"`
	oddTable  = oddSchema + ".\"t'\n\\echo %s :x\n\\.\""
	oddColumn = "\"c\"\"\n-- %I $$\""
	oddRole   = `"r ""o"" le"`
)

var definitionSchema = strings.NewReplacer("ODD_SCHEMA", oddSchema, "ODD_TABLE", oddTable, "ODD_COLUMN", oddColumn, "ODD_ROLE", oddRole).Replace(`
create role owner; create role web; create role intruder; create role ODD_ROLE; grant all on schema public to owner;
create schema other; create table other.mails (id int); create table other.customers (id int primary key); insert into other.customers values (1), (2);
alter default privileges revoke execute on functions from public; create extension pg_trgm;
create type mood as enum ('sad', 'fine', 'glad'); create domain positive as numeric check (value > 0); comment on type mood is 'how';
create function stamp() returns trigger language plpgsql as 'begin insert into other.mails values (new.id); return new; end';
create sequence tickets; select setval('tickets', 77);

create table orders (id serial primary key, number bigint generated always as identity (start 100), ticket int default nextval('tickets'),
	customer int not null references other.customers, mood mood, total positive, note text collate "C" check (note <> ''),
	doubled int generated always as (id * 2) stored, body oid, replaces int references orders, unique (number) deferrable) with (fillfactor = 70);
insert into orders (customer, mood, total, note, body) values (1, 'sad', 1.50, E'\\.\n', lo_from_bytea(70001, 'abc')), (2, null, 2, null, null);
update orders set replaces = 3 - id;
create index orders_note on orders using gin (note gin_trgm_ops) where total > 1; alter table orders cluster on orders_pkey, replica identity full;
create statistics orders_stats on customer, total from orders;
create trigger stamp before insert or update on orders for each row execute function stamp(); alter table orders enable always trigger stamp;
create rule mail as on insert to orders do also insert into other.mails values (0);
alter table orders owner to owner, enable row level security, force row level security; create policy own on orders to web using (customer = 1);
grant select, update (note) on orders to web; grant usage on sequence orders_id_seq to web;
grant insert on orders to ODD_ROLE with grant option; set role ODD_ROLE; grant insert on orders to web; reset role;
comment on table orders is 'it''s'; comment on column orders.note is 'n'; comment on index orders_note is 'i'; comment on constraint orders_pkey on orders is 'k';
comment on trigger stamp on orders is 't'; comment on policy own on orders is 'p';
create table old_orders (reason text) inherits (orders); insert into old_orders (number, customer, reason) values (1, 1, 'old');
create table other.lines (id int default nextval('orders_id_seq'), "order" int references orders on delete cascade); insert into other.lines values (1, 1);
comment on constraint lines_order_fkey on other.lines is 'f'; create policy known on other.lines using ("order" in (select id from orders));
create view other.totals with (security_barrier) as select o.id, o.total, count(*) from orders o group by o.id; grant select on other.totals to web;
create view big_totals as select * from other.totals where total > 1; create view both_sides as select o.id from orders o, other.lines;
create materialized view sums as select sum(total) from orders; create index on sums (sum);
create function first_order() returns orders language sql begin atomic select * from orders order by id limit 1; end;
set client_min_messages = error; create publication feed for table orders;

create table events (id int primary key, customer int references other.customers, what text) partition by range (id);
create table events_1 partition of events for values from (0) to (10);
create table events_2 (what text, customer int, id int not null) partition by list (id); create table events_2a partition of events_2 default;
alter table events attach partition events_2 for values from (10) to (20); create index on events (what);
insert into events select i, 1, i from generate_series(1, 19) i;
create trigger stamp after insert on events for each row execute function stamp(); alter table events_2a enable always trigger stamp;
create table other.alarms (event int references events); insert into other.alarms values (15);
create table moods (mood mood) partition by hash (mood); insert into other.mails values (0);
create table moods_0 partition of moods for values with (modulus 2, remainder 0); create table moods_1 partition of moods for values with (modulus 2, remainder 1);
insert into moods values ('sad'), ('fine'), ('glad');

create schema ODD_SCHEMA authorization ODD_ROLE; comment on schema ODD_SCHEMA is E'\n\\q'; grant usage on schema ODD_SCHEMA to web;
create type ODD_SCHEMA.pair as (a int, b text); create type ODD_SCHEMA.span as range (subtype = int); create collation ODD_SCHEMA.bytes (locale = 'C');
create function ODD_SCHEMA.small(int) returns bool immutable language sql as E'select $1 < 9 /*\n\\q\n*/';
create aggregate ODD_SCHEMA.tally(*) (sfunc = int8inc, stype = int8, initcond = 0); create operator ODD_SCHEMA.@@@ (function = ODD_SCHEMA.small, rightarg = int);
create table ODD_TABLE (id int generated by default as identity primary key, ODD_COLUMN text, p ODD_SCHEMA.pair); alter table ODD_TABLE owner to ODD_ROLE;
insert into ODD_TABLE (ODD_COLUMN, p) values ('ä''', (1, 'x')); create index ODD_COLUMN on ODD_TABLE (ODD_COLUMN);
create table ODD_SCHEMA.nothing (); insert into ODD_SCHEMA.nothing default values;
alter default privileges in schema ODD_SCHEMA grant select on tables to web;
create table other.checked (a int check (ODD_SCHEMA.small(a)), b int references ODD_TABLE); create view other.odd as table ODD_TABLE;

create role clerk login; create schema desk authorization clerk;
set role clerk; create table desk.pens (id serial primary key); insert into desk.pens default values; revoke insert on desk.pens from clerk;
create view desk.pen_count as select count(*) from desk.pens; reset role;

create schema scratch; create unlogged table scratch.cache as select 1 as a; create type scratch.color as enum ('red');
create table other.paints (id int primary key, color scratch.color); create index paints_color on other.paints (color); insert into other.paints values (1, 'red');
create table other.people (id int, region text, name text, ODD_COLUMN text collate "C" default 'x', primary key (region, id)) partition by list (region);
create table other.people_all partition of other.people default; insert into other.people select i, 'eu', 'n' || i, nullif(i, 2) from generate_series(1, 4) i;
create trigger stamp before update on other.people for each row execute function stamp(); alter table other.people_all enable always trigger stamp;
create table other.parents (id int primary key, body oid); create table other.children (id int primary key references other.parents, body oid);
insert into other.parents values (1, 70001), (2, null); insert into other.children values (1, 70001), (2, null);

create schema tools; create function tools.half(int) returns int immutable return $1 / 2;
create table other.parts (id int primary key constraint low check (tools.half(id) < 9)) partition by list (id); comment on constraint low on other.parts is 'l';
create table other.parts_1 partition of other.parts for values in (1); create table other.parts_2 partition of other.parts for values in (2);
create index halves on other.parts (tools.half(id)); create table other.uses (part int references other.parts);
create table other.secrets (a int); insert into other.secrets values (1), (2); alter table other.secrets enable row level security;
create policy one on other.secrets using (a = 1); grant select on other.secrets to web; grant usage on schema other to web;
create materialized view other.seen as table other.secrets; alter materialized view other.seen owner to web; refresh materialized view other.seen;
create table other.rates (rate numeric(5, 2), n int, code varchar(2)); create table other.old_rates () inherits (other.rates); insert into other.old_rates values (1.25);
create table other.hours (at timestamp primary key, v int); insert into other.hours values ('2020-01-01 01:00', 1), ('2020-01-01 02:00', 2);
create table other.counted (id serial); insert into other.counted default values;

alter default privileges grant all on tables to intruder; alter default privileges grant all on sequences to intruder;
grant execute on function first_order to public; alter default privileges grant usage on schemas to intruder;
-- pg_dump 14 omits the initial privileges of public, but only while that schema has its first OID.
delete from pg_init_privs where objoid = 'public'::regnamespace and classoid = 'pg_namespace'::regclass;
-- The WAL is ahead of a sequence, unless its value was set.
select setval(format('%I.%I', schemaname, sequencename), last_value) from pg_sequences where last_value is not null;`)

// definitionScene is a rescueScene whose oracle is the pg_dump of the primary's own release.
type definitionScene struct {
	*rescueScene
	bin  string
	into []string
	was  string
}

var copiedRows = regexp.MustCompile(`(?s)FROM stdin;\n.*?\n\\\.\n`)

// dump returns the definitions and the sorted rows of a database. The rows of moods can change their partition.
func (d *definitionScene) dump(t *testing.T, database string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), filepath.Join(d.bin, "pg_dump"), "--restrict-key=x", "--exclude-table-data=moods*", d.primary.URI(database))
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("pg_dump: %v: %s", err, out)
	}
	return copiedRows.ReplaceAllStringFunc(string(out), func(rows string) string { return strings.Join(slices.Sorted(strings.Lines(rows)), "") })
}

func (d *definitionScene) wantDump(t *testing.T, database, want string) {
	t.Helper()
	got, wanted := strings.Split(d.dump(t, database), "\n"), strings.Split(want, "\n")
	i := 0
	for i < len(got) && i < len(wanted) && got[i] == wanted[i] {
		i++
	}
	if i < len(got) || i < len(wanted) {
		around := func(lines []string) string { return strings.Join(lines[max(i-5, 0):min(i+10, len(lines))], "\n") }
		t.Fatalf("the dump differs at line %d:\n%s\n\nwant:\n%s", i+1, around(got), around(wanted))
	}
}

func (d *definitionScene) command(args ...string) []string {
	return slices.Concat([]string{"rescue", "--lsn", d.before}, d.common, args)
}

// connect rescues into shop.
func (d *definitionScene) connect(t *testing.T, args ...string) (v rescuedObjects) {
	t.Helper()
	noError(t, d.node.JSON(t.Context(), &v, d.command(append(args, d.into...)...)...))
	return v
}

// script rescues through psql, and returns what that printed.
func (d *definitionScene) script(t *testing.T, database string, args ...string) string {
	t.Helper()
	out, err := d.primary.Psql(t.Context(), database, d.node.Must(t, d.command(append(args, "--file", "-")...)...), nil)
	noError(t, err)
	return out
}

func (d *definitionScene) sql(t *testing.T, sql ...string) {
	t.Helper()
	d.primary.MustSQL(t, "shop", sql...)
}

// After an accident and its rescue, pg_dump writes what it wrote before.
func TestRescueDefinitions_Slow(t *testing.T) {
	t.Parallel()
	testRescueDefinitions(t, pgtest.Config{Major: pgtest.DefaultMajor})
}

func testRescueDefinitions(t *testing.T, config pgtest.Config) {
	config.Settings = primarySettings()
	d := &definitionScene{rescueScene: &rescueScene{node: newNode(t), primary: pgtest.New(t, config)}}
	var err error
	if d.bin, err = postgres.FetchRelease(t.Context(), config.Major, config.Release); err != nil {
		t.Fatal(err)
	}
	s := d.primary
	d.common, d.into = []string{"--clones", newCloneHome(t, d.node).Dir, "--pg-bin", d.bin}, []string{"--into", s.URI("shop")}
	s.MustSQL(t, "postgres", "create database shop", `create database "host=x 'l'" encoding 'latin1' locale 'C' template template0`)
	attach(t, d.node, s)
	d.sql(t, definitionSchema)
	s.MustSQL(t, "host=x 'l'", "set client_encoding = 'UTF8'", "create schema maße; create table maße.größen (größe serial primary key, ß text default 'ä'); insert into maße.größen default values")
	d.was = d.dump(t, "shop")
	for _, setting := range hostileSettings {
		s.MustSQL(t, "postgres", "alter database shop set "+setting)
	}
	d.before = caughtUp(t, d.node, s).String()
	s.MustSQL(t, "postgres", "alter database shop reset all")

	// Each case starts from the database as it was, and the last ones leave it changed.
	_ = t.Run("table", d.testTable) && t.Run("partitions", d.testPartitions) && t.Run("schema", d.testSchema) && t.Run("several", d.testSeveral) &&
		t.Run("changed", d.testChanged) && t.Run("incomplete", d.testIncomplete) && t.Run("column", d.testColumn) && t.Run("encoding", d.testEncoding) &&
		t.Run("omitted data", d.testOmittedData)
}

func (d *definitionScene) testTable(t *testing.T) {
	refused(t, d.node, 1, []string{"table public.orders already exists"}, d.command("--table", "orders", "--definition", d.into[0], d.into[1])...)
	d.sql(t, "drop table orders cascade; drop sequence tickets; drop domain positive; drop extension pg_trgm")
	v := d.connect(t, "--table", "orders", "--definition")
	if v.Table != "public.orders" || v.As != v.Table || v.Rows != 3 || len(v.Tables) != 2 || len(v.Lacks)+len(v.Existing) > 0 || !slices.Contains(v.Created, "view other.totals") {
		t.Errorf("%+v", v)
	}
	d.wantDump(t, "shop", d.was)
	d.want(t, "select sum from sums", "3.50")

	// The owner needs no further privileges.
	d.sql(t, "drop table desk.pens cascade")
	asOwner := strings.Replace(d.into[1], "postgres@", "clerk@", 1)
	refused(t, d.node, 1, []string{"view desk.pen_count needs table desk.pens"}, d.command("--table", "pen_count", "--definition", "--into", asOwner)...)
	d.node.Must(t, d.command("--table", "pens", "--definition", "--into", asOwner)...)

	// The script looks at the destination when it runs.
	script := d.node.Must(t, d.command("--table", "orders", "--definition", "--file", "-")...)
	d.sql(t, "drop table orders cascade; create view both_sides as select 1 as id")
	if out, err := d.primary.Psql(t.Context(), "shop", script, nil); err == nil || !strings.Contains(err.Error(), "not everything can be restored") {
		t.Errorf("the script printed %q, error %v", out, err)
	}
	wantText(t, d.script(t, "shop", "--table", "orders", "--definition", "--inserts", "--allow-partial"), "not created|view public.both_sides")
	d.want(t, "table both_sides", "1")
	d.sql(t, "create or replace view both_sides as select o.id from orders o, other.lines; revoke all on both_sides from intruder")
	d.wantDump(t, "shop", d.was)
}

func (d *definitionScene) testPartitions(t *testing.T) {
	d.sql(t, "drop table events_2 cascade")
	if v := d.connect(t, "--table", "events_2", "--definition"); v.Rows != 10 {
		t.Errorf("%+v", v)
	}
	d.wantDump(t, "shop", d.was)
}

func (d *definitionScene) testSchema(t *testing.T) {
	d.sql(t, "drop schema public, "+oddSchema+" cascade")
	d.script(t, "shop", "--schema", "shop.public", "--schema", oddSchema)
	d.wantDump(t, "shop", d.was)
	d.want(t, "select count(*) from moods", "3")

	// The application has created its table again, empty.
	d.sql(t, "drop schema desk cascade; create schema desk authorization clerk; create table desk.pens (id int)")
	refused(t, d.node, 1, []string{"table desk.pens already exists"}, d.command("--schema", "desk", d.into[0], d.into[1])...)
	d.sql(t, "drop table desk.pens; revoke all on schema desk from intruder")
	if v := d.connect(t, "--schema", "desk"); v.Rows != 1 || !slices.Equal(v.Existing, []string{"schema desk"}) {
		t.Errorf("%+v", v)
	}
	refused(t, d.node, 3, []string{`schema "no\x1bwhere" did not exist`}, d.command("--schema", "\"no\x1bwhere\"", "--file", "-")...)
}

func (d *definitionScene) testSeveral(t *testing.T) {
	both := []string{"--table", "children", "--table", "parents", "--as", "children", "--as", "parents", "--append"}
	d.sql(t, "delete from other.children where id = 2; delete from other.parents where id = 2; update other.children set body = 0")
	refused(t, d.node, 1, []string{"conflicts"}, d.command(append(both, d.into...)...)...)
	d.want(t, "select count(*) from other.parents", "1")
	d.sql(t, "update other.children set body = 70001")
	if v := d.connect(t, both...); v.Rows != 2 || v.Present != 2 || len(v.Tables) != 2 || v.Tables[0].As != "other.parents" {
		t.Errorf("%+v", v)
	}
	d.wantDump(t, "shop", d.was)
	refused(t, d.node, 2, []string{"one database"}, d.command("--table", "shop.other.parents", "--table", "postgres.public.x", "--file", "-")...)
}

// What remains of the database is not as it was, or only a part of it depends on what was dropped.
func (d *definitionScene) testChanged(t *testing.T) {
	fails := func(text string, args ...string) {
		t.Helper()
		refused(t, d.node, 1, []string{text}, d.command(append(args, d.into...)...)...)
	}
	d.sql(t, "drop schema tools cascade; drop table other.secrets cascade; create table other.parts_3 partition of other.parts for values in (3)")
	fails("index other.halves on all current partitions", "--schema", "tools")
	d.sql(t, "alter table other.parts detach partition other.parts_3; drop table other.parts_3")
	d.connect(t, "--schema", "tools", "--table", "secrets")
	d.wantDump(t, "shop", d.was)
	d.want(t, "select sum(a) from other.seen", "1")
	d.want(t, "select indisvalid from pg_index where indexrelid = 'other.halves'::regclass", "t")

	d.sql(t, "alter table other.parts detach partition other.parts_1; drop table other.parts_1, other.parts_2 cascade")
	d.sql(t, "drop table other.old_rates; alter table other.rates alter rate type numeric(5, 0), alter n type bigint, alter code type varchar(3)")
	fails("column rate of other.old_rates", "--table", "old_rates", "--definition")
	d.sql(t, "alter table other.rates alter rate type numeric(5, 2)")
	d.connect(t, "--table", "old_rates", "--table", "parts_2", "--definition")
	d.want(t, "select rate from other.rates", "1.25")
	d.want(t, "select count(*) from pg_constraint where conname = 'uses_part_fkey'", "1")

	d.sql(t, "alter table other.counted rename to broken")
	fails("sequence other.counted_id_seq, because another object", "--table", "counted", "--definition")

	d.sql(t, "alter table other.hours drop v, alter at type timestamptz using at at time zone 'Europe/Berlin'")
	fails("column at of other.hours", "--table", "hours", "--column", "v")
}

// Data that no definition has is never left out silently. A temporary table is not missed.
func (d *definitionScene) testOmittedData(t *testing.T) {
	d.sql(t, `create schema addon; create extension bloom schema addon; create table addon.jobs as select 1 as a; alter extension bloom add table addon.jobs;
		update pg_extension set extconfig = array['addon.jobs'::regclass], extcondition = '{where a > 0}' where extname = 'bloom';
		create type addon.size as enum ('s')`)
	want := []string{"table addon.jobs, because its extension does not create it", "the rows of the extension's table addon.jobs, which --append brings back"}
	if d.primary.Major() >= 15 {
		d.sql(t, "create unlogged sequence addon.numbers")
		want = append(want, "the value of unlogged sequence addon.numbers, which is not in the WAL")
	}
	conn, err := d.primary.Conn(t.Context(), "shop")
	noError(t, err)
	if _, err := conn.Exec(t.Context(), "create temporary table sizes (s addon.size)"); err != nil {
		t.Fatal(err)
	}
	d.before = caughtUp(t, d.node, d.primary).String()
	d.sql(t, "drop schema addon cascade")
	conn.Close(t.Context())
	if v := d.connect(t, "--schema", "addon", "--allow-partial"); !slices.Equal(v.Lacks, want) {
		t.Errorf("lacks %q, want %q", v.Lacks, want)
	}
}

func (d *definitionScene) testIncomplete(t *testing.T) {
	d.sql(t, "drop table other.children, other.parents")
	refused(t, d.node, 1, []string{"needs table other.parents"}, d.command("--table", "children", "--definition", d.into[0], d.into[1])...)
	refused(t, d.node, 1, []string{"children_id_fkey", "--allow-partial"}, d.command("--table", "parents", "--definition", d.into[0], d.into[1])...)
	if v := d.connect(t, "--table", "parents", "--definition", "--allow-partial"); len(v.Lacks) != 1 || !strings.Contains(v.Lacks[0], "needs table other.children") {
		t.Errorf("%+v", v)
	}

	// A foreign key is the last thing to fail.
	d.sql(t, "drop table orders cascade; insert into other.lines values (2, 99)")
	dropped := d.dump(t, "shop")
	refused(t, d.node, 1, []string{"lines_order_fkey", "--skip-conflicts"}, d.command("--table", "orders", "--definition", d.into[0], d.into[1])...)
	d.wantDump(t, "shop", dropped)
	d.connect(t, "--table", "orders", "--definition", "--skip-conflicts")
	d.want(t, "select string_agg(conname, ' ') from pg_constraint where not convalidated", "lines_order_fkey")

	d.sql(t, "drop schema scratch cascade")
	refused(t, d.node, 1, []string{"scratch.cache", "--empty-unlogged"}, d.command("--schema", "scratch", "--file", "-")...)
	lacks := fmt.Sprint(d.connect(t, "--schema", "scratch", "--empty-unlogged", "--allow-partial").Lacks)
	wantText(t, lacks, "scratch.cache", "column color of table other.paints, which --column", "index other.paints_color, which needs column color")
	d.script(t, "shop", "--table", "paints", "--column", "color")
	d.want(t, "select color from other.paints", "red")
}

func (d *definitionScene) testColumn(t *testing.T) {
	column := []string{"--table", "people", "--column", oddColumn}
	d.sql(t, "alter table other.people drop "+oddColumn+", drop constraint people_pkey; delete from other.people where id = 3",
		"insert into other.people values (4, 'eu', 'twin'), (1, 'us', 'new'); update other.people set name = 'later' where name = 'n1'; truncate other.mails")
	refused(t, d.node, 1, []string{"several rows", "(eu,4)"}, d.command(append(column, d.into...)...)...)
	d.sql(t, "delete from other.people where name = 'twin'")
	v := d.connect(t, column...)
	if got := fmt.Sprint(v.Rows, v.AddedSince, v.DeletedSince); got != "3 &{1 [(region, id)=(us,1)]} &{1 [(region, id)=(eu,3)]}" || len(v.Lacks) != 1 {
		t.Errorf("%s, lacks %q", got, v.Lacks)
	}
	d.want(t, "select string_agg(p::text, ' ' order by region, id) from other.people p", "(1,eu,later,1) (2,eu,n2,) (4,eu,n4,4) (1,us,new,)")
	d.want(t, "select pg_collation_for("+oddColumn+") from other.people", `"C"`)
	d.want(t, "select count(*) from other.mails", "0")
	d.want(t, "select string_agg(tgenabled::text, '' order by tgrelid) from pg_trigger where tgrelid::regclass::text like 'other.people%'", "OA")
	refused(t, d.node, 1, []string{"no primary key"}, d.command("--table", "people", "--column", "region", "--file", "-")...)
	refused(t, d.node, 3, []string{"column age of table"}, d.command("--table", "people", "--column", "age", "--file", "-")...)
}

// A LATIN1 schema, from a database whose name looks like a connection string, arrives in a UTF-8 database.
func (d *definitionScene) testEncoding(t *testing.T) {
	if v := d.connect(t, "--schema", "maße"); !slices.Contains(v.Created, `table "maße"."größen"`) {
		t.Errorf("%+v", v)
	}
	d.want(t, "insert into maße.größen default values returning größe > 1 and ß = 'ä'", "t")
}

// rescuedObjects is the JSON output of everpage rescue.
type rescuedObjects struct {
	Table, As                string
	Rows, Present            int64
	Lacks, Created, Existing []string
	Tables                   []rescuedObjects
	AddedSince               *unmatchedRows `json:"added_since"`
	DeletedSince             *unmatchedRows `json:"deleted_since"`
}

type unmatchedRows struct {
	Rows int64    `json:"rows"`
	Keys []string `json:"keys"` // of the first ten, such as (id)=(7)
}
