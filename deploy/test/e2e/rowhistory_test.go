package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os/exec"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

func TestRowHistory_Slow(t *testing.T) {
	t.Parallel()
	checkRowHistory(t, pgtest.DefaultMajor)
}

// rowAuditSchema keeps the oracle: a trigger logs each row that goes or comes, unless it is marked as filler.
// Statements that fire no row triggers are bracketed by calls of audit_all.
const rowAuditSchema = `
create table audit (seq serial, tab text, xid bigint default pg_current_xact_id()::text::bigint, step text, r jsonb);
create function as_texts(r anyelement, tab regclass) returns jsonb language plpgsql set timezone = 'UTC' as $$
declare j jsonb;
begin
	execute (select 'select jsonb_build_object(' || string_agg(format(
		'%L, case when num_nulls(($1).%1$I) = 0 then format(''%%s'', ($1).%1$I) end', attname), ', ') || ')'
		from pg_attribute where attrelid = tab and attnum > 0 and not attisdropped and attgenerated <> 'v') into j using r;
	return j;
end $$;
create function audit() returns trigger language plpgsql as $$
begin
	if tg_op <> 'INSERT' and not old.filler then insert into audit (tab, step, r) values (tg_argv[0], 'gone', as_texts(old, tg_relid)); end if;
	if tg_op <> 'DELETE' and not new.filler then insert into audit (tab, step, r) values (tg_argv[0], 'written', as_texts(new, tg_relid)); end if;
	return null;
end $$;
create procedure audit_all(tab text, step text) language plpgsql as $$
begin
	execute format('insert into audit (tab, step, r) select $1, $2, as_texts(t, %L) from %1$I t where not filler', tab) using tab, step;
end $$;
create procedure audited(tab text) language plpgsql as $$
begin
	execute format('create trigger audit after insert or update or delete on %I for each row execute function audit(%1$L)', tab);
	call audit_all(tab, 'existing');
end $$;

create type mood as enum ('sad', 'glad');
create type pair as (a int, b text);
create table orders (junk text, id int primary key, filler bool default false, n int default 0, indexed int default 0, big text,
	doc jsonb default '{"a": [1, 2.50]}', feeling mood default 'glad', p pair default '(1,"x y")', tags text[] default '{a,NULL}',
	during tstzrange default '[2020-01-01 10:00+02,)', empty text default '');
create index on orders (indexed);
alter table orders drop column junk;
create table items (order_id int references orders);
insert into orders (id, filler) select i, i not in (42, 43) from generate_series(1, 300) i;
call audited('orders');

create table events (id bigint, region text, filler bool default false, n int default 0, primary key (id, region)) partition by list (region);
create table events_a partition of events for values in ('a');
create table events_b (n int default 0, filler bool default false, region text not null, id bigint not null);
alter table events attach partition events_b for values in ('b');
call audited('events');

create table busy (name text, amount numeric, filler bool default false, n int default 0, unique (name, amount));
create index on busy (n);
call audited('busy');
create domain counter as int not null;
create table plain (id uuid, filler bool default false, n counter default 0);
insert into plain select md5(i::text)::uuid, i > 1 from generate_series(1, 1000) i;
call audited('plain');
create table wide (k text primary key, filler bool default false, n int default 0);
call audited('wide');
create type spot as (x int, y int);
create type hue as enum ('red');
create domain spots as spot[];
create table shaped (id int primary key, filler bool default false, s spots default '{"(1,1)"}', h hue default 'red');
insert into shaped values (1);
call audited('shaped');
create unlogged table volatile (id int primary key);
create table twice as select 1 as id from generate_series(1, 2);
`

type rowVersion struct {
	XID  uint32
	Time time.Time
	Kind string
	Row  map[string]*string
}

func (v rowVersion) String() string {
	row, _ := json.Marshal(v.Row)
	return fmt.Sprintf("%s by %d at %s: %.600s", v.Kind, v.XID, v.Time, row)
}

type rowHistoryScene struct {
	node    *nodetest.Node
	primary *pgtest.Server
	common  []string
}

func (s *rowHistoryScene) args(more ...string) []string {
	return slices.Concat([]string{"row", "history"}, more, s.common)
}

// audited returns the versions of a row according to the audit table.
func (s *rowHistoryScene) audited(t *testing.T, table string, key ...string) (versions []rowVersion) {
	t.Helper()
	where := "true"
	for _, k := range key {
		column, value, _ := strings.Cut(k, "=")
		where += fmt.Sprintf(" and r->>'%s' = '%s'", column, value)
	}
	var before map[string]*string
	for _, last := range s.primary.MustSQL(t, "shop", fmt.Sprintf(`
		select xid, to_json(pg_xact_commit_timestamp(xid::text::xid)), step, r from audit
		where seq in (select max(seq) from audit where tab = '%s' and %s group by xid) order by seq`, table, where)) {
		var v rowVersion
		noError(t, json.Unmarshal(fmt.Appendf(nil, `{"XID": %s, "Time": %s, "Row": %s}`, last[0], last[1], last[3]), &v))
		after := v.Row
		switch step := last[2]; {
		case step == "existing":
			v = rowVersion{Kind: step, Row: after}
		case step == "gone" && before == nil, step == "written" && reflect.DeepEqual(before, after):
			continue
		case step == "gone":
			v.Kind, v.Row, after = "delete", before, nil
		case before == nil:
			v.Kind = "insert"
		case step == "written":
			v.Kind = "update"
		default:
			v.Kind = step
		}
		v.Time = v.Time.UTC()
		versions, before = append(versions, v), after
	}
	return versions
}

// compare runs row history, and returns its notes.
func (s *rowHistoryScene) compare(t *testing.T, want []rowVersion, args ...string) string {
	t.Helper()
	var got struct {
		Versions []rowVersion
		Notes    []string
	}
	noError(t, s.node.JSON(t.Context(), &got, s.args(args...)...))
	for i := range min(len(want), len(got.Versions)) {
		if !reflect.DeepEqual(got.Versions[i], want[i]) {
			t.Fatalf("%v: version %d is\n%s\nwant\n%s", args, i, got.Versions[i], want[i])
		}
	}
	if len(got.Versions) != len(want) {
		t.Fatalf("%v: %d versions, want %d", args, len(got.Versions), len(want))
	}
	return strings.Join(got.Notes, "\n")
}

// ddl runs statements that fire no row triggers in one transaction.
func (s *rowHistoryScene) ddl(t *testing.T, table, sql string) {
	t.Helper()
	s.primary.MustSQL(t, "shop", fmt.Sprintf("call audit_all('%[1]s', 'gone'); %[2]s; call audit_all('%[1]s', 'rewritten')", table, sql))
}

var rowHistorySettings = map[string]string{"autovacuum": "off"}

// read makes the scene read through a node.
func (s *rowHistoryScene) read(t *testing.T, n *nodetest.Node) {
	bin := binOf(t, s.primary.Major())
	s.node, s.common = n, []string{"--clones", newCloneHome(t, n).Dir, "--pg-bin", bin}
}

// auditedRow is a row and its versions according to the audit table.
type auditedRow struct {
	name     string
	args     []string
	versions []rowVersion
}

// auditedRows returns the rows that writeOrders and writeOthers have changed.
func (s *rowHistoryScene) auditedRows(t *testing.T) (rows []auditedRow) {
	for _, c := range []struct {
		least int // versions, so that an empty oracle does not pass
		args  []string
	}{
		{100, []string{"orders", "id=42"}},
		{5, []string{"orders", "id=43"}},
		{7, []string{"events", "id=1"}},
		{4, []string{"events", "id=1", "region=a"}},
		{50, []string{"busy", "name=m", "amount=1.5"}},
		{5, []string{"plain", "id=c4ca4238-a0b9-2382-0dcc-509a6f75849b"}},
		{3, []string{"wide", "k=" + s.primary.MustSQL(t, "shop", "select "+wideKey+" || 'a'")[0][0]}},
		{6, []string{"shaped", "id=1"}},
	} {
		row := auditedRow{fmt.Sprintf("%.40s", strings.Join(c.args, " ")), c.args, s.audited(t, c.args[0], c.args[1:]...)}
		if len(row.versions) < c.least {
			t.Fatalf("%s: the audit table has %d versions, want at least %d", row.name, len(row.versions), c.least)
		}
		rows = append(rows, row)
	}
	return rows
}

func (s *rowHistoryScene) compareRows(t *testing.T, rows []auditedRow, args ...string) {
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			notes := s.compare(t, row.versions, slices.Concat(row.args, args)...)
			if strings.Contains(notes, "every page") != (row.args[0] == "plain") {
				t.Errorf("notes: %q", notes)
			}
		})
	}
}

// checkLeases checks how many leases the command holds while it runs, and that it releases them.
func (s *rowHistoryScene) checkLeases(t *testing.T, want int) {
	count := func() int { return strings.Count(s.node.Must(t, "status", "-o", "json"), `"holder": "row history"`) }
	// The output is larger than a pipe's buffer, so the command cannot end before it is read.
	cmd := exec.CommandContext(t.Context(), everpage, s.args("orders", "id=42", "-o", "csv", "--server", s.node.Address())...)
	out, err := cmd.StdoutPipe()
	noError(t, err)
	noError(t, cmd.Start())
	_, readErr := out.Read(make([]byte, 1))
	held := count()
	_, copyErr := io.Copy(io.Discard, out)
	noError(t, errors.Join(readErr, copyErr, cmd.Wait()))
	if held != want {
		t.Errorf("the command held %d leases, want %d", held, want)
	}
	eventually(t, "the leases have ended", func() (bool, string) { n := count(); return n == 0, fmt.Sprint(n, " are left") })
}

func checkRowHistory(t *testing.T, major int) {
	s := &rowHistoryScene{primary: pgtest.New(t, pgtest.Config{Major: major, Settings: primarySettings(rowHistorySettings)})}
	s.read(t, newNode(t))
	s.primary.MustSQL(t, "postgres", "create database shop", "create database latin encoding 'latin1' locale 'C' template template0")
	s.primary.MustSQL(t, "shop", rowAuditSchema, "vacuum freeze orders")
	s.primary.MustSQL(t, "latin", `create table U&"w\00f6rter" (U&"w\00f6rd" text primary key, n int); insert into U&"w\00f6rter" values (E'\xe4', 1)`)
	attach(t, s.node, s.primary)

	from, to := s.writeOrders(t)
	s.writeOthers(t)
	created := s.writeRoaming(t)
	s.primary.MustSQL(t, "shop", `create function refuse() returns event_trigger language plpgsql as 'begin raise ''no DDL''; end';
		create event trigger refuse on ddl_command_start execute function refuse(); alter event trigger refuse enable always`)
	s.primary.MustSQL(t, "postgres", "alter database latin allow_connections false")
	caughtUp(t, s.node, s.primary)

	s.compareRows(t, s.auditedRows(t))
	t.Run("leases", func(t *testing.T) { s.checkLeases(t, 1) })
	t.Run("a database that moved away and back, and was dropped", func(t *testing.T) {
		for _, c := range []struct {
			args []string
			want string
		}{
			{[]string{"--from", created[0], "--to", created[1]}, "insert 1, update 2, delete 2"},
			{[]string{"--from", created[1]}, "insert 3, delete 3"},
		} {
			var got struct{ Versions []rowVersion }
			if err := s.node.JSON(t.Context(), &got, s.args(append(c.args, "roaming.public.visits", "id=1")...)...); err != nil {
				t.Error(err)
			}
			var list []string
			for _, v := range got.Versions {
				list = append(list, v.Kind+" "+*v.Row["n"])
			}
			if text := strings.Join(list, ", "); text != c.want {
				t.Errorf("%v: %q, want %q", c.args, text, c.want)
			}
		}
	})
	t.Run("a transaction that wrote before the span", func(t *testing.T) {
		all := s.audited(t, "orders", "id=42")
		s.compare(t, []rowVersion{{Kind: "existing", Row: all[0].Row}, all[1]}, "orders", "id=42", "--from", from, "--to", to)
		s.compare(t, []rowVersion{{Kind: "existing", Row: all[0].Row}}, "orders", "id=42", "--to", from)
	})
	t.Run("output", func(t *testing.T) {
		if out := s.node.Must(t, s.args("wörter", "wörd=ä", "-o", "csv")...); out != "xid,time,commit_lsn,kind,note,row.wörd,row.n\n,,,existing,,ä,1\n" {
			t.Errorf("CSV:\n%s", out)
		}
		out := s.node.Must(t, s.args("orders", "ID=42")...)
		wantText(t, out, "the newest 20 of", "(added) -> ", "-> (dropped)", "truncated", "another key", `\x1b`, "everpage changes --xid")
	})
	t.Run("refusals", func(t *testing.T) {
		refused(t, s.node, 2, []string{"COLUMN=VALUE"}, s.args("orders", "42")...)
		refused(t, s.node, 2, []string{`no stored column "nr"`}, s.args("busy", "nr=42")...)
		refused(t, s.node, 2, []string{"invalid input syntax"}, s.args("twice", "id=x")...)
		refused(t, s.node, 2, []string{"2 rows match"}, s.args("twice", "id=1")...)
		refused(t, s.node, 1, []string{"unlogged"}, s.args("volatile", "id=1")...)
		refused(t, s.node, 3, []string{"missing"}, s.args("missing", "id=1")...)
	})
}

// writeOrders returns a span in which nothing happens but the commit of an earlier update.
func (s *rowHistoryScene) writeOrders(t *testing.T) (from, to string) {
	sql := func(statements ...string) { t.Helper(); s.primary.MustSQL(t, "shop", statements...) }
	const bump = "update orders set n = n + 1 where id = 42"
	sql("begin", bump, "prepare transaction 'early'")
	from = caughtUp(t, s.node, s.primary).String()
	sql("commit prepared 'early'")
	to = caughtUp(t, s.node, s.primary).String()

	sql(slices.Repeat([]string{bump}, 60)...) // pruned on access
	sql(slices.Repeat([]string{"update orders set indexed = indexed + 1 where id between 40 and 42"}, 30)...)
	sql("vacuum orders", "update orders set n = n where id = 42", "select from orders for update",
		"begin", bump, "rollback",
		"begin", "savepoint a", bump, "release a", "savepoint b", "delete from orders where id = 42", "rollback to b", "commit",
		"begin", "savepoint a", bump, "savepoint b", bump, "commit",
		// A subtransaction whose ID is far from its parent's.
		"begin", "do 'begin for i in 1..40 loop begin insert into items values (1); exception when others then end; end loop; end'",
		"savepoint a", bump, "commit",
		"insert into orders (id) values (42) on conflict (id) do update set n = -1", "insert into orders (id) values (42) on conflict do nothing",
		"begin", "insert into orders (id) values (1000)", "update orders set id = 1001 where id = 1000", "commit")
	// Multixacts: a foreign key's lock under updates, and a subtransaction's delete under its parent's lock.
	sql("begin", "insert into items values (42)", "prepare transaction 'lock'", bump, "begin", bump, "rollback", bump, "rollback prepared 'lock'",
		"begin", "select from orders where id = 43 for share", "savepoint a", "delete from orders where id = 43", "commit",
		"drop table items", "vacuum freeze orders")
	s.killSpeculativeTuple(t)
	const random = "(select string_agg(md5(i::text || %d), '') from generate_series(1, 900) i)"
	sql("update orders set big = "+fmt.Sprintf(random, 1)+" where id = 42", bump,
		"update orders set big = repeat('compressed inline ', 300) where id = 42", "vacuum orders",
		"update orders set big = repeat('compressed and external ', 50000) where id = 42",
		"update orders set big = "+fmt.Sprintf(random, 2)+" where id = 42", "vacuum orders",
		"reindex table orders", bump, "reindex table concurrently orders", bump)
	s.ddl(t, "orders", "alter table orders add column state text default 'new', add column weight float8 default 0.1")
	sql(`update orders set state = E'\x1b[2J' where id = 42`)
	s.ddl(t, "orders", "cluster orders using orders_pkey")
	s.ddl(t, "orders", "alter table orders drop column feeling; drop type mood")
	sql("vacuum full pg_class, pg_attribute, pg_inherits", bump)
	s.ddl(t, "orders", "alter table orders alter id type bigint")
	sql("update orders set id = 4200 where id = 42", "update orders set id = 42 where id = 43", "delete from orders where id = 42",
		"vacuum orders", "insert into orders (id) values (42), (43)")
	s.ddl(t, "orders", "truncate orders")
	sql("insert into orders (id, n) values (42, 7)", "truncate orders; insert into orders (id, n) values (42, 8)")
	return from, to
}

// killSpeculativeTuple has an upsert of row 43 lose against an insert that came between its check and its index entry.
func (s *rowHistoryScene) killSpeculativeTuple(t *testing.T) {
	s.primary.MustSQL(t, "shop", `
		create function wait_for(n int) returns int immutable language plpgsql as
			'begin if n = -43 then perform pg_advisory_xact_lock(43); end if; return n; end';
		create index waiting on orders (wait_for(n));
		alter table orders drop constraint orders_pkey, add primary key (id)`, // indexes are filled in the order of their OIDs
		"begin", "select pg_advisory_xact_lock(43)", "prepare transaction 'gate'")
	done := make(chan error, 1)
	go func() {
		_, err := s.primary.SQL(t.Context(), "shop", "insert into orders (id, n) values (43, -43) on conflict do nothing")
		done <- err
	}()
	noError(t, s.primary.WaitTrue(t.Context(), "select exists (select from pg_locks where locktype = 'advisory' and not granted)"))
	s.primary.MustSQL(t, "shop", "insert into orders (id) values (43)", "update orders set n = 1 where id = 43", "vacuum orders", "rollback prepared 'gate'")
	noError(t, <-done)
	s.primary.MustSQL(t, "shop", "drop index waiting")
}

// wideKey is stored in the TOAST table, and fits into an index entry.
const wideKey = "(select string_agg(md5(i::text), '') from generate_series(1, 70) i)"

func (s *rowHistoryScene) writeOthers(t *testing.T) {
	sql := func(statements ...string) { t.Helper(); s.primary.MustSQL(t, "shop", statements...) }
	s.writeEvents(t)
	s.writeBusy(t)
	sql("update plain set n = 1", "delete from plain", "vacuum plain", "insert into plain values (md5('1')::uuid)",
		"call audit_all('plain', 'gone'); drop table plain")
	// Another row with an external key stays on the page.
	sql("insert into wide select "+wideKey+" || last from unnest('{a,b,c}'::text[]) last", "update wide set n = 1",
		"delete from wide where k like '%a'", "vacuum (index_cleanup on) wide",
		"delete from wide where k like '%b'", "vacuum (index_cleanup on) wide")
	// Types change under the table.
	sql(`update shaped set s = '{"(1,2)"}'`, "alter type hue add value 'blue'", "update shaped set h = 'blue'")
	s.ddl(t, "shaped", "alter type spot drop attribute y")
	sql("alter type hue rename value 'red' to 'pink'")
	s.ddl(t, "shaped", "alter type hue rename value 'blue' to 'navy'")
	s.ddl(t, "shaped", "alter type spot add attribute z text")
}

// writeRoaming returns a span in which a row comes and goes while its database is in another tablespace.
func (s *rowHistoryScene) writeRoaming(t *testing.T) (span [2]string) {
	whenUnused := func(sql string) {
		t.Helper()
		noError(t, s.primary.WaitTrue(t.Context(), "select not exists (select from pg_stat_activity where datname = 'roaming')"))
		s.primary.MustSQL(t, "postgres", sql)
	}
	s.primary.MustSQL(t, "postgres", "set allow_in_place_tablespaces = on", "create tablespace away location ''", "create database roaming")
	s.primary.MustSQL(t, "roaming", "create table visits (id int primary key, n int)")
	span[0] = caughtUp(t, s.node, s.primary).String()
	whenUnused("alter database roaming set tablespace away")
	s.primary.MustSQL(t, "roaming", "insert into visits values (1, 1)", "update visits set n = 2", "delete from visits", "vacuum visits")
	whenUnused("alter database roaming set tablespace pg_default")
	span[1] = caughtUp(t, s.node, s.primary).String()
	s.primary.MustSQL(t, "roaming", "insert into visits values (1, 3)")
	whenUnused("drop database roaming")
	return span
}

func (s *rowHistoryScene) writeEvents(t *testing.T) {
	s.primary.MustSQL(t, "shop", "insert into events values (1, 'a'), (2, 'a')", "update events set region = 'b' where id = 1",
		"update events set n = 5", "update events set region = 'a' where id = 1",
		// A partition that is there neither before nor after.
		"create table events_c partition of events for values in ('c')", "update events set region = 'c' where id = 1", "update events set n = 6")
	s.primary.MustSQL(t, "shop", "insert into audit (tab, step, r) select 'events', 'gone', as_texts(e, 'events') from events e where id = 1; drop table events_c",
		"insert into events values (1, 'b')")
}

// writeBusy changes a row while the index pages around its key split, empty and are reused.
func (s *rowHistoryScene) writeBusy(t *testing.T) {
	const row = " where name = 'm' and amount = 1.5"
	random := rand.New(rand.NewPCG(1, 2))
	var statements []string
	for i := range 250 {
		switch random.IntN(12) {
		case 0:
			statements = append(statements, "delete from busy"+row)
		case 1:
			statements = append(statements, "delete from busy where filler", "delete from busy"+row, "vacuum busy")
		case 2, 3:
			statements = append(statements, fmt.Sprintf(`insert into busy select (array['l', 'm', 'n', null])[i %% 4 + 1],
				(i - 200) / 99.0 + %d / 1e6, true from generate_series(1, 600) i on conflict do nothing`, i+1))
		default:
			statements = append(statements, "insert into busy values ('m', 1.5) on conflict (name, amount) do update set n = busy.n + 1")
		}
	}
	s.primary.MustSQL(t, "shop", statements...)
}
