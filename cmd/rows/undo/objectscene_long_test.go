//go:build long

package undo_test

import (
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"everpage/cmd/rows/undo/apply"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/recording"
)

func TestRestoredObjectsInEachSituation(t *testing.T) {
	const opens, exposes, all = "could read more", "could not read before", "(1,10) (2,20) (3,)"
	const successor = "drop table t; create table t (id int primary key, secret bool);"
	const identity = "(select relreplident, (select count(*) from pg_index where indrelid = c.oid and indisreplident) from pg_class c where oid = 't'::regclass) r"
	cases := slices.Concat(commonObjectCases, []objectCase{
		{name: "wider_view", setup: threeRows + "create view w as select id from t; grant select on w to staff", accident: "drop view w; create view w as table t",
			refusal: opens, role: "staff", from: "w", want: denied},
		{name: "same_view", setup: threeRows + "create view w as table t; grant select on w to staff", accident: "drop view w; create view w as table t",
			role: "staff", from: "w", want: all},
		{name: "failed_policy", setup: secrets + "create function f() returns bool return false; alter policy narrow on t using (f())",
			accident: "drop table t", later: "drop function f", refusal: opens, role: "staff", want: denied},
		{name: "lone_policy", setup: secrets, accident: "drop policy wide on t", later: "drop policy narrow on t", refusal: opens, role: "staff"},
		{name: "column_grant", setup: secrets, accident: "revoke select on t from staff", later: "drop policy narrow on t; grant select (id) on t to staff",
			refusal: opens, role: "staff", from: "(select id from t) t", want: "(1) (2)"},
		{name: "open_successor", setup: threeRows, accident: "drop table t; create table t (id int primary key, v int); grant select on t to guest",
			refusal: exposes, remedy: "revoke select on t from guest", want: all},
		{name: "secured_successor", setup: secrets, accident: successor + "grant select on t to staff", role: "staff", want: "(1,f)"},
		{name: "forced", setup: secrets + "alter table t owner to staff, force row level security",
			accident: successor + "alter table t owner to staff, enable row level security", role: "staff", want: "(1,f)"},
		{name: "granted_since", setup: threeRows, accident: "alter table t drop v", later: "grant select on t to guest",
			refusal: exposes, remedy: "revoke select on t from guest", want: all},
		{name: "open_parent", setup: partitioned, accident: "drop table t1", later: "grant select on t to guest",
			refusal: exposes, remedy: "revoke select on t from guest", want: "(1,10) (2,20)"},
		{name: "bare_rows", setup: secrets, accident: "alter table t disable row level security; delete from t",
			refusal: exposes, remedy: "alter table t enable row level security", role: "staff", want: "(1,f)"},
		{name: "masked_rows", setup: partitioned, accident: "update t set v = 0; grant select (v) on t to guest",
			refusal: exposes, remedy: "revoke select on t from guest", want: "(1,10) (2,20)"},
		{name: "stricter", setup: secrets, accident: "delete from t; create policy closed on t as restrictive using (false)", want: "(1,f) (2,t)"},
		{name: "new_member", setup: threeRows + "grant select on t to staff, guest", accident: "alter table t drop v",
			later: "create role hired in role staff; revoke select on t from guest", role: "hired", want: all},
		{name: "private_function", setup: "create role gone; create function f() returns int return 1; revoke all on function f from public; grant all on function f to gone",
			accident: "drop function f", later: "drop role gone", refusal: `"gone" does not exist`, role: "guest", from: "f()", want: denied},
		{name: "field", setup: threeRows + "create type box2 as (list t[]); create table old as select row(array[t])::box2 b from t", accident: "alter table t drop v",
			refusal: "field v inside column b of table field.old", reports: "field v inside", want: all},
		{name: "unchecked", setup: threeRows + "alter table t add check (v < 0) not valid", accident: "drop table t", want: all},
		{name: "unchecked_column", setup: threeRows + "alter table t add check (v < 0) not valid", accident: "alter table t drop v", want: all},
		{name: "unchecked_partition", setup: partitioned + "; alter table t add check (v < 0) not valid", accident: "drop table t1",
			from: "t1, (select count(*) from pg_constraint where not convalidated and connamespace = current_schema::regnamespace) c", want: "(1,10,3)"},
		{name: "unchecked_heir", setup: "create table t (v int); create table h () inherits (t); insert into h values (1); alter table t add check (v < 0) not valid",
			accident: "drop table h", want: "(1)"},
		{name: "row_type", setup: threeRows + "alter table t rename to item; create table old as select t from item t where id = 1",
			accident: "drop table old, item", from: "(select (t).v from old) o", want: "(10)"},
		{name: "orphans", setup: threeRows + "create table p (id int primary key); alter table t add foreign key (v) references p not valid", accident: "drop table t", want: all},
		{name: "required", setup: "create domain d as int not null; create table t (id int primary key, v d default 7); insert into t values (1, 1)",
			accident: "alter table t drop v", later: "insert into t values (2)", from: "t, pg_typeof(v)", want: "(1,1,d) (2,7,d)"},
		{name: "full_identity", setup: secrets + "alter table t replica identity full", accident: successor, from: identity, want: "(f,0)"},
		{name: "index_identity", setup: secrets + "alter table t replica identity using index t_pkey", accident: successor, from: identity, want: "(i,1)"},
	})
	if *ddlMajor >= 18 {
		const setup = threeRows + "alter table t alter v set default 0, add not null v not valid"
		cases = append(cases, objectCase{name: "nulls", setup: setup, accident: "drop table t", want: all},
			objectCase{name: "null_column", setup: setup, accident: "alter table t drop v", want: all})
	}
	s := newObjectScene(t, objectDatabase)
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) { s.run(t, c) })
	}
}

// subscribe subscribes one server to a publication of another. The result compares their tables t in a schema, once
// the subscriber has caught up.
func subscribe(t *testing.T, subscriber, publisher *pgtest.Server, name, tables string) (compare func()) {
	path := "set search_path = " + name
	for _, server := range []*pgtest.Server{subscriber, publisher} {
		server.MustSQL(t, recording.Database, path, "create table beat (n int); create table busy (id int, v int)")
	}
	publisher.MustSQL(t, recording.Database, path, "create publication "+name+" for "+tables)
	subscriber.MustSQL(t, recording.Database, fmt.Sprintf("create subscription %[1]s connection '%s' publication %[1]s", name, publisher.URI(recording.Database)))
	beats := 0
	compare = func() {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		beats++
		publisher.MustSQL(t, recording.Database, path, "insert into beat default values")
		err := subscriber.WaitTrue(ctx, fmt.Sprintf("select count(*) = %d and not exists (select from pg_subscription_rel where srsubstate not in ('s', 'r')) from %s.beat", beats, name))
		if err != nil {
			t.Fatalf("%v\n%s", err, subscriber.LogTail())
		}
		rows := sortedRows("(select id, v from " + name + ".t union all table " + name + ".busy) t")
		got := subscriber.MustSQL(t, recording.Database, rows)[0][0]
		if want := publisher.MustSQL(t, recording.Database, rows)[0][0]; got != want {
			t.Fatalf("the subscriber has %s, and the publisher %s", got, want)
		}
	}
	compare()
	return compare
}

func TestUndoWithSubscribers(t *testing.T) {
	const keyless = "create table t (id int, v int); alter table t replica identity full; insert into t values (1, 1), (2, 2)"
	const byIndex = "create table t (id int not null, v int); create unique index i on t (id); alter table t replica identity using index i; insert into t values (1, 1), (2, 2)"
	const all, viaRoot = "all tables", "table beat, busy, t with (publish_via_partition_root)"
	const withDefault = partitioned + "; create table t3 partition of t for values in (3, 4); create table rest partition of t default; insert into t values (3)"
	s := newObjectScene(t, "alter system set wal_level = logical", "alter system set wal_retrieve_retry_interval = 100")
	succeed(t, s.Primary.Restart(t.Context()))
	s.config.Settings = map[string]string{"wal_level": "logical", "wal_retrieve_retry_interval": "100"}
	other := pgtest.New(t, s.config)
	start := func(t *testing.T, subscriber, publisher *pgtest.Server, setup, tables string) func() {
		for _, server := range []*pgtest.Server{other, s.Primary} {
			server.MustSQL(t, recording.Database, "drop subscription if exists s", "drop publication if exists s",
				"drop schema if exists s cascade; create schema s; set search_path = s;"+setup)
		}
		subscriber.MustSQL(t, recording.Database, "truncate s.t")
		return subscribe(t, subscriber, publisher, "s", tables)
	}
	for _, c := range []struct {
		name, setup, tables string
		accident, later     string // a slash separates transactions
		refused             bool
	}{
		{name: "keyless", setup: keyless, tables: all, accident: "drop table t"},
		{name: "listed", setup: byIndex, tables: "table beat, busy, t", accident: "drop table t"},
		{name: "with other rows", setup: threeRows, tables: all, accident: "alter table beat replica identity full; delete from beat; drop table t"},
		{name: "successor", setup: keyless, tables: all, accident: "drop table t; create table t (id int, v int)"},
		{name: "partition", setup: withDefault, tables: viaRoot, accident: "drop table t3", later: "insert into t values (4)"},
		{name: "rebuilt", setup: threeRows + "cluster t using t_pkey", tables: all, accident: "drop table t"},
		{name: "leaves", setup: partitioned, tables: all, accident: "drop table t"},
		{name: "column", setup: threeRows, tables: all, accident: "alter table t drop v"},
		{name: "keyless column", setup: keyless, tables: all, accident: "alter table t drop v"},
		{name: "key", setup: threeRows, tables: all, accident: "alter table t drop id"},
		{name: "index", setup: byIndex, tables: all, accident: "update t set v = 0; drop index i"},
		{name: "written first", setup: threeRows, tables: all, accident: "delete from t where id = 1; drop table t", refused: true},
		{name: "truncated first", setup: threeRows, tables: "table beat, busy, t", accident: "truncate t / drop table t", refused: true},
		{name: "truncated at once", setup: threeRows, tables: all, accident: "truncate t; drop table t", refused: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			compare := start(t, other, s.Primary, c.setup, c.tables)
			var accident []recording.Commit
			for sql := range strings.SplitSeq(c.accident, "/") {
				accident = append(accident, s.Commit("set search_path = s;"+sql))
			}
			s.Primary.MustSQL(t, recording.Database, "set search_path = s;"+c.later)
			plan := s.plan(t, accident...)
			if c.refused {
				uris := strings.NewReplacer("PUBLISHER", "'"+s.Primary.URI(recording.Database)+"'", "SUBSCRIBER", "'"+other.URI(recording.Database)+"'")
				steps := exec.CommandContext(t.Context(), "sh", "-c", uris.Replace(s.applyAfterRefusal(t, plan, "pg_dump .* SUBSCRIBER")))
				steps.Dir = t.TempDir()
				steps.Env = append(steps.Environ(), "PATH="+s.bin)
				if out, err := steps.CombinedOutput(); err != nil {
					t.Fatalf("%v: %s", err, out)
				}
			} else {
				busy, err := s.Primary.Conn(t.Context(), recording.Database)
				succeed(t, err)
				defer busy.Close(t.Context())
				_, err = busy.Exec(t.Context(), "begin; insert into s.busy values (-1)") // it stays open during the undo
				succeed(t, err)
				_, err = s.apply(t, plan)
				succeed(t, err)
				_, err = busy.Exec(t.Context(), "insert into s.busy values (-2); commit")
				succeed(t, err)
			}
			s.Commit("update s.t set v = 99 where id = 2")
			compare()
		})
	}
	t.Run("on the subscriber", func(t *testing.T) {
		compare := start(t, s.Primary, other, threeRows, all)
		accident := s.Commit("drop table s.t")
		other.MustSQL(t, recording.Database, "insert into s.t values (4)")
		steps := s.applyAfterRefusal(t, s.plan(t, accident), "SET session.* REFRESH PUBLICATION")
		s.Primary.MustSQL(t, recording.Database, strings.Split(steps, ";")...)
		compare()
		other.MustSQL(t, recording.Database, "insert into s.t values (5)")
		compare()
	})
}

// applyAfterRefusal expects a refusal, applies the plan with SkipConflicts, and returns the steps that the refusal gave.
func (s *objectScene) applyAfterRefusal(t *testing.T, plan *planned, pattern string) string {
	_, err := s.apply(t, plan)
	steps := regexp.MustCompile(pattern).FindString(fmt.Sprint(err))
	if steps == "" {
		t.Fatalf("the error is %v, want %q", err, pattern)
	}
	plan.SkipConflicts = true
	_, err = s.apply(t, plan)
	succeed(t, err)
	return steps
}

// The rows that the first undo moves out of the default partition equal a restored one.
func TestUndoPartitionTwice(t *testing.T) {
	s := newObjectScene(t, `create table t (n int) partition by list (n); create table t1 partition of t for values in (1);
		create table rest partition of t default; insert into t values (1)`)
	accident := s.Commit("drop table t1")
	s.Commit("insert into t values (1), (1), (2)")
	for range 2 {
		_, err := s.apply(t, s.plan(t, accident))
		succeed(t, err)
		if got := s.value(t, sortedRows("t")); got != "(1) (1) (1) (2)" {
			t.Fatalf("the rows are %s", got)
		}
	}
}

func TestUndoSchemaOfAThousandTables(t *testing.T) {
	const tables = 1000
	s := newObjectScene(t, "alter system set max_connections = 100", "create schema s")
	succeed(t, s.Primary.Restart(t.Context()))
	s.Commit(numbered("create table s.t%[1]d (id int primary key, v text); insert into s.t%[1]d values (1, 'v');", tables))
	accident := s.Commit("drop schema s cascade")
	plan := s.plan(t, accident)
	if _, err := s.execute(t, plan, (*apply.Program).Rehearse); err != nil {
		t.Log(err)
		advice := regexp.MustCompile(`up to (\d+) locks. Raise max_locks_per_transaction`).FindStringSubmatch(err.Error())
		if advice == nil {
			t.Fatal("the error gives no advice")
		}
		raised := s.value(t, "select current_setting('max_locks_per_transaction')::int + "+advice[1]+" / current_setting('max_connections')::int")
		s.Primary.MustSQL(t, recording.Database, "alter system set max_locks_per_transaction = "+raised)
		succeed(t, s.Primary.Restart(t.Context()))
	}
	_, err := s.apply(t, plan)
	succeed(t, err)
	if got := s.value(t, "select 0"+numbered(" + (select count(*) from s.t%d)", tables)); got != strconv.Itoa(tables) {
		t.Errorf("%s rows have returned", got)
	}
}
