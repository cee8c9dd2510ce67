package e2e

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// diffRow maps column names to text, or to nil for NULL.
type diffRow map[string]*string

func (r diffRow) String() string {
	text, _ := json.Marshal(map[string]*string(r))
	return string(text)
}

type diffResult struct {
	Branch uint32
	Rows   []struct {
		Kind     string
		Old, New diffRow
	}
	Tables []struct{ Inserted, Updated, Deleted int }
	Events []struct{ Kind string }
	Notes  []string
}

// summary returns the totals as "+inserted ~updated -deleted".
func (r diffResult) summary() string {
	var inserted, updated, deleted int
	for _, c := range r.Tables {
		inserted, updated, deleted = inserted+c.Inserted, updated+c.Updated, deleted+c.Deleted
	}
	return fmt.Sprintf("+%d ~%d -%d", inserted, updated, deleted)
}

// diffScene runs diff over one span, and has a clone at each of its ends.
type diffScene struct {
	node          *nodetest.Node
	flags         []string
	before, after string // URIs of the clones
}

func newDiffScene(t *testing.T, n *nodetest.Node, from, to pg.LSN) *diffScene {
	t.Helper()
	h := newCloneHome(t, n)
	return &diffScene{
		node: n, flags: []string{"--from", from.String(), "--to", to.String(), "--clones", h.Dir},
		before: h.create(t, "before", "--lsn", from.String()).URI, after: h.create(t, "after", "--lsn", to.String()).URI,
	}
}

func (d *diffScene) args(table string, more ...string) []string {
	return slices.Concat([]string{"diff", table}, d.flags, more)
}

// diffContents counts the rows of a table of the database postgres by their text. A missing table has none.
func diffContents(t *testing.T, uri, table string) map[string]int {
	t.Helper()
	config, err := pgconn.ParseConfig(uri)
	noError(t, err)
	config.Database, config.RuntimeParams["timezone"] = "postgres", "UTC"
	conn, err := pgconn.ConnectConfig(t.Context(), config)
	noError(t, err)
	defer conn.Close(t.Context())
	result := conn.ExecParams(t.Context(), "select * from "+table, nil, nil, nil, nil).Read()
	if result.Err != nil && !strings.Contains(result.Err.Error(), "42P01") {
		t.Fatal(result.Err)
	}
	counts := map[string]int{}
	for _, values := range result.Rows {
		row := diffRow{}
		for i, field := range result.FieldDescriptions {
			row[field.Name] = nil
			if values[i] != nil {
				row[field.Name] = new(string(values[i]))
			}
		}
		counts[row.String()]++
	}
	return counts
}

func (d *diffScene) run(t *testing.T, table, summary string) (r diffResult) {
	t.Helper()
	noError(t, d.node.JSON(t.Context(), &r, d.args(table)...))
	if r.summary() != summary {
		t.Errorf("%s: %s, want %s", table, r.summary(), summary)
	}
	return r
}

// check also compares the rows with the difference between the clones.
func (d *diffScene) check(t *testing.T, table, summary string) diffResult {
	t.Helper()
	r, gained := d.run(t, table, summary), diffContents(t, d.after, table)
	for row, n := range diffContents(t, d.before, table) {
		gained[row] -= n
	}
	for _, c := range r.Rows {
		if c.Kind != "insert" {
			if gained[c.Old.String()]++; gained[c.Old.String()] > 0 {
				t.Errorf("%s: %.200s was not removed", table, c.Old)
			}
		}
		if c.Kind != "delete" {
			if gained[c.New.String()]--; gained[c.New.String()] < 0 {
				t.Errorf("%s: %.200s was not added", table, c.New)
			}
		}
		if c.Kind == "update" && *c.Old["id"] != *c.New["id"] {
			t.Errorf("%s: %.200s is paired with %.200s", table, c.Old, c.New)
		}
	}
	if maps.DeleteFunc(gained, func(_ string, n int) bool { return n == 0 }); len(gained) > 0 {
		t.Errorf("%s: %d differences are missing: %.1000s", table, len(gained), fmt.Sprint(gained))
	}
	return r
}

// diffBegin leaves a transaction open, and returns the function that ends it.
func diffBegin(t *testing.T, s *pgtest.Server, sql string) (end func(sql string)) {
	t.Helper()
	conn, err := s.Conn(t.Context(), "postgres")
	noError(t, err)
	exec := func(sql string) {
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	exec("begin; " + sql)
	return func(sql string) {
		exec(sql)
		conn.Close(t.Context())
	}
}

func wholeTableNote(r diffResult) bool {
	return slices.ContainsFunc(r.Notes, func(note string) bool { return strings.Contains(note, "whole table") })
}

const diffSchema = `
create table orders (id int primary key, note text, at timestamptz, about json);
insert into orders select i, repeat('n', 100), '2020-01-01 12:00+02', '{}' from generate_series(1, 3000) i;
create table parts (id int primary key, v int) partition by range (id);
create table parts_a partition of parts for values from (0) to (100);
create table parts_b (v int, id int not null); alter table parts attach partition parts_b for values from (100) to (200);
create table parts_c partition of parts for values from (200) to (300);
insert into parts select i, 0 from generate_series(0, 299) i;
create table parts_rest partition of parts default; insert into parts values (400, 0), (401, 0);
create table parts_d as select 300 as id, 0 as v; alter table parts_d alter id set not null;
create table keyless as select i / 3 as id from generate_series(0, 29) i;
create table rewritten (id int primary key, v int); insert into rewritten select i, i from generate_series(1, 500) i;
create table emptied (like rewritten including all); insert into emptied table rewritten;
create table swapped (like rewritten including all); insert into swapped table rewritten; create table swapped_new (like swapped including all);
create table dropped as select * from rewritten;
create table altered (id int primary key, gone int, v int); insert into altered select i, i, i from generate_series(1, 10) i;
create table parent (id int primary key, v int); create table child (primary key (id)) inherits (parent);
create table grandchild () inherits (child); create table adopted (like parent);
insert into parent values (1, 0); insert into child values (1, 0), (2, 0); insert into grandchild values (3, 0); insert into adopted values (4, 0);
create table tenants (id int, v text, tenant int) partition by list (tenant);
create table tenant1 partition of tenants (primary key (id)) for values in (1);
create table tenant2 partition of tenants (primary key (id)) for values in (2);
create table tenant3 partition of tenants (primary key (id)) for values in (3);
insert into tenants values (7, 'a', 1), (7, 'c', 2), (8, 'moves', 1), (9, 'x', 1), (9, 'y', 2);
create type mood as enum ('ok'); create table filled (id int primary key, m mood); insert into filled values (1, 'ok');
create unlogged table cached as select 1 as id;`

const diffWork = `
update orders set note = null where id = 1; update orders set note = '' where id = 2;
update orders set note = (select string_agg(md5(i::text), '') from generate_series(1, 500) i) where id = 3;
update orders set note = note where id between 100 and 200; select from orders where id = 4 for update;
update orders set id = 5000 where id = 5; delete from orders where id in (6, 7);
insert into orders values (7, repeat('n', 100), '2020-01-01 12:00+02', '{}'), (4000, 'short-lived', null, null);
delete from orders where id = 4000;
update parts set v = 1 where id in (1, 101); delete from parts where id = 2; update parts set id = 2 where id = 102;
alter table parts detach partition parts_c; alter table parts attach partition parts_d for values from (300) to (400);
delete from keyless where ctid = '(0,1)'; update keyless set id = 9 where id = 8;
update rewritten set v = 0 where id = 1; alter table rewritten alter v type bigint;
truncate emptied; insert into emptied values (1, 1), (2, 0), (501, 0);
drop table dropped;
update parent set v = 1 where id in (1, 3); delete from child where id = 2; insert into parent values (2, 5); alter table adopted inherit parent;
update tenants set v = 'z' where (id, tenant) = (7, 1); update tenants set v = 'b' where (id, tenant) = (7, 2);
update tenants set tenant = 2 where id = 8; delete from tenants where id = 9; insert into tenants values (9, 'z', 3);
alter type mood rename value 'ok' to 'fine'; alter table filled add c int default 5; alter table filled alter id type bigint;
alter table altered drop gone, add added int default 5; alter table altered rename v to w;
update altered set w = 0 where id = 1; update altered set added = 6 where id = 2;
insert into swapped_new table swapped; update swapped_new set v = 0 where id = 1; delete from swapped_new where id = 2;
alter table swapped rename to swapped_old; alter table swapped_new rename to swapped;
create table parts_e (like parts including all); with moved as (delete from parts where id >= 400 returning *) insert into parts_e table moved;
alter table parts attach partition parts_e for values from (400) to (500);`

func TestDiff(t *testing.T) {
	t.Parallel()
	s, n := newPrimary(t), newNode(t)
	s.MustSQL(t, "postgres", diffSchema, "create database japan encoding EUC_JP locale 'C' template template0")
	s.MustSQL(t, "japan", "set client_encoding = UTF8", `create table words (id int primary key, "語" text)`)
	attach(t, n, s)
	// Their pages have no version in the span.
	early := diffBegin(t, s, "savepoint a; update orders set note = 'early' where id = 1000; delete from orders where id = 1500")
	aborted := diffBegin(t, s, "delete from orders where id = 2000")
	late := diffBegin(t, s, "delete from orders where id = 2001")
	s.MustSQL(t, "postgres", "begin; delete from orders where id = 2500; prepare transaction 'p'")
	from := caughtUp(t, n, s)
	early("commit")
	aborted("rollback")
	s.MustSQL(t, "postgres", "commit prepared 'p'", diffWork, "vacuum keyless")
	s.MustSQL(t, "japan", "set client_encoding = UTF8", "insert into words values (1, '日本ｱ丂'), (2, ''), (3, null), (4, '=A1')")
	to := caughtUp(t, n, s)
	late("commit")
	d := newDiffScene(t, n, from, to)

	if r := d.check(t, "orders", "+1 ~4 -4"); wholeTableNote(r) {
		t.Errorf("orders: %q", r.Notes)
	}
	d.check(t, "parts", "+1 ~2 -101")
	d.check(t, "parent", "+3 ~2 -2")
	d.check(t, "tenants", "+1 ~3 -2")
	wantText(t, fmt.Sprint(d.run(t, "filled", "+0 ~1 -0").Notes), "enum type", "a column was added")
	d.check(t, "keyless", "+3 ~0 -4")
	d.check(t, "emptied", "+1 ~1 -498")
	d.check(t, "swapped", "+0 ~1 -1")
	d.check(t, "dropped", "+0 ~0 -500")
	if r := d.check(t, "rewritten", "+0 ~1 -0"); !wholeTableNote(r) {
		t.Errorf("rewritten: %q", r.Notes)
	}
	r := d.run(t, "altered", "+0 ~2 -0")
	if got, want := fmt.Sprint(r.Rows, r.Events), `[{update {"gone":"1","id":"1","w":"1"} {"added":"5","id":"1","w":"0"}} `+
		`{update {"gone":"2","id":"2","w":"2"} {"added":"6","id":"2","w":"2"}}] [{alter}]`; got != want {
		t.Errorf("altered: %s\nwant %s", got, want)
	}
	if got, want := n.Must(t, d.args("words", "-o", "csv", "--protect-formulas")...), `database,table,kind,old.id,old.語,new.id,new.語
japan,public.words,insert,,,1,日本ｱ丂
japan,public.words,insert,,,2,""
japan,public.words,insert,,,3,
japan,public.words,insert,,,4,'=A1
`; got != want {
		t.Errorf("CSV:\n%s\nwant\n%s", got, want)
	}
	refused(t, n, 1, []string{"unlogged"}, d.args("cached")...)
	refused(t, n, 3, []string{"nowhere"}, d.args("nowhere")...)
	refused(t, n, 2, []string{"--from is required"}, "diff", "orders")
	refused(t, n, 2, []string{"is later than"}, "diff", "orders", "--from", to.String(), "--to", from.String())
	refused(t, n, 4, []string{"use --from"}, "diff", "orders", "--from", "2001-01-01 00:00+00")
	refused(t, n, 2, []string{"use table or json"}, "info", "-o", "csv")
}

// The span begins at the start of the history, in the middle of a transaction, and crosses a failover that lost a commit.
func TestDiffAcrossFailover_Slow(t *testing.T) {
	t.Parallel()
	p, n := newPair(t, pgtest.DefaultMajor, nil), newNode(t)
	p.primary.MustSQL(t, "postgres", "create table log (i int)",
		"create table orders (id int primary key, v int); insert into orders select i, 0 from generate_series(1, 2000) i")
	early := diffBegin(t, p.primary, "delete from orders where id = 1000")
	n.Must(t, "attach", p.conninfo(), "--wait", "--quiet")
	first := windowOf(t, n).Oldest
	early("commit")
	second := caughtUp(t, n, p.primary)
	p.primary.MustSQL(t, "postgres", "update orders set v = 1 where id = 1")
	p.cut()
	p.primary.MustSQL(t, "postgres", "update orders set v = 2 where id = 2")
	p.primary.MustSQL(t, "postgres", "do $$ begin for i in 1..200 loop insert into log values (i); commit; end loop; end $$")
	lost := p.primary.MustSQL(t, "postgres", "select xmin from log where i = 200")[0][0]
	waitReadable(t, n, flushed(t, p.primary))
	noError(t, p.primary.Stop(t.Context(), pgtest.Fast))
	p.promote()
	onBranch(t, n, 2, 2)
	p.primary.MustSQL(t, "postgres", "delete from orders where id = 500")
	// The xid of this subtransaction is also that of a lost transaction.
	sub := p.primary.MustSQL(t, "postgres", "begin; savepoint s; insert into log values (-1), (-1); commit", "select xmin from log where i = -1")[0][0]
	d := newDiffScene(t, n, first, caughtUp(t, n, p.primary))
	if r := d.check(t, "orders", "+0 ~1 -2"); !wholeTableNote(r) || r.Branch != 2 {
		t.Errorf("lineage %d, notes %q", r.Branch, r.Notes)
	}
	// The notes of the lost transaction name its lineage, and say that its undo applies only there.
	// That of the subtransaction names the lost transaction with its xid.
	for xid, want := range map[string]string{sub: "lineage 2: +2 ~0 -0, 1 notes", lost: "lineage 1: +1 ~0 -0, 2 notes"} {
		var r diffResult
		noError(t, n.JSON(t.Context(), &r, append([]string{"changes", "--xid", xid}, d.flags[4:]...)...))
		if got := fmt.Sprintf("lineage %d: %s, %d notes", r.Branch, r.summary(), len(r.Notes)); got != want {
			t.Errorf("transaction %s: got %s, want %s\n%q", xid, got, want, r.Notes)
		}
	}
	d.flags[1] = second.String()
	if r := d.run(t, "orders", "+0 ~1 -1"); wholeTableNote(r) {
		t.Errorf("notes %q", r.Notes)
	}
}
