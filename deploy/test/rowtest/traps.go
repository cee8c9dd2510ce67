package rowtest

// A trap is a script that misleads a careless reader of heap pages. It has tables of its own, so it never waits for
// another session.
//
// Each line of steps is "SESSION: STATEMENT", or "SESSION: assert CONDITION" to prove that the trap was set, or
// "SESSION: subxid QUERY" to record a subtransaction's ID. A statement that commits may end with " -- " and words that
// describe the transaction:
//
//	KIND=TABLE  the commands must report this event
//	ddl         it changes a definition, so undo may refuse it
//	cancels     it removes and adds equal rows, which logical decoding shows
//	unreadable  it writes to a table of another access method, so the commands must not claim to have shown all
//	notable     it must be listed by changes without a table, as every transaction with an event must
type trap struct {
	name  string
	alone bool // no other transaction is open meanwhile, so that dead tuples can be removed
	setup string
	steps string
}

// plain returns the statements that create a table of 300 rows on several pages.
func plain(name string) string {
	return "create table " + name + " (id int primary key, n int, v text);" +
		"insert into " + name + " select i, i, repeat(md5(i::text), 3) from generate_series(1, 300) i;"
}

// commonSetup creates the tables of the random transactions, and settings that change the text of values.
const commonSetup = `
alter database shop set timezone = 'Asia/Kolkata';
alter database shop set extra_float_digits = 0;
alter database shop set datestyle = 'German';
alter database shop set bytea_output = 'escape';
create extension hstore;
create type mood as enum ('sad', 'fine', 'glad');
create type pair as (n int, v text);
create function noise(seed int, blocks int) returns text immutable language sql
	return (select string_agg(md5(seed || '.' || i), '') from generate_series(1, blocks) i);

create table items (id int primary key, gone int, n int, price numeric, ratio float8, at timestamptz, doc jsonb, raw json,
	tags text[], mood mood, pair pair, span int4range, attrs hstore, spot point, bytes bytea, flag bool, body text,
	twice int generated always as (n * 2) stored) with (fillfactor = 80);
insert into items (id, gone, n, price, doc, body)
	select i, i, -i, i / 4.0, jsonb_build_object('i', i), noise(i, case when i % 20 = 0 then 200 else 4 end) from generate_series(1, 200) i;
alter table items drop column gone, add column later text default 'added later';
create table lines (id int generated always as identity primary key, item int references items on delete cascade, n int);
insert into lines (item, n) select i % 200 + 1, -i from generate_series(1, 400) i;
create table keyless (id int, n int);
insert into keyless select i % 100, 0 from generate_series(1, 300) i;
create table parted (id int, region int, n int, primary key (id, region)) partition by list (region);
create table parted_0 partition of parted for values in (0);
create table parted_1 (n int, region int not null, id int not null);
alter table parted attach partition parted_1 for values in (1);
insert into parted select i, i % 2, -i from generate_series(1, 200) i;
create schema "Odd schema";
create table "Odd schema"."it's ""naïve""; --" ("the id" int primary key, "select" text);
insert into "Odd schema"."it's ""naïve""; --" select i, i from generate_series(1, 200) i;

create unlogged table unlogged (id int primary key);
create access method other type table handler heap_tableam_handler;
create table other_method (id int primary key) using other;
`

// unreadable are the tables that the commands must name as unreadable.
var unreadable = []string{"unlogged", "other_method"}

// opening runs first, with the warm-up between its second and third step. A test may discard the history of its write.
var opening = trap{name: "early write", setup: plain("early"), steps: `
	a: begin
	a: update early set n = 0 where id in (1, 150); delete from early where id = 2; insert into early values (301, 0, null)
	a: update early set n = 0 where id = 299
	a: commit`}

var traps = []trap{
	{name: "row locks", setup: plain("locks") + "create table locks_child (id int primary key, parent int references locks);", steps: `
		a: begin
		a: select from locks where id < 10 for update
		a: select from locks where id between 10 and 20 for share
		a: insert into locks_child values (1, 100), (2, 200)
		a: update locks set n = 0 where id = 5
		a: assert (select xmax::text <> '0' from locks where id = 100)
		a: commit`},
	{name: "multixacts", setup: plain("multi"), steps: `
		a: begin
		a: select from multi where id <= 6 for key share
		c: begin
		c: update multi set n = -1 where id = 3
		c: rollback
		b: begin
		b: update multi set n = 0 where id in (1, 2)
		b: savepoint s; update multi set n = 0 where id = 4; rollback to s
		b: select from multi where id in (3, 5) for share
		b: select from multi where id = 7 for share; savepoint t; delete from multi where id = 7; release t
		b: commit
		a: update multi set n = 9 where id in (1, 6)
		a: commit`},
	{name: "savepoints", setup: plain("saves"), steps: `
		a: begin
		a: savepoint s; update saves set n = 0 where id = 1; release s
		a: subxid select xmin from saves where id = 1
		a: savepoint s; delete from saves where id < 50; insert into saves values (400, 0, 'never'); rollback to s
		a: savepoint t; update saves set n = -1 where id = 60; savepoint u; update saves set n = -2 where id = 60; rollback to u
		a: savepoint v; savepoint w; update saves set n = 0 where id = 70; release w; rollback to v
		b: begin; savepoint s; update saves set n = 0 where id = 80; release s
		a: do $$ begin for i in 101..250 loop begin update saves set n = 0 where id = i; perform 1 / (i % 3); exception when division_by_zero then end; end loop; end $$
		a: commit
		b: rollback`},
	{name: "upserts", setup: `
		create table upserts (id int not null, v text);
		create function race(id int) returns void language sql as $$ insert into public.upserts values (id, 'winner') $$;
		create function racing(id int, v text) returns int immutable language plpgsql as
			$$ begin if v = 'loser' then perform public.race(id); end if; return id; end $$;
		create index on upserts (racing(id, v));
		alter table upserts add primary key (id);
		insert into upserts values (1, 'one'), (2, 'two');`,
		// The first index inserts a conflicting row between the upsert's check and its insertion into the primary key.
		steps: `
		a: begin
		a: insert into upserts values (3, 'loser') on conflict (id) do nothing
		a: assert (select ctid = '(0,4)' and v = 'winner' from upserts where id = 3)
		a: insert into upserts values (1, 'new'), (2, 'two'), (4, 'four') on conflict (id) do update set v = excluded.v
		a: commit`},
	{name: "no net change", setup: plain("same"), steps: `
		a: begin
		a: update same set n = n where id < 100
		a: update same set n = 0 where id = 100; update same set n = 100 where id = 100
		a: insert into same values (400, 0, 'brief'); update same set n = 1 where id = 400; delete from same where id = 400
		a: commit`},
	{name: "reinserted and swapped", setup: plain("swaps") + "create unique index on swaps (n);", steps: `
		a: begin
		a: with gone as (delete from swaps where id = 1 returning *) insert into swaps select * from gone
		a: delete from swaps where id = 2; insert into swaps values (2, 2, 'another')
		a: update swaps set id = 0 where id = 3; update swaps set id = 3 where id = 4; update swaps set id = 4 where id = 0
		a: update swaps set n = 0 where id = 5; update swaps set n = 5 where id = 6; update swaps set n = 6 where id = 5
		a: update swaps set id = 1000 where id = 7
		a: update swaps set v = 'doomed' where id = 8; delete from swaps where id = 8
		a: commit -- cancels`},
	{name: "equal but different", setup: `
		create table alike (id int primary key, n numeric, f float8, b box, j json, v text);
		insert into alike select i, 1.0, 0.3, '(0,0),(1,4)', '{"a":1}', '' from generate_series(1, 7) i;`, steps: `
		a: begin
		a: update alike set n = 1.00 where id = 1; update alike set f = 0.1::float8 + 0.2::float8 where id = 2
		a: update alike set b = '(0,0),(2,2)' where id = 3; update alike set j = '{"a": 1}' where id = 4
		a: update alike set v = null where id = 5; update alike set v = '\N' where id = 6
		a: update alike set v = E'\t''"\\\n\\.\n\r\x1b[0m<b>é😀' where id = 7
		a: commit`},
	{name: "reused TIDs", alone: true, setup: "create table reuse (id int primary key, n int); insert into reuse values (1, 1), (2, 2);", steps: `
		a: begin; delete from reuse where id = 1
		a: commit
		a: vacuum (index_cleanup on) reuse
		a: begin; insert into reuse values (3, 3)
		a: assert (select ctid = '(0,1)' from reuse where id = 3)
		a: do $$ begin for i in 1..400 loop update reuse set n = -i where id = 2; end loop; end $$
		a: commit
		a: vacuum (freeze, index_cleanup on) reuse
		a: assert pg_relation_size('reuse') <= 16384`},
	{name: "pruned and frozen meanwhile", alone: true, setup: plain("pruned"), steps: `
		b: begin; update pruned set n = 0 where id % 3 = 0; delete from pruned where id > 200
		b: commit
		a: begin; update pruned set n = -1 where id in (3, 4, 199); delete from pruned where id = 6
		a: savepoint s; update pruned set n = -2 where id in (4, 9); rollback to s
		b: vacuum (freeze, truncate off, index_cleanup on) pruned
		a: insert into pruned values (300, 0, 'in a free slot'); update pruned set n = -3 where id in (4, 9)
		a: commit
		b: vacuum freeze pruned`},
	// Not every build of PostgreSQL has LZ4; Debian's has.
	{name: "TOAST", alone: true, setup: `
		create table toasted (id int primary key, n int, big text, packed text);
		do $$ begin alter table toasted alter packed set compression lz4; exception when feature_not_supported then end $$;
		insert into toasted select i, i, noise(i, 900), repeat(noise(i, 100), 9) from generate_series(1, 5) i;`, steps: `
		a: begin
		a: update toasted set n = 0 where id = 1; update toasted set big = noise(0, 900) where id = 2
		a: update toasted set big = big || '' where id = 3; delete from toasted where id = 4
		a: insert into toasted values (6, 6, repeat('pglz', 90000), noise(6, 500))
		a: commit
		a: vacuum toasted`},
	{name: "COPY", setup: "create table copied (id int primary key, v text default 'copied');", steps: `
		a: begin
		a: copy copied (id) from program 'seq 1 700'
		a: delete from copied where id = 350; update copied set v = null where id = 351
		a: commit`},
	{name: "COPY FREEZE", setup: plain("refilled"), steps: `
		a: begin
		a: create table frozen (id int primary key); alter table frozen replica identity full
		a: copy frozen from program 'seq 1 600' (freeze)
		a: commit -- ddl create=frozen
		a: begin
		a: truncate refilled; copy refilled (id) from program 'seq 200 700' (freeze)
		a: commit -- truncate=refilled`},
	{name: "partition moves", setup: `
		create table moves (id int, region int, v text) partition by list (region);
		create table moves_0 partition of moves (primary key (id)) for values in (0);
		create table moves_1 partition of moves (primary key (id)) for values in (1);
		insert into moves select i, i % 2, i from generate_series(1, 20) i;`, steps: `
		a: begin
		a: update moves set region = 1 - region where id <= 4
		a: update moves set region = 1 - region where id = 1; update moves set v = 'moved' where id in (1, 2, 9)
		a: commit`},
	{name: "VACUUM FULL", setup: plain("packed"), steps: `
		a: begin; update packed set n = 0 where id % 50 = 0; delete from packed where id < 40
		a: commit
		a: vacuum full packed -- ddl rewrite=packed
		a: begin; update packed set n = -1 where id = 50
		a: commit`},
	{name: "CLUSTER between writes", setup: plain("clustered") + "create index backwards on clustered (n desc);", steps: `
		a: begin; update clustered set v = 'before' where id = 1; delete from clustered where id = 2
		a: cluster clustered using backwards
		a: update clustered set v = 'after' where id = 3
		a: commit -- ddl rewrite=clustered`},
	{name: "ALTER TYPE", setup: plain("widened") + plain("retyped"), steps: `
		a: begin; alter table widened alter n type bigint; update widened set n = 0 where id = 7
		a: alter table retyped alter n type numeric(9, 2)
		a: commit -- ddl rewrite=widened rewrite=retyped`},
	{name: "TRUNCATE", setup: plain("emptied") + plain("spared"), steps: `
		a: begin; update emptied set n = 0 where id = 1
		a: truncate emptied
		a: insert into emptied values (1, -1, 'after'), (500, 0, 'after')
		a: savepoint s; truncate spared; rollback to s; update spared set n = 0 where id = 1
		a: commit -- truncate=emptied`},
	{name: "DROP", setup: plain("dropped") + plain("survivor"), steps: `
		a: begin; update dropped set n = 0 where id = 1; update survivor set n = 0 where id = 1
		a: drop table dropped
		a: create table brief as select 1 as id; drop table brief
		a: commit -- ddl drop=dropped`},
	{name: "DETACH", setup: `
		create table years (id int primary key) partition by range (id);
		create table years_old partition of years for values from (0) to (10);
		create table years_new partition of years for values from (10) to (20);
		insert into years select generate_series(0, 19);`, steps: `
		a: begin; alter table years detach partition years_old
		a: commit -- ddl detach=years_old`},
	{name: "columns change", setup: plain("altered"), steps: `
		a: begin; update altered set n = 0 where id = 1
		a: alter table altered drop column v; alter table altered add column w text default 'default'
		a: alter table altered rename n to m
		a: update altered set m = 0, w = 'set' where id = 2; delete from altered where id = 3; insert into altered values (400, 0)
		a: commit -- ddl alter=altered
		a: begin; update altered set m = -1 where id = 4; delete from altered where id = 5
		a: commit`},
	{name: "prepared", setup: plain("prepared") + plain("bystander"), steps: `
		a: begin; update prepared set n = 0 where id = 1; savepoint s; delete from prepared where id = 2; release s
		a: lock table prepared
		a: prepare transaction 'kept'
		b: begin; update bystander set n = -1 where id = 2
		b: prepare transaction 'abandoned'
		c: begin; update bystander set n = 0 where id = 1
		c: commit
		a: commit prepared 'kept'
		b: rollback prepared 'abandoned'`},
	{name: "triggers", setup: plain("stamped") + `
		create table audit (id int generated always as identity primary key, what text);
		create function stamp() returns trigger language plpgsql as
			$$ begin insert into public.audit (what) values (old.id); new.v := 'stamped'; return new; end $$;
		create trigger stamp before update on stamped for each row execute function stamp();
		alter table stamped enable row level security, force row level security;`, steps: `
		a: begin; update stamped set n = 0 where id <= 3
		a: commit`},
	{name: "unreadable", steps: `
		a: begin; insert into other_method values (1); insert into unlogged values (1)
		a: commit -- unreadable`},
	{name: "many rows", setup: "create table bulk (id int primary key, n int); insert into bulk select i, i from generate_series(1, 12000) i;", steps: `
		a: begin; update bulk set n = 0
		a: commit -- notable`},
}
