package datadir_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Blocks implements datadir.Catalogs.
func (s *cold) Blocks(_ context.Context, f pg.RelFork, at pg.LSN) (pg.BlockNumber, error) {
	n, ok := s.relations[f]
	if !ok {
		return 0, fmt.Errorf("%s does not exist", f)
	}
	return n, s.check(at)
}

// TestSorts tells databases apart by the collations of their indexes, and by what their rows in pg_database say.
func TestSorts(t *testing.T) { onMajors(t, testSorts, pg.Majors()...) }

func testSorts(t *testing.T, major pg.Major) {
	t.Parallel()
	s := pgtest.New(t, pgtest.Config{Major: int(major), Dir: t.TempDir(), Settings: map[string]string{"autovacuum": "off", "max_prepared_transactions": "1"}})
	databases := []struct {
		name  string
		sorts bool
		has   []string
	}{
		{"plain", false, []string{`create table t (a int primary key, b text, c name, d text collate "C", e text collate "POSIX")`, "create index on t(c, d, a, e)", "create index on t(a) include (b)", "create table u (a uuid primary key) partition by range (a)", "create table v (a text) partition by list (a)"}},
		{"second", true, []string{"create table t (a int, b text)", "create index on t(a, b)"}},
		{"named", true, []string{"create table t (a int, b text)", `create index on t(b collate "ucs_basic")`}},
		{"ranges", true, []string{"create type span as range (subtype = text)", "create table t (a span)", "create index on t(a)"}},
		{"bounds", true, []string{"create table t (a int, b text) partition by range (a, b)"}},
		{"partial", true, []string{"create table t (a int, b text)", "create index on t(a) where b < 'a'"}},
		{"prepared", true, []string{"create table t (a text)", "begin", "create index on t(a)", "prepare transaction 'later'"}},
	}
	oids := map[string]pg.Oid{}
	for _, d := range databases {
		s.MustSQL(t, "postgres", "create database "+d.name)
		s.MustSQL(t, d.name, d.has...)
		oid, err := strconv.ParseUint(s.MustSQL(t, d.name, "select oid from pg_database where datname = current_database()")[0][0], 10, 32)
		if err != nil {
			t.Fatal(err)
		}
		oids[d.name] = pg.Oid(oid)
	}
	if major >= 17 {
		s.MustSQL(t, "second", "create function hello() returns event_trigger language plpgsql as 'begin end'", "create event trigger hello on login execute function hello()")
	}
	checkShared := sharedCatalogs(t, s)
	src := stopAndOpen(t, s)
	checkShared(src)
	rows, err := pgcatalog.Databases(t.Context(), datadir.CatalogSource(src), src.end)
	if err != nil || len(rows) != len(databases)+2 { // and postgres and template1
		t.Errorf("databases: %+v, %v", rows, err)
	}
	for _, r := range rows {
		if r.Template != (r.Name == "template1") || r.LoginTriggers != (major >= 17 && r.Name == "second") {
			t.Errorf("a database: %+v", r)
		}
	}
	for _, d := range databases {
		if sorts, err := pgcatalog.Sorts(t.Context(), datadir.CatalogSource(src), src.end, oids[d.name]); err != nil || sorts != d.sorts {
			t.Errorf("a library sorts an index of database %s: %t, %v; want %t", d.name, sorts, err, d.sorts)
		}
	}
}

// sharedCatalogs changes roles and locales, and returns a function that compares what is read with what the server said.
func sharedCatalogs(t *testing.T, s *pgtest.Server) func(*cold) {
	s.MustSQL(t, "postgres", "create role member login", "create role team replication",
		"update pg_database set datcollate = 'xx_XX', datctype = 'yy_YY.UTF-8' where datname = 'plain'")
	roles := s.MustSQL(t, "postgres", "select rolname, format('%s %s %s', oid, rolsuper::text, rolcanlogin::text) from pg_authid")
	return func(src *cold) {
		list, err := pgcatalog.Roles(t.Context(), datadir.CatalogSource(src), src.end)
		if err != nil || len(list) != len(roles) {
			t.Fatalf("read %d of %d roles: %v", len(list), len(roles), err)
		}
		got := map[string]string{}
		for _, r := range list {
			got[r.Name] = fmt.Sprintf("%d %t %t", r.Oid, r.Superuser, r.CanLogin)
		}
		for _, r := range roles {
			if got[r[0]] != r[1] {
				t.Errorf("role %s: got %s, want %s", r[0], got[r[0]], r[1])
			}
		}
		for _, lacking := range []string{"xx_XX", "yy_YY.UTF-8"} {
			missing, err := datadir.MissingLocales(t.Context(), src, src.end, func(locale string) bool { return locale != lacking })
			if err != nil || len(missing) != 1 || missing[0] != (datadir.MissingLocale{Database: "plain", Locale: lacking}) {
				t.Errorf("without locale %s: %v, %v", lacking, missing, err)
			}
		}
	}
}

// What the server says of each relation that has a file: its name, kind and file, and what it belongs to.
const namedRelations = `select n.nspname, c.relname, c.relkind, pg_relation_filepath(c.oid), coalesce(o.nspname, ''), coalesce(o.relname, ''), c.relisshared
	from pg_class c join pg_namespace n on n.oid = c.relnamespace
	left join lateral (select on2.nspname, oc.relname from pg_class oc join pg_namespace on2 on on2.oid = oc.relnamespace
		where oc.oid = coalesce((select indrelid from pg_index where indexrelid = c.oid), (select inhparent from pg_inherits where inhrelid = c.oid and c.relispartition),
			(select oid from pg_class where reltoastrelid = c.oid))) o on true
	where pg_relation_filepath(c.oid) is not null order by c.oid`

// TestNamesAreTheServers holds names, both ways, against those of a real server.
func TestNamesAreTheServers(t *testing.T) { onMajors(t, testNames, pg.Majors()[0]) }

func TestNamesAreTheServers_Slow(t *testing.T) { onMajors(t, testNames, pg.Majors()[1:]...) }

func testNames(t *testing.T, major pg.Major) {
	t.Parallel()
	ctx := t.Context()
	s := pgtest.New(t, pgtest.Config{Major: int(major), Dir: t.TempDir(), Settings: map[string]string{"autovacuum": "off", "max_locks_per_transaction": "1000"}})
	s.MustSQL(t, "postgres", `create database "My Shop"`, "create database gone", "drop database gone", "create table orders as select 1 a")
	s.MustSQL(t, "My Shop", `create table "Odd "" name.x" (a int primary key, b text)`, "create table parted (a int primary key) partition by range (a)",
		"create table part1 partition of parted for values from (0) to (9)", "create index on parted(a)", "vacuum full pg_class", "reindex table pg_index",
		"create table was (a int)", "alter table was rename to now_is", "create table dropped (a int)", "drop table dropped", "cluster pg_class using pg_class_oid_index",
		// The index by name has several pages of this one name.
		"do $$ begin for i in 1..700 loop execute format('create schema s%s create table same (a int)', i); end loop; end $$",
		"do $$ begin for i in 1..700 by 3 loop execute format('drop table s%s.same', i); end loop; end $$", "create table orders as select 1 a")
	type row struct{ relation, kind, file, of string }
	want := map[pg.RelFileLocator]row{}
	for _, db := range []string{"postgres", "My Shop", "template1"} {
		for _, v := range s.MustSQL(t, db, namedRelations) {
			file, err := pg.ParseRel(v[3])
			if err != nil {
				t.Fatal(err)
			}
			name := pgcatalog.RelName{Database: db, Schema: v[0], Relation: v[1]}
			of := pgcatalog.RelName{Database: db, Schema: v[4], Relation: v[5]}
			if v[6] == "t" {
				name.Database, of.Database = "", ""
			}
			r := row{name.String(), v[2], v[3], of.String()}
			if v[5] == "" {
				r.of = ""
			}
			want[file] = r
		}
	}
	src := stopAndOpen(t, s)
	names, err := pgcatalog.OpenNames(ctx, datadir.CatalogSource(src), src.end)
	if err != nil {
		t.Fatal(err)
	}
	all, err := names.All(ctx)
	if err != nil {
		t.Fatal(err)
	}
	kinds := map[string]string{"r": "table", "i": "index", "t": "toast table", "S": "sequence", "m": "materialized view"}
	for file, w := range want {
		of, ok, err := names.Of(ctx, file)
		if err != nil || !ok {
			t.Fatalf("%s, %s, has no name: %v", w.relation, file, err)
		}
		if of != all[file] {
			t.Errorf("%s alone is %+v, among all it is %+v", file, of, all[file])
		}
		if of.String() != w.relation || of.Kind != kinds[w.kind] || of.Of != w.of {
			t.Errorf("%s is %s, %s, of %q; the server says %+v", file, of, of.Kind, of.Of, w)
		}
		name, err := pgcatalog.ParseRelName(w.relation)
		if err != nil {
			t.Fatal(err)
		}
		if found, err := names.Lookup(ctx, name); err != nil || found.File != file {
			t.Errorf("%s is found as %s, %v; the server says %s", name, found.File, err, file)
		}
	}
	for file, n := range all {
		if _, ok := want[file]; !ok && n.Database != "template0" {
			t.Errorf("%s, %s, is not on the server", n, file)
		}
	}
	for _, c := range []struct {
		name, database string
		err            error
		says           string
	}{
		{"orders", "", pgcatalog.ErrAmbiguous, `"My Shop".public.orders, postgres.public.orders`},
		{"orders", "postgres", nil, "postgres.public.orders"},
		{"public.parted", "", nil, `"My Shop".public.parted`},
		{"now_is", "", nil, `"My Shop".public.now_is`},
		{"was", "", pgcatalog.ErrNoRelation, "rel find was"},
		{"dropped", "My Shop", pgcatalog.ErrNoRelation, "does not exist"},
		{"s1.same", "", pgcatalog.ErrNoRelation, ""},
		{"s2.same", "", nil, `"My Shop".s2.same`},
		{"same", "", pgcatalog.ErrAmbiguous, `"My Shop".s`},
		{"gone.public.orders", "", pgcatalog.ErrNoRelation, "database gone does not exist"},
		{"pg_database", "", nil, "pg_catalog.pg_database"},
	} {
		name, err := pgcatalog.ParseRelName(c.name)
		if err != nil {
			t.Fatal(err)
		}
		if c.database != "" {
			name.Database = c.database
		}
		found, err := names.Lookup(ctx, name)
		text := found.String()
		if err != nil {
			text = err.Error()
		}
		if !errors.Is(err, c.err) || !strings.Contains(text, c.says) {
			t.Errorf("%s in %q: %s, want %q", c.name, c.database, text, c.says)
		}
	}
}
