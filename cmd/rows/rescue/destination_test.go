package rescue

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/pgdump"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/recording"
)

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// prepareBatch selects tables from a database that is a copy of the recorded one. how is "copy", "append", "skip",
// "definition", "partial", or the name of a column.
func prepareBatch(t *testing.T, r *recording.Recording, past, how string, tables ...string) (b *Batch, from, to *pgconn.PgConn) {
	ctx := t.Context()
	config, err := pgconn.ParseConfig(r.Primary.URI(recording.Database))
	succeed(t, err)
	to, err = pgconn.ConnectConfig(ctx, config)
	succeed(t, err)
	t.Cleanup(func() { to.Close(ctx) })
	config.RuntimeParams = session.Params(pgtest.DefaultMajor)
	from, err = Connect(ctx, config, past)
	succeed(t, err)
	t.Cleanup(func() { from.Close(ctx) })
	b = &Batch{AllowPartial: how == "partial"}
	for _, table := range tables {
		request := Request{Table: table, SkipConflicts: how == "skip"}
		switch how {
		case "copy":
		case "append", "skip":
			request.Append = true
			request.As = table
		case "definition", "partial":
			b.Definitions, err = pgdump.NewDumper(ctx, "", pgtest.DefaultMajor, config, past)
			succeed(t, err)
		default:
			b.Columns = []string{how}
		}
		b.Tables = append(b.Tables, request)
	}
	succeed(t, b.UseHistory(ctx, &rowchange.Source{Pages: r.Pages, Clone: r.Clone}, r.Start, to))
	return b, from, to
}

func rescueFrom(t *testing.T, r *recording.Recording, past, how string, tables ...string) error {
	b, from, to := prepareBatch(t, r, past, how, tables...)
	defer from.Close(t.Context())
	defer to.Close(t.Context())
	_, err := b.Into(t.Context(), from, to)
	return err
}

// shadows has operators and functions that fail, and match better than built-in ones or precede them in the path.
const shadows = `do $$ declare o text[]; begin
		foreach o slice 1 in array '{{=,varchar,varchar},{=,oid,regclass},{=,oid,regtype},{<>,oid,int},{&,int2,int},{<=,int8,int8},{=,bytea,bytea}}'::text[] loop
			execute format('create function shadow(%2$s, %3$s) returns bool language plpgsql as ''begin raise ''''shadow %1$s %2$s''''; end'';
				create operator %1$s (function = shadow, leftarg = %2$s, rightarg = %3$s)', variadic o);
		end loop;
	end $$;
	create function public.cardinality(int[]) returns int immutable return -1;`

func TestDestination(t *testing.T) {
	const (
		days = `create table a (id varchar primary key, at timestamptz, shown text generated always as (nested(at)) stored, check (at::date = '2025-03-01'));
			insert into a values ('x', '2025-03-01 22:00'), ('y', '2025-03-01 23:00'); create index on a (nested(at));
			create materialized view m as select at::date::text as day from a limit 1;
			create table b (list int[], n int generated always as (pg_catalog.cardinality(list)) stored); insert into b values ('{7}')`
		byIndex = "select count(*), min(shown) from a where nested(at) = '01.03.2025'"
		cycle   = `create table a (id int primary key, b int, v int); create table b (id int primary key, a int not null references a);
			insert into a values (1, 1), (2, 2); insert into b values (1, 1), (2, 2); alter table a add foreign key (b) references b`
	)
	cases := []struct{ name, setup, accident, how, tables, query, want string }{
		{"defined", days, "drop table a, b cascade", "definition", "a b", byIndex + "; table m; table b", "[[2 01.03.2025] [01.03.2025] [{7} 1]]"},
		{"emptied", days, "truncate a", "append", "a", byIndex, "[[2 01.03.2025]]"},
		{"merged", days, "delete from a where id::text = 'x'", "append", "a", byIndex, "[[2 01.03.2025]]"},
		{"updated", days, "update a set at = null", "at", "a", byIndex, "[[2 01.03.2025]]"},
		{"domain", "create domain d as int default 1 check (value > 0); create table a (id int primary key, v d); insert into a values (1, null), (2, 2)",
			"alter table a drop v", "v", "a", "select a from a order by 1", "[[(1,)] [(2,2)]]"},
		{"cycle", cycle, "truncate a, b", "append", "a b", "table b order by 1", "[[1 1] [2 2]]"},
		{"half", cycle, "with d as (delete from a where id = 1) delete from b where id = 1", "append", "b a", "table b order by 1", "[[1 1] [2 2]]"},
		{"taken", cycle, "truncate a, b; insert into a values (1, null, 9)", "skip", "a b", "table b", "[[2 2]]"},
	}
	setup := []string{`create function day_of(timestamptz) returns text immutable language sql as 'select $1::date::text';
		create function nested(timestamptz) returns text immutable language sql as 'select day_of($1)';
		set timezone = 'America/New_York'; set datestyle = German;
		alter database postgres set timezone from current; alter database postgres set datestyle from current`, shadows}
	for _, c := range cases {
		setup = append(setup, fmt.Sprintf("create schema %s; set search_path = %[1]s, public; %s", c.name, c.setup))
	}
	r := recording.New(t, append(setup, "create database past template postgres", "alter database postgres set search_path = public, pg_catalog")...)
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			path := "set enable_seqscan = off; set search_path = " + c.name + ", public;"
			r.Commit(path + c.accident)
			var tables []string
			for name := range strings.FieldsSeq(c.tables) {
				tables = append(tables, c.name+"."+name)
			}
			succeed(t, rescueFrom(t, r, "past", c.how, tables...))
			if got := fmt.Sprint(r.Primary.MustSQL(t, recording.Database, path+c.query)); got != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}

func TestSubscribers_Slow(t *testing.T) {
	const tables = "create table a (n int); create table b (n int); create table c (n int); create table beat (n int);"
	r := recording.New(t, "alter system set wal_level = logical", tables+`create publication feed for all tables;
		insert into a values (1); insert into b values (2); insert into c values (3)`, "create database past template postgres")
	succeed(t, r.Primary.Restart(t.Context()))
	subscriber := pgtest.New(t, pgtest.Config{})
	await := func(s *pgtest.Server, query string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		succeed(t, s.WaitTrue(ctx, query))
	}
	subscriber.MustSQL(t, recording.Database, tables, "create subscription s connection '"+r.Primary.URI(recording.Database)+"' publication feed")
	await(subscriber, "select bool_and(srsubstate = 'r') from pg_subscription_rel")

	r.Commit("drop table a, b; create table b (n int); truncate c")
	succeed(t, rescueFrom(t, r, "past", "definition", "a"))
	succeed(t, rescueFrom(t, r, "past", "append", "b", "c"))
	succeed(t, rescueFrom(t, r, "past", "copy", "c"))
	r.Commit("insert into a values (4); insert into beat values (1)")
	await(subscriber, "select exists (table beat)")
	if got := fmt.Sprint(subscriber.MustSQL(t, recording.Database, "table a; table b; table c")); got != "[[1] [4] [2] [3]]" {
		t.Errorf("the subscriber has %s", got)
	}

	// The recorded server subscribes to a table, and drops it.
	subscriber.MustSQL(t, recording.Database, "alter subscription s disable", "create publication back for table a")
	await(r.Primary, "select not bool_or(active) from pg_replication_slots where slot_type = 'logical'")
	r.Primary.MustSQL(t, recording.Database, "create subscription back connection '"+subscriber.URI(recording.Database)+
		"' publication back with (enabled = false, create_slot = false, copy_data = false)", "create database subscribed template postgres", "drop table a")
	if err := rescueFrom(t, r, "subscribed", "definition", "a"); !strings.Contains(fmt.Sprint(err), "REFRESH PUBLICATION") {
		t.Errorf("the error is %v", err)
	}
	succeed(t, rescueFrom(t, r, "subscribed", "partial", "a"))
}
