package rowchange

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/life/rowlife"
	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

var seeds = flag.Uint64("seeds", 2, "the number of random histories")

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// netLines prints the net changes of each row, oldest first, with the columns that others wrote in between.
func netLines(t *testing.T, s *Source, set *Set, width int) (lines []string) {
	report := must(s.NetChanges(t.Context(), set, Filter{IncludeDroppedValues: true}, func(c Change) error {
		line := c.Table.Top().Name
		steps := c.Steps
		if steps == nil {
			steps = []Step{{Event: rowlife.Event{Selected: true, Old: c.Old, New: c.New}}}
		}
		for _, s := range steps {
			if s.Selected {
				line += fmt.Sprintf(" %s>%s", s.Old[:min(width, len(s.Old))], s.New[:min(width, len(s.New))])
				continue
			}
			for _, i := range slices.Sorted(slices.Values(s.Changed)) {
				line += fmt.Sprint(" ", i)
			}
		}
		if !set.Contains(c.XID) || (c.Kind != Delete && !c.Unwritten && set.Of(c.NewXmin) != set.Of(c.XID)) {
			t.Errorf("%s: XID is %d and NewXmin %d", line, c.XID, c.NewXmin)
		}
		lines = append(lines, line)
		return nil
	}))
	for _, u := range report.Unreadable {
		lines = append(lines, u.Table+" is unreadable")
	}
	return lines
}

func sameLines(t *testing.T, got, want []string) {
	t.Helper()
	for _, line := range got {
		if i := slices.Index(want, line); i < 0 {
			t.Errorf("unexpected: %.300s", line)
		} else {
			want = slices.Delete(want, i, i+1)
		}
	}
	for _, line := range want {
		t.Errorf("missing: %.300s", line)
	}
}

// forgetNotes completes a set as in history that an older release ingested.
func forgetNotes(t *testing.T, source *Source, set *Set) {
	for _, m := range set.Transactions {
		m.KnownWithoutDDL, m.Subtransactions = false, nil
	}
	must(0, source.completeUnnoted(t.Context(), set.Branch, set.Transactions))
}

// The oracle reads all rows after each random transaction. Column u identifies a row, but is no key.
func TestNetChangesOfRandomTransactions(t *testing.T) {
	const columns = "(u serial, id serial, v int default 0, part int default 0, big text default '-')"
	tables := []string{"keyed", "keyless", "parted"}
	r := recording.New(t, "create table keyed "+columns, "alter table keyed add primary key (id)", "create table keyless "+columns,
		"create table parted "+columns+" partition by list (part)", "create table p0 partition of parted (primary key (id)) for values in (0)",
		"create table p1 partition of parted (primary key (id)) default")
	source := &Source{Pages: r.Pages, Clone: r.Clone}
	conns := map[string]*pgconn.PgConn{}
	for _, table := range tables {
		conns[table] = must(pgconn.Connect(t.Context(), r.Primary.URI(recording.Database)))
		defer conns[table].Close(t.Context())
	}
	statements := []string{
		"update T set v = v + 1 where W", "update T set id = id + 10000 where W", "delete from T where W",
		"update T set v = v + 1 where W; update T set v = v + 1, big = repeat('x', 900) where W",
		"insert into T (v) select generate_series(1, 9); update T set v = v + 1 where W; delete from T where W and v > 5",
		"select from T for key share; savepoint a; update T set v = v + 1 where W; release a; savepoint b; delete from T; rollback to b",
		"update T set big = (select string_agg(md5(random()::text), '') from generate_series(1, 90)) where W",
		"update T set part = 1 - part, v = v + 1 where W",
		// Only for selected transactions:
		"create temp table d on commit drop as select * from T where W; delete from T where W; insert into T table d; drop table d; update T set v = v + 1 where W",
	}
	maintenance := []string{"checkpoint", "vacuum T", "vacuum freeze T", "vacuum full T", "reindex table T", "alter table T add cN int default 7",
		"select pg_logical_emit_message(false, 'distance', repeat('x', 1100000))"}
	for seed := range *seeds {
		type row struct {
			line              string
			old, new, current []string
			selected          bool
			between           map[int]bool
		}
		random, rows := rand.New(rand.NewPCG(seed, 0)), map[string]*row{}
		observe := func(table string, selected bool) {
			now := map[string][]string{}
			for _, values := range r.Primary.MustSQL(t, recording.Database, "select u, id, v, part, big from "+table) {
				now[table+values[0]] = values
				if rows[table+values[0]] == nil {
					rows[table+values[0]] = &row{line: table, between: map[int]bool{}}
				}
			}
			for u, w := range rows {
				if !strings.HasPrefix(u, table) || slices.Equal(w.current, now[u]) {
					continue
				}
				if selected && w.selected && len(w.between) > 0 {
					w.line += fmt.Sprintf(" %s>%s %s", w.old, w.new, strings.Trim(fmt.Sprint(slices.Sorted(maps.Keys(w.between))), "[]"))
				}
				if selected && (!w.selected || len(w.between) > 0) {
					w.old = w.current
				}
				for i := range min(len(w.current), len(now[u])) {
					if w.current[i] != now[u][i] {
						w.between[i] = true
					}
				}
				w.current = now[u]
				if selected {
					w.selected, w.new, w.between = true, now[u], map[int]bool{}
				}
			}
		}
		for _, table := range tables {
			r.Commit("truncate " + table + "; insert into " + table + " (v) select generate_series(1, 40)")
			observe(table, false)
		}
		var xids []pg.TransactionID
		open := map[string]bool{} // transactions on different tables overlap
		finish := func(table string) {
			if selected, ok := open[table]; ok {
				must(conns[table].Exec(t.Context(), "commit").ReadAll())
				observe(table, selected)
				delete(open, table)
			}
		}
		for step := range 70 {
			table, selected := tables[random.IntN(3)], random.IntN(2) == 0
			fill := strings.NewReplacer("T", table, "W", fmt.Sprint("u % ", 3+random.IntN(4), " = ", random.IntN(3)), "N", fmt.Sprint(seed, "_", step)).Replace
			sql := statements[random.IntN(len(statements)-1)]
			if selected && table != "keyless" {
				sql = statements[random.IntN(len(statements))]
			}
			if random.IntN(30) == 0 {
				sql = "delete from T where W; truncate T; insert into T (v) select generate_series(1, 20)"
			}
			finish(table)
			result := must(conns[table].Exec(t.Context(), "begin; select txid_current(), pg_logical_emit_message(true, '', ''); "+fill(sql)).ReadAll())
			open[table] = selected
			if selected {
				xids = append(xids, pg.TransactionID(must(strconv.Atoi(string(result[1].Rows[0][0])))))
			}
			if random.IntN(3) == 0 {
				finish(table)
				r.Primary.MustSQL(t, recording.Database, fill(maintenance[random.IntN(len(maintenance))]))
			}
		}
		for _, table := range tables {
			finish(table)
		}
		r.Commit("select pg_logical_emit_message(true, '', '')")
		var want []string
		for _, w := range rows {
			if w.old != nil || w.new != nil {
				want = append(want, fmt.Sprintf("%s %s>%s", w.line, w.old, w.new))
			}
		}
		set := must(source.Select(t.Context(), Selection{XIDs: xids}))
		if seed%2 == 1 {
			forgetNotes(t, source, set)
		}
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { sameLines(t, netLines(t, source, set, 5), want) })
	}
}

func TestSetsWithDDL_Slow(t *testing.T) {
	setup := []string{"create type mood as enum ('sad', 'ok')", "create table labels as select 'sad'::mood", "create view v as select 1"}
	for _, table := range strings.Fields("again columns retyped foreign_ddl replaced reloaded") {
		setup = append(setup, fmt.Sprintf("create table %[1]s (id int primary key, a text); insert into %[1]s values (1, 'a'), (2, null)", table))
	}
	r := recording.New(t, setup...)
	source, xids := &Source{Pages: r.Pages, Clone: r.Clone}, []pg.TransactionID{}
	var commits []recording.Commit
	for _, sql := range []string{ // ! marks the selected ones
		0: "!update labels set mood = 'ok'", "alter type mood rename value 'sad' to 'blue'",
		2: "insert into again values (3, 'c')", "!drop table again", "!create table again (id int)", "!insert into again values (1)",
		6: "!alter table columns drop a", "!alter table columns add a text default 'd'", "update columns set a = 'e' where id = 1", "!delete from columns where id = 1",
		10: "!update retyped set a = 'long' where id = 1", "!alter table retyped alter a type char(2) using left(a, 2)",
		12: "!delete from foreign_ddl where id = 1", "alter table foreign_ddl drop a, add b int default 5", "!update foreign_ddl set b = 6",
		15: "!update replaced set a = 'x'", "alter table replaced drop a, add a int", "!update replaced set a = 1",
		18: "create type brief as enum ('b'); create table passing as select 'b'::brief", "!drop table passing; drop type brief",
		20: "!truncate reloaded", "!insert into reloaded values (1, 'a'), (2, 'b')", "drop view v", "cluster reloaded using reloaded_pkey",
	} {
		if commits = append(commits, r.Commit(strings.TrimPrefix(sql, "!"))); sql[0] == '!' {
			xids = append(xids, commits[len(commits)-1].XID)
		}
	}
	sameLines(t, netLines(t, source, must(source.Select(t.Context(), Selection{XIDs: xids})), 9), []string{
		"labels [blue]>[ok]", "again [1 a]>[]", "again [2 ]>[]", "again [3 c]>[]", "again []>[1]",
		"columns [1 a ]>[1  d] 1 2 [1 a e]>[]", "columns [2  ]>[2  d]", "retyped [1 a]>[1 lo]", "foreign_ddl [1 5]>[]", "foreign_ddl [2 5]>[2 6]",
		"public.replaced is unreadable", "passing [b]>[]", "reloaded [2 ]>[2 b]",
	})
	sameLines(t, netLines(t, source, must(source.Select(t.Context(), Selection{XIDs: []pg.TransactionID{commits[6].XID}})), 9), []string{"columns [1 a]>[1 ]"})

	// A set may span databases. From 18 on, a column with attnotnull may hold NULL, and then makes no key.
	constraint := "check (id is not null)"
	if must(source.moment(t.Context(), r.Start.Branch, 0)).Major >= 18 {
		constraint = "not null id"
	}
	other := r.Primary.MustSQL(t, "template1", "create table nullable (id int unique)", "alter table nullable add "+constraint+" not valid",
		"insert into nullable values (1) returning xmin")
	xids = []pg.TransactionID{pg.TransactionID(must(strconv.Atoi(other[0][0]))), r.Commit("delete from labels").XID}
	for _, xids := range [][]pg.TransactionID{xids, xids[:1]} {
		report := must(source.NetChanges(t.Context(), must(source.Select(t.Context(), Selection{XIDs: xids})), Filter{}, func(Change) error { return nil }))
		if len(report.Tables) != len(xids) || report.Tables[0].Table.Database != "template1" || report.Tables[0].Table.Key != nil {
			t.Errorf("the report of %d is %+v", xids, report)
		}
	}

	// VACUUM advances oldestXid past all these transactions.
	r.Primary.MustSQL(t, recording.Database, "alter database template0 allow_connections true")
	for _, database := range []string{"template0", "template1", recording.Database} {
		r.Primary.MustSQL(t, database, "vacuum freeze")
	}
	r.Primary.MustSQL(t, recording.Database, "checkpoint")
	end := r.Commit("create table last ()")
	if oldest := must(source.moment(t.Context(), end.Branch, end.LSN)).Counters.OldestXID; oldest <= commits[21].XID {
		t.Fatalf("oldestXid is %d", oldest)
	}
	if h := must(source.Transactions(t.Context(), end.Branch, r.Start.LSN, end.LSN, pgcatalog.RelName{Relation: "again"})); len(h.Transactions) != 4 {
		t.Errorf("the transactions of the table are %+v", h)
	}
	checkSelections(t, r, commits, end, []selectionCase{
		{"again", "", "", "[2 3 4 5]"}, {"again", "insert", "", "[2 5]"}, {"again", "", "again.id % 3 = 0", "[2 3]"}, {"columns", "delete drop", "", "[6 9]"},
		{"reloaded", "", "", "[20 21]"}, {"retyped", "insert", "", "[]"}, {"passing", "", "", "[18 19]"},
		{"", "truncate", "", "[20]"}, {"", "drop", "", "[3 6 13 16 19 22]"},
	})
}

// selectionCase lists the selected transactions by their indexes.
type selectionCase struct{ table, kinds, matching, want string }

func checkSelections(t *testing.T, r *recording.Recording, commits []recording.Commit, end recording.Commit, cases []selectionCase) {
	source := &Source{Pages: r.Pages, Clone: r.Clone}
	for _, c := range cases {
		selection := Selection{Branch: end.Branch, From: r.Start.LSN, To: end.LSN, Kinds: strings.Fields(c.kinds), Matching: c.matching}
		if c.table != "" {
			selection.Touching = []pgcatalog.RelName{{Relation: c.table}}
		}
		var got []int
		for _, m := range must(source.Select(t.Context(), selection)).Transactions {
			got = append(got, slices.IndexFunc(commits, func(c recording.Commit) bool { return c.XID == m.XID }))
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("%+v: selected %d", c, got)
		}
	}
}

func twoRows(tables string) (setup []string) {
	for _, table := range strings.Fields(tables) {
		setup = append(setup, fmt.Sprintf("create table %[1]s (id int primary key, n int); insert into %[1]s values (1, 1), (2, 2)", table))
	}
	return setup
}

func TestSetWithConcurrentDDL_Slow(t *testing.T) {
	r := recording.New(t, twoRows("emptied rewritten widened unkeyed")...)
	source, migration := &Source{Pages: r.Pages, Clone: r.Clone}, must(pgconn.Connect(t.Context(), r.Primary.URI(recording.Database)))
	defer migration.Close(t.Context())
	// The migration writes the catalogs before the first member begins, and commits after it.
	must(migration.Exec(t.Context(), "begin; alter table rewritten alter n type bigint; alter table widened add m int default 7").ReadAll())
	xids := []pg.TransactionID{r.Commit("delete from emptied").XID}
	must(migration.Exec(t.Context(), "commit").ReadAll())
	xids = append(xids, r.Commit("delete from rewritten where id = 1; delete from widened where id = 1").XID)
	sameLines(t, netLines(t, source, must(source.Select(t.Context(), Selection{XIDs: xids})), 9),
		[]string{"emptied [1 1]>[]", "emptied [2 2]>[]", "rewritten [1 1]>[]", "widened [1 1 7]>[]"})

	// Dropping a key changes no row of the table in pg_class or pg_attribute. VACUUM truncates the other table's file.
	xids = []pg.TransactionID{r.Commit("delete from unkeyed where id = 1; delete from widened").XID}
	r.Primary.MustSQL(t, recording.Database, "alter table unkeyed drop constraint unkeyed_pkey", "vacuum widened")
	xids = append(xids, r.Commit("insert into unkeyed values (1, 3), (1, 4); comment on table widened is 'empty'").XID)
	sameLines(t, netLines(t, source, must(source.Select(t.Context(), Selection{XIDs: xids})), 9),
		[]string{"unkeyed [1 1]>[]", "unkeyed []>[1 3]", "unkeyed []>[1 4]", "widened [2 2 7]>[]"})

	xids = []pg.TransactionID{r.Commit("alter table rewritten add m int default 7").XID}
	r.Commit("update rewritten set m = null")
	xids = append(xids, r.Commit("delete from rewritten").XID)
	sameLines(t, netLines(t, source, must(source.Select(t.Context(), Selection{XIDs: xids})), 9), []string{"public.rewritten is unreadable"})
}

func TestSelectAroundDDL_Slow(t *testing.T) {
	r := recording.New(t, append(twoRows("migrated scaled repacked"), "alter table scaled add m int default 7",
		"create table top (id int) partition by list (id)", "create table middle (id int) partition by list (id)", "create table leaf partition of middle default")...)
	var commits []recording.Commit
	for _, sql := range []string{
		0: "update migrated set n = 5 where id = 1; alter table migrated alter n type bigint",
		1: "alter table migrated alter n type int; savepoint s; delete from migrated where id = 1",
		2: "insert into migrated values (1, 1)", "update migrated set n = 6 where id = 2; alter table migrated alter n type bigint", "cluster migrated using migrated_pkey",
		5: "cluster scaled using scaled_pkey", "alter table scaled alter n type int using n * 100",
		7: "insert into leaf values (1)", "alter table top attach partition middle default; insert into top values (3)", "delete from top",
		10: "alter table top detach partition middle", "insert into leaf values (2)",
		// As pg_repack does: copy the table, apply the changes that were made meanwhile, and swap the files.
		12: "create table copy as table repacked", "update repacked set n = 3", "update copy set n = 3",
		15: "update pg_class c set relfilenode = o.relfilenode from pg_class o where (c.relname, o.relname) in (('copy', 'repacked'), ('repacked', 'copy'))",
	} {
		commits = append(commits, r.Commit(sql))
	}
	checkSelections(t, r, commits, commits[len(commits)-1], []selectionCase{
		{"migrated", "", "id = 1", "[0 1 2]"}, {"migrated", "update", "", "[0 3]"}, {"scaled", "", "", "[6]"},
		{"top", "insert delete", "", "[8 9]"}, {"repacked", "", "", "[13]"},
	})
}

func TestMigrations_Slow(t *testing.T) {
	r := recording.New(t, append(twoRows("seeded twice written scratch renumbered"), "create type mood as enum ()")...)
	var commits []recording.Commit
	for _, sql := range []string{
		0:  "create temp table x (id serial primary key) on commit drop; drop type mood",
		1:  "create temp table x (id int primary key references x); create temp view y as table x; alter table seeded alter n type bigint",
		2:  "alter table seeded alter n type int; savepoint s; insert into seeded values (3, 3); alter table seeded add m int",
		3:  "cluster seeded using seeded_pkey; insert into seeded values (4, 4)",
		4:  "alter table twice alter n type bigint; delete from twice where id = 1; alter table twice alter n type int",
		5:  "alter table twice alter n type bigint; alter table twice alter n type int",
		6:  "alter table written add m int; alter table scratch add m text default 'd'; update scratch set m = 'e' where id = 1; update renumbered set n = 0",
		7:  "update written set m = 1; update scratch set n = 5; alter table renumbered alter id type int using id + 1",
		8:  "alter table written drop m; alter table scratch drop m; update renumbered set n = 9",
		9:  "truncate seeded; alter table seeded alter n type bigint, add foreign key (id) references twice; create statistics s on id, n from twice",
		10: "truncate seeded; alter table seeded drop m",
		11: "alter table twice alter id type bigint",
	} {
		commits = append(commits, r.Commit(sql))
	}
	checkSelections(t, r, commits, commits[5], []selectionCase{
		{"", "drop", "", "[0]"}, {"seeded", "insert", "", "[2 3]"}, {"seeded", "", "id in (1, 3)", "[2]"},
		{"twice", "delete", "", "[4]"}, {"twice", "insert update", "", "[]"},
	})
	checkSelections(t, r, commits, commits[11], []selectionCase{
		{"", "truncate", "", "[9 10]"}, {"seeded", "truncate", "id = 1", "[9]"}, {"", "drop", "", "[0 8 10]"}, {"seeded", "drop", "", "[10]"},
	})
	source := &Source{Pages: r.Pages, Clone: r.Clone}
	mixed := must(source.Find(t.Context(), r.Start.Branch, r.Commit("create temp table z (n int default 1 check (n > 0)); create domain d as int").XID))
	if events := must(source.Changes(t.Context(), mixed, Filter{}, nil)).Events; len(events) != 1 || events[0].OID != pgType {
		t.Errorf("beside a temporary table, the events are %v", events)
	}
	_, err := source.Select(t.Context(), Selection{Branch: r.Start.Branch, From: r.Start.LSN, To: commits[5].LSN,
		Touching: []pgcatalog.RelName{{Relation: "twice"}}, Matching: "id = 1"})
	if !strings.Contains(fmt.Sprint(err), "between two rewrites") {
		t.Errorf("a condition on rows between two rewrites: %v", err)
	}
	set := must(source.Select(t.Context(), Selection{XIDs: []pg.TransactionID{commits[6].XID, commits[8].XID}}))
	sameLines(t, netLines(t, source, set, 9), []string{
		"public.written is unreadable",
		"renumbered [1 1]>[1 0]", "renumbered [2 2]>[2 0]", "renumbered [2 0]>[2 9]", "renumbered [3 0]>[3 9]",
	})
}
