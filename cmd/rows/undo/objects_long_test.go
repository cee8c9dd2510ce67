//go:build long

package undo_test

import "testing"

// From PostgreSQL 18 on, the files of an extension can be in the data directory.
func TestUndoDDLOfConfiguredExtension(t *testing.T) {
	const setup = `copy (select 'default_version = 1') to program 'mkdir -p extension; cat > extension/units.control';
		copy (values ('create table units (id serial primary key, size int); insert into units (size) values (1), (2);'),
			('create table seeds as select 1 n; select pg_extension_config_dump(''units'', ''where id > 2'');')) to program 'cat > extension/units--1.sql';
		select set_config('extension_control_path', '$system:' || current_setting('data_directory'), false);
		alter database postgres set extension_control_path from current;
		create extension units; delete from units where id = 1; update units set size = 9;
		insert into units (size) values (3); insert into seeds values (1), (2); grant insert on units to reader`
	runDDL(t, 18, []ddlCase{
		{name: "rows and grants", setup: setup, accident: []string{"drop extension units"}},
		{name: "some rows", setup: "create extension units", accident: []string{"drop extension units"}, table: "units", where: "id = 1",
			reports: "initial rows of extension units"},
		{name: "a user's index", setup: "create extension units; create index by_size on units (size)",
			accident: []string{"drop index by_size; delete from units"}, refusal: "by_size", reports: "by_size"},
	})
}

func TestUndoEachKindOfDDL(t *testing.T) {
	const harmless = `alter table sales add extra int default 1, alter id type bigint; alter table base alter v set default 'w';
		create table fresh as select 1 id; delete from alembic_version; insert into alembic_version values ('b');`
	const recorded = "insert into schema_migrations values ('3'); insert into migration values ('1');"
	const lossy = "alter table sales alter price type int, alter ratio type real"
	const unselected = `delete from "Users" where id = 5; select lo_unlink(900005)`
	const irrecoverable = "alter type address drop attribute city; drop role gone;"
	runDDL(t, *ddlMajor, []ddlCase{
		{name: "many transactions", accident: []string{"drop table sales cascade", "good:select setval('numbers', 7000); drop table migrations",
			`good:insert into "Users" (email) values ('new')`, `drop table "Users" cascade; drop sequence numbers`, "drop type tier; drop extension citext"}},
		{name: "successors", accident: []string{"drop table sales, schema_migrations cascade; drop sequence numbers", `create sequence numbers;
			create table sales (id int constraint other primary key, buyer int); create table schema_migrations (version text primary key);
			insert into schema_migrations values ('1')`},
			stays: "alter index sales_pkey rename to other; delete from schema_migrations where version = '2'; grant select on schema_migrations to reader"},
		{name: "partition", accident: []string{"drop table log1"}, later: "alter table log add extra int not null default 4 check (extra > 0)"},
		{name: "parts", accident: []string{`drop index log_note_idx; alter table log drop constraint log_pkey; drop owned by reader;
			alter table "Users" drop constraint "Users_pkey" cascade, alter tier drop default; drop function touch cascade;
			alter publication feed drop table sales; alter domain positive drop constraint positive_check; revoke all on function vat from public`},
			later: "create table log3 partition of log default; revoke all on log3 from reader"},
		{name: "renamed since", accident: []string{"drop table sales cascade"}, later: `alter table "Users" rename id to key;
			alter table "Users" rename to people; create table "Users" (id int); alter domain positive rename to count; alter schema s rename to moved`},
		{name: "harmless", accident: []string{"delete from schema_migrations", harmless + "update sales set n = 7; insert into migrations values (1)"},
			stays: harmless, reports: "table s.fresh (created)"},
		{name: "named records", accident: []string{"update alembic_version set version_num = 'b'"}, table: "alembic_version"},
		{name: "lossy type", accident: []string{lossy}, script: true},
		{name: "lossy type and writes", accident: []string{lossy}, stays: lossy, later: "update sales set price = 8 where id = 4", reports: "everpage rescue"},
		{name: "large objects", accident: []string{`delete from "Users" where id = 5; select lo_unlink(900005)`}, script: true},
		{name: "large objects written in between", table: "Users", where: "id > 5", accident: []string{
			`good:insert into "Users" (photo) select lo_from_bytea(g, 'old') from generate_series(900006, 900008) g`,
			`delete from "Users" where id = 6; select lo_unlink(900006), lo_put(900008, 0, 'bad');` + unselected,
			`good:select lo_put(900007, 0, 'new'); insert into "Users" (photo) values (lo_from_bytea(900009, 'late'))`,
			`delete from "Users" where id > 6; select lo_unlink(g) from generate_series(900007, 900009) g`}, stays: unselected},
		{name: "one table", accident: []string{`drop table "Users", sales cascade; drop type tier; drop sequence numbers`}, table: "Users",
			stays: "drop table sales cascade; drop sequence numbers", reports: "view s.totals 0 not selected"},
		{name: "newer rows", accident: []string{`alter table "Users" drop tier cascade`}, later: `insert into "Users" (email) values ('new')`},
		{name: "violated", accident: []string{"alter table base drop constraint base_pkey, drop v"}, stays: "alter table base drop constraint base_pkey",
			later: "insert into base values (7), (7)", setup: "alter table base alter v drop default", refusal: "could not create unique index", reports: "base_pkey"},
		{name: "irrecoverable", setup: "create role gone; create unlogged table cache as select 1 id", accident: []string{irrecoverable + "drop table cache"},
			stays: irrecoverable + "truncate cache", refusal: "attribute city of type s.address", reports: "role gone"},
		{name: "work in between", accident: []string{"drop table heir", "good:create index on base (v); grant select on log to reader",
			"drop index base_v_idx; revoke all on log from reader"}, stays: "drop index base_v_idx; revoke all on log from reader",
			refusal: "index s.base_v_idx", reports: "the grants on table s.log"},
		{name: "rare objects", setup: `create extension postgres_fdw; create server remote foreign data wrapper postgres_fdw;
			create user mapping for reader server remote; create foreign table far (id int) server remote; create type span as range (subtype = text);
			create aggregate total (int) (sfunc = int4pl, stype = int); create collation plain from "C"; create cast (tier as address) with inout;
			create operator !! (function = vat, rightarg = numeric); create text search configuration words (copy = simple);
			create rule never as on delete to base do instead nothing; create table typed of address; create procedure nop() language sql as '';
			create table hashed (t tier primary key) partition by hash (t); create table h0 partition of hashed for values with (modulus 1, remainder 0);
			insert into hashed values ('a'); create trigger touch after delete on log for each row execute function touch()`,
			accident: []string{"drop schema s cascade"}},
		{name: "owners", setup: "create publication own; alter publication own owner to reader; alter table base owner to reader",
			accident: []string{"drop publication own; revoke all on base from reader; revoke all on numbers from current_user"}},
		{name: "wider since", setup: "insert into heir values (8, 'h', 8), (9, 'h', 9)", accident: []string{"delete from heir where id = 2"},
			later: "alter table heir alter w type bigint"},
		{name: "other tools", setup: "alter table schema_migrations add checksum text; create table migration (version text, apply_time int)",
			accident: []string{recorded + "update sales set n = 7"}, stays: recorded},
		{name: "renamed first", accident: []string{`alter table heir rename w to x; alter table heir rename to old; alter table sales rename price to cost`, "drop table old; alter table sales drop cost"}},
		{name: "extension", accident: []string{"drop extension citext cascade"}},
	})
}
