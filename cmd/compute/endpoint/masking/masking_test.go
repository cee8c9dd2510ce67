package masking

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/deploy/test/pgtest"
)

// harmless are the findings that these scripts may have.
var harmless = []string{Unmasked, "public.t", "public.u"}

func configOf(t *testing.T, s *pgtest.Server, database string) *pgconn.Config {
	t.Helper()
	config, err := pgconn.ParseConfig(s.URI(database))
	if err != nil {
		t.Fatal(err)
	}
	return config
}

func TestRun_Slow(t *testing.T) {
	const (
		major   = 18
		replica = "set session_replication_role = replica;"
		child   = "create table c (v text collate \"C\" references t (v)); insert into c select v from t, generate_series(1, 999); analyze t, c"
		objects = "select lo_from_bytea(g, 'old') from generate_series(1, 3) g"
	)
	s := pgtest.New(t, pgtest.Config{Major: major, Settings: map[string]string{"wal_level": "logical", "max_replication_slots": "4"}})
	for i, c := range []struct {
		name, setup, script string
		keep                bool
		refusal, holds      string
	}{
		{name: "own commits and no statistics", setup: "create view w as table t",
			script: "set track_counts = off; update w set v = 'x'; commit; select pg_stat_reset(), pg_switch_wal()"},
		{name: "no live rows", setup: "delete from t", script: "-- update\nDELETE FROM ONLY public.T"},
		{name: "rolled back copy", setup: "create table u (v text)", script: "begin; insert into u select v from t; rollback; truncate t",
			holds: "pg_relation_size('u') = 0"},
		{name: "open transaction", script: "begin; update t set v = 'x'", refusal: "transaction open"},
		{name: "dropped column", script: "alter table t drop v"},
		{name: "only read", setup: "create table u as select 1", script: "update t set v = 'x' from u", holds: "pg_relation_filenode('u') = 'u'::regclass"},
		{name: "event trigger", script: "delete from t", holds: "evtenabled = 'O' from pg_event_trigger", setup: `create materialized view m as table t;
			create function f() returns event_trigger language plpgsql as 'begin raise division_by_zero; end';
			create event trigger e on ddl_command_start execute function f()`},
		{name: "large objects", setup: objects, holds: "array_agg(lo_get(oid)) = '{new}' from pg_largeobject_metadata",
			script: "truncate t; select lo_unlink(1), lo_from_bytea(1, 'new'), lo_put(2, 0, 'x'); grant select on large object 3 to public"},
		{name: "samples of large objects", setup: objects + "; analyze pg_largeobject", script: "truncate t",
			holds: "count(*) = 0 from pg_stats where tablename = 'pg_largeobject'"},
		{name: "kept large objects", setup: objects, script: "truncate t", keep: true, holds: "lo_get(3) = 'old'"},
		{name: "changed key", setup: child, script: replica + "update t set v = 'x'", refusal: "c_v_fkey of table public.c (rows: 999)"},
		{name: "changed reference", setup: child, script: replica + "insert into c values ('x'), (null)", refusal: "(rows: 1)"},
		{name: "earlier violation", setup: "create table c as select 2::int8 id; alter table c add foreign key (id) references t not valid", script: "update t set v = 'x'"},
		{name: "match full", setup: "alter table t add unique (id, v); create table c (like t, foreign key (id, v) references t (id, v) match full)",
			script: replica + "insert into c values (1, null)", refusal: "(rows: 1)"},
		{name: "period", script: replica + "insert into c values ('[1,1]', '[2,8)'), ('[1,1]', '[2,10)')", refusal: "(rows: 1)",
			setup: `create table p (k int4range, r int4range, primary key (k, r without overlaps)); insert into p values ('[1,1]', '[1,5)'), ('[1,1]', '[5,9)');
			create table c (like p, foreign key (k, period r) references p)`},
		{name: "slot", script: "select pg_create_logical_replication_slot('s', 'pgoutput')", refusal: "replication slot"}, // last, as the slot remains
	} {
		t.Run(c.name, func(t *testing.T) {
			db := fmt.Sprint("d", i)
			s.MustSQL(t, "postgres", "create database "+db)
			config := configOf(t, s, db)
			reader, err := pgconn.ConnectConfig(t.Context(), config)
			if err != nil {
				t.Fatal(err)
			}
			defer reader.Close(t.Context())
			// Its snapshot would make VACUUM FULL copy the old rows.
			if err := session.Exec(t.Context(), reader, "begin; create table t (id int primary key, v text unique); insert into t values (1, 'secret');"+
				c.setup+"; commit; begin isolation level repeatable read; select 1"); err != nil {
				t.Fatal(err)
			}
			config.RuntimeParams = session.Params(major)
			_, err = Run(t.Context(), config, Options{Major: major, Script: c.script, KeepLargeObjects: c.keep, Accepted: harmless})
			if c.refusal != "" && errors.Is(err, ErrRefused) && strings.Contains(err.Error(), c.refusal) {
				return
			} else if c.refusal != "" || err != nil {
				t.Fatalf("got error %v, want %q", err, c.refusal)
			}
			if err := RemoveLargeObjects(t.Context(), config); err != nil {
				t.Fatal(err)
			}
			for _, condition := range []string{"position('secret' in pg_read_binary_file(pg_relation_filepath('t'))) = 0", c.holds} {
				if condition != "" && s.MustSQL(t, db, "checkpoint", "select "+condition)[0][0] != "t" {
					t.Errorf("not true: %s", condition)
				}
			}
		})
	}
}

func TestScriptForPsqlIsExplained(t *testing.T) {
	config := configOf(t, pgtest.New(t, pgtest.Config{}), "postgres")
	for script, want := range map[string]string{
		"COPY public.t (id) FROM stdin;\n1\n\\.\n": "rows of COPY FROM stdin",
		"\\restrict key\nSELECT 1":                 "backslash commands",
		"SELECT 'ä';\nSELECT (":                    "line 2",
	} {
		if err := RunScript(t.Context(), config, script); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", script, err, want)
		}
	}
}

func TestChangedTablesAreNoted(t *testing.T) {
	const major = 18
	s := pgtest.New(t, pgtest.Config{Major: major})
	s.MustSQL(t, "postgres", "create table t as select 1 as a", `create table "Dropped" ()`, "create table emptied as table t", "create unlogged table u ()",
		"create table p (a int) partition by list (a)", "create table p1 partition of p default", "insert into p values (1)")
	config := configOf(t, s, "postgres")
	config.RuntimeParams = session.Params(major)
	for _, c := range []struct{ script, want string }{
		{"update t set a = 2 where false; create temp table x as table t", nothingChanged},
		{"begin; update t set a = 2; truncate emptied; rollback", nothingChanged + "\n" + rolledBack + ": public.t"},
		{"begin; savepoint s; delete from t; release s; rollback", nothingChanged + "\n" + rolledBack + ": public.t"},
		{"begin; savepoint s; update t set a = 2; rollback to s; update p set a = 3; release s; commit",
			"the script changed these tables: public.p\n" + rolledBack + ": public.t"},
		{`update p set a = 2; drop table "Dropped"; truncate emptied`, `the script changed these tables: public."Dropped", public.emptied, public.p`},
	} {
		notes, err := Run(t.Context(), config, Options{Major: major, Script: c.script, Accepted: harmless})
		notes = slices.DeleteFunc(notes, func(note string) bool { return strings.HasPrefix(note, "did not search") })
		if err != nil || strings.Join(notes, "\n") != c.want {
			t.Errorf("%s: got %q, %v", c.script, notes, err)
		}
	}
	long := joinWithin(slices.Repeat([]string{"a_table"}, 5000), maxListBytes)
	if len(long) > maxListBytes+100 || !strings.HasSuffix(long, " more") {
		t.Errorf("the note about many tables has %d bytes", len(long))
	}
}
