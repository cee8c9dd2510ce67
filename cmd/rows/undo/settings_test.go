package undo_test

import (
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
)

// shadows fills schema trap with namesakes of PostgreSQL's functions, operators and types, which fail when they are used.
// Some have the same argument types, and others match common arguments better than the originals do.
const shadows = `create schema trap; do $$
declare
	types text[] := '{int2,int4,int8,numeric,text,varchar,name,\"char\",oid,regclass,xid,tid,bool,varbit,text[],int4[],numeric[],timestamptz}';
	create_function text := 'create or replace function trap.%I(%s) returns bool language plpgsql as ''begin raise ''''trap: %%'''', %s; end''';
	o record;
begin
	for o in select proname::text as name, oidvectortypes(proargtypes) as arguments from pg_proc
			where pronamespace = 'pg_catalog'::regnamespace and proname !~ '^(int|float|time|pg_stat|binary|has_)|(in|out|recv|send|eq|ne|lt|le|gt|ge|cmp)$'
				and oidvectortypes(proargtypes) !~ 'internal|cstring|"any"|handler|trigger|void|unknown|pg_ddl'
		union select name, t || rest from unnest('{concat,format,unnest,cardinality,num_nulls,to_json,count,array_remove,array_to_string}'::text[]) name,
			unnest(types) t, unnest('{"",", text"}'::text[]) rest
	loop
		execute format(create_function, o.name, o.arguments, '$n$' || o.name || '$n$');
	end loop;
	for o in select l, r, op from unnest(types) l, unnest(types) r, unnest('{=,<>,<,>,<=,>=,+,-,*,/,&,||}'::text[]) op
		where l = r or array[l, r] <@ types[1:4] or array[l, r] <@ types[5:8] or array[l, r] <@ '{int4,oid,regclass,xid}'
	loop
		execute format(create_function, o.op, o.l || ',' || o.r, concat_ws(' ', '$n$', o.l, o.op, o.r, '$n$'));
		execute format('create operator trap.%s (leftarg = %s, rightarg = %s, function = trap.%1$I)', o.op, o.l, o.r);
	end loop;
	for o in select unnest('{text,oid,xid,tid,name,regclass,varbit,int4,int8,bool,date,money,xml,timestamptz,jsonb,record}'::text[]) as name loop
		execute format('create type trap.%I as enum ()', o.name);
	end loop;
end $$;
drop function trap.upper(text); create function trap.upper(text) returns text immutable return 'own'`

func TestDatabaseSettings(t *testing.T) {
	s := stage{t, recording.New(t, shadows, `create role admin superuser login; create schema app; alter database postgres set search_path = app; set search_path = app;
		create function day(timestamptz) returns date immutable language sql as 'select $1::pg_catalog.date';
		create function indirect(timestamptz) returns date immutable language sql as 'select day($1)';
		create function shout(text) returns text immutable language plpgsql as 'begin return upper($1); end';
		create function show(date) returns text immutable language plpgsql as 'begin return $1; end';
		create table t (id serial primary key, at timestamptz, d date check (d = at::date), code numeric unique, n int, name varchar(9) unique,
			f float8, i interval, a text[], x xml, m money, r regproc, b bytea,
			computed date generated always as (day(at)) stored, loud text generated always as (shout(name)) stored, shown text generated always as (show(d)) stored);
		create unique index on t (indirect(at), id); create table c (id int primary key, code numeric references t (code)); create table log (n int);
		set timezone = 'America/New_York'; set datestyle = 'German'; set search_path = app;
		insert into t select nextval('t_id_seq'), '2025-03-01 22:00', '2025-03-01', g, 5, g, pi(), '-1 day -2 hours', '{NULL}', 'a<b/>', 1, 'now', 'x' from generate_series(1, 2) g;
		insert into c values (1, 1), (2, 2); create materialized view daily as select at::date, count(*) from t group by 1`)}
	for _, setting := range []string{
		"search_path = trap, app, pg_catalog", "timezone = 'America/New_York'", "datestyle = 'German'", "intervalstyle = sql_standard", "array_nulls = off",
		"extra_float_digits = -5", "xmloption = document", "bytea_output = escape", "standard_conforming_strings = off", "transform_null_equals = on",
	} {
		s.Commit("alter role admin set " + setting)
	}
	const use = "set search_path = app; set timezone = 'America/New_York';"
	accident := s.Commit(use + `delete from c; delete from t where id = 1; update t set at = null, d = null, n = 4, name = 'x', a = null;
		insert into log values (1); alter sequence t_id_seq restart; refresh materialized view daily`)
	s.Commit(use + "insert into c values (8), (9)") // they show that the change of type is a plain cast
	s.Commit(use + "update t set n = 14; alter table c alter id type bigint")
	s.Commit(use + "delete from c")
	tables := []pgcatalog.RelName{{Relation: "t"}, {Relation: "log"}, {Relation: "daily"}}
	plan := s.plan(undoOptions{Merge: true, AddBack: []string{"t.n"}, Tables: tables, Where: "true", Related: true, SettingsOf: "admin"}, accident)
	s.Commit(use + "update t set n = 24")

	config, err := pgconn.ParseConfig(s.Primary.URI(recording.Database))
	s.must(err)
	config.User = "admin"
	config.RuntimeParams["timezone"] = "Asia/Tokyo" // the operator's own
	conn, err := pgconn.ConnectConfig(t.Context(), config)
	s.must(err)
	s.must(s.apply(plan, conn))

	s.Commit("alter role postgres set enable_seqscan = off")
	s.wantRows("(select n, computed, loud, shown from t where indirect(at) = '2025-03-01') t", "(25,2025-03-01,own,01.03.2025) (5,2025-03-01,own,01.03.2025)")
	s.wantRows("(select distinct f = pi(), i, a[1], x::text as xml, r::oid from t) t", `(t,"-1 days -02:00:00",,a<b/>,1299)`)
	s.wantRows("daily", "(2025-03-01,2)")
	s.wantRows("c", "(1,1) (2,2)")
}

// The undo runs as an owner who is no superuser, on a server whose configuration has the zone of New York.
func TestSettingsInDoubt_Slow(t *testing.T) {
	s := stage{t, recording.New(t, "alter system set timezone = 'America/New_York'", `select pg_reload_conf();
		create role owner login; create role "Bäck\end" login; grant all on schema public to owner; create schema "Bäck\end" authorization owner; set role owner;
		create function day(timestamptz) returns date immutable language sql as 'select $1::date';
		create table plain (id int primary key, at timestamptz default now(), check (day(at) is not null)); create index on plain (abs(id));
		create table generated (id int primary key, at timestamptz, d date generated always as (day(at)) stored);
		create table indexed (id int primary key, at timestamptz); create index on indexed (day(at));
		create materialized view daily as select at::date from plain;
		insert into plain values (1, '2025-03-02 03:00+00'); insert into generated table plain; insert into indexed table plain; refresh materialized view daily`)}
	undoAs := func(role, zone, accident string) error {
		plan := s.plan(undoOptions{SettingsOf: role}, s.Commit(accident))
		config, err := pgconn.ParseConfig(s.Primary.URI(recording.Database))
		s.must(err)
		config.User = "owner"
		if zone != "" {
			config.RuntimeParams["timezone"] = zone
		}
		conn, err := pgconn.ConnectConfig(t.Context(), config)
		s.must(err)
		return s.apply(plan, conn)
	}
	const (
		application = `Bäck\end`
		change      = "update generated set at = at + '10 days'"
		reset       = "update generated set at = '2025-03-02 03:00+00'"
	)

	// The session hides the server's zone.
	s.must(undoAs("", "Asia/Tokyo", "delete from plain"))
	s.wantError(undoAs(application, "Asia/Tokyo", change), "unset PGTZ")
	s.Commit(reset)

	// The application has its own schema, which comes first in its search path.
	s.wantError(undoAs("", "", change), "may differ in search_path")
	s.Commit(reset + `; alter schema "Bäck\end" rename to other`)
	s.must(undoAs("", "", change))
	s.wantRows("(select d from generated) t", "(2025-03-01)")

	s.wantError(undoAs("", "Asia/Tokyo", change), "unset PGTZ")
	s.Commit(reset)

	// The application has its own zone.
	s.Commit(`alter role "Bäck\end" set timezone = 'Asia/Tokyo'`)
	s.must(undoAs("", "", "delete from plain"))
	for _, accident := range []string{change, "delete from indexed", "drop materialized view daily"} {
		s.wantError(undoAs("", "", accident), "--settings-of")
	}
	s.Commit(reset)
	s.wantError(undoAs("nobody", "", "update plain set id = 2"), `role "nobody" of --settings-of does not exist`)
	s.must(undoAs(application, "", change))
	s.wantRows("(select d from generated) t", "(2025-03-02)")

	// Two names of one zone are no difference.
	s.Commit(`alter role "Bäck\end" set timezone = 'utc'; alter database postgres set timezone = 'Etc/UTC'`)
	s.must(undoAs("", "", change))
}

func TestUndoAsOwner_Slow(t *testing.T) {
	s := stage{t, recording.New(t, `create role app; grant all on schema public to app; set role app; create table a (id int primary key, up int);`+threeRows+
		`alter table t add unique (v); alter table a add foreign key (up) references t on delete cascade; insert into a values (1, 1);
		create function pass() returns trigger language plpgsql as 'begin return null; end'; create trigger pass after update on a execute function pass()`)}
	asOwner := func(accident string) error {
		return s.apply(s.plan(undoOptions{}, s.Commit(accident)), s.connect("set role app"))
	}
	s.must(asOwner("delete from t"))
	s.must(asOwner("insert into t values (4); insert into a values (4, 4)"))
	s.wantRows("t left join a using (id)", "(1,10,1) (2,20,) (3,,)")
	s.wantError(asOwner("update a set up = 2"), "would fire trigger pass")
	s.wantError(asOwner("update t set v = -v; update t set v = 30 + v"), "would fire constraint a_up_fkey")
}

func TestDefinitionsThatRejectOldRows_Slow(t *testing.T) {
	const published = "create publication {schema} for table t;"
	undoScenarios(t, map[string]scenario{
		"old_check": {
			setup:    threeRows + "alter table t add constraint small check (v < 5) not valid; comment on constraint small on t is 'kept'",
			accident: "delete from t where id = 1; update t set v = 0", want: "(1,10,f,kept) (2,20,f,kept) (3,,f,kept)",
			from: "t, (select convalidated, obj_description(oid) from pg_constraint where conname = 'small') k",
		},
		"new_check": {
			setup: threeRows, accident: "delete from t", later: "alter table t add check (v < 15) not valid", want: "(1,10) (3,)", conflicts: []string{"t id=2" + misfit},
		},
		"domain_default": {
			setup: "create domain d int default 7 check (value > 0);" + threeRows + "alter table t alter v type d", accident: "alter table t drop v", want: "(1,10) (2,20) (3,)",
		},
		"orphans": {
			setup:    threeRows + "create table c (id int primary key); insert into c values (1), (2), (9); alter table c add foreign key (id) references t not valid",
			accident: "delete from c", later: "delete from t where id = 2", from: "c", want: "(1) (9)", conflicts: []string{"c id=2: "},
		},
		"identity": {
			setup: threeRows + published, accident: "alter table t drop id",
			from: "t, (select relreplident from pg_class where oid = 't'::regclass) c", want: "(,3,d) (10,1,d) (20,2,d)",
		},
		"policy": {
			setup: threeRows + `create role reader; grant all on t to reader; alter table t enable row level security; create policy p on t using (id = 1);
				create materialized view m as table t; alter table m owner to reader`,
			accident: "delete from t; refresh materialized view m", from: "m", want: "(1,10)",
		},
	})
}
