package undo_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
)

// In these tests, a script is written or a history ends, an undo commits, and then the older plan runs.

const (
	outdated    = "another undo has run since"
	repeated    = "has already inserted rows"
	originCount = "(select count(*) from pg_replication_origin) origins"
)

func TestOutdatedScripts_Slow(t *testing.T) {
	r := recording.New(t)
	for name, test := range map[string]func(stage){
		"returned": stage.testScriptForReturnedRows,
		"both":     stage.testScriptAfterUndoOfBoth,
		"stale":    stage.testScriptAfterStaleUndo,
		"role":     stage.testRoleWithoutOrigins,
		"busy":     stage.testScriptsOnBusyTable,
		"origins":  stage.testOriginsAreBounded,
		"omitted":  stage.testScriptAfterUndoOfDroppedValues,
		"reload":   stage.testScriptAfterUndoOfReload,
		"reverse":  stage.testRelyingScriptAfterOrdinaryUndo,
		"column":   stage.testScriptForDroppedColumn,
		"unfilled": stage.testScriptForUnfilledRows,
		"gone":     stage.testScriptForGoneRows,
		"again":    stage.testScriptAfterRowsAreDeletedAgain,
		"part":     stage.testScriptAfterUndoOfPart,
		"continue": stage.testStaleUndoContinues,
		"where":    stage.testStaleUndoOfAnotherCustomer,
		"together": stage.testConcurrentOrigins,
	} {
		t.Run(name, func(t *testing.T) {
			r.Primary.MustSQL(t, recording.Database, "select pg_replication_origin_drop(roname) from pg_replication_origin")
			r.Commit("drop schema public cascade; create schema public;" + tablesLikeT())
			test(stage{t, r})
		})
	}
}

func TestOriginsSurvivePromotion_Slow(t *testing.T) {
	for _, major := range []int{14, 19} {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			s := stage{t, recording.NewOf(t, major, "", tablesLikeT())}
			older := s.Commit("insert into t values (4, 4)")
			script := s.scriptText(s.plan(undoOptions{}, s.Commit("delete from t where id = 4")))
			standby, err := s.Primary.Standby(t.Context(), "standby", pgtest.Config{})
			s.must(err)
			defer standby.Close()

			relying := s.script(s.plan(undoOptions{}, older))
			s.must(relying())
			s.must(relying()) // leaves no second origin
			s.wantRows(originCount, "(1)")
			s.must(standby.WaitTrue(t.Context(), "select exists (select from pg_replication_origin)"))
			standby.MustSQL(t, recording.Database, "select pg_promote()")
			_, err = standby.Psql(t.Context(), recording.Database, script, nil)
			s.wantError(err, outdated)
		})
	}
}

func TestScriptsOnAnEarlierFork_Slow(t *testing.T) {
	s := stage{t, recording.New(t, tablesLikeT())}
	deleted := s.Commit("delete from t where id = 1")
	inserted := s.Commit("insert into t values (4, 4), (5, 5)")
	fork, err := s.Primary.Standby(t.Context(), "standby", pgtest.Config{})
	s.must(err)
	defer fork.Close()
	fork.MustSQL(t, recording.Database, "select pg_promote()")
	run := func(script string) error {
		_, err := fork.Psql(t.Context(), recording.Database, script, nil)
		return err
	}

	// The primary uses the transaction IDs that the fork's undo will have.
	s.Primary.MustSQL(t, recording.Database, "do $$ begin for i in 1..100 loop perform txid_current(); commit; end loop; end $$", "select pg_switch_wal()")
	s.Commit("delete from t where id = 4")
	const forked = "forked before the script"
	s.wantError(run(s.scriptText(s.plan(undoOptions{}, inserted))), forked)

	script := s.scriptText(s.plan(undoOptions{}, deleted))
	s.must(run(script))
	fork.MustSQL(t, recording.Database, "delete from t where id = 1")
	s.wantError(run(script), forked)
}

// withDump returns the options for an undo that restores objects.
func (s stage) withDump() undoOptions {
	return undoOptions{Bin: s.Primary.MustSQL(s, recording.Database, "select setting from pg_config where name = 'BINDIR'")[0][0]}
}

func (s stage) testScriptForReturnedRows() {
	const fill = "insert into g (id) overriding system value values (1); insert into p values (1); insert into k values (1), (1);"
	s.Commit(`create table g (id int generated always as identity primary key, twice int generated always as (2 * id) stored);
		create table p (id int primary key) partition by list (id); create table p1 partition of p default;
		create table k (id int);` + fill)
	older := s.Commit("delete from t where id = 1; delete from g; delete from p; drop table k")
	s.Commit("create table k (id int)")
	newer := s.Commit(fill + "insert into t values (1, 10), (4, 4)")
	script := s.script(s.plan(undoOptions{Merge: true, TrustKeys: true}, newer))
	first, _ := applyUndo(s.T, s.Recording, s.withDump(), older.XID)
	s.wantError(script(), outdated)

	if again, text := applyUndo(s.T, s.Recording, s.withDump(), older.XID); first.Writes() || again.UndoXID != 0 || again.AlreadyUndone != 5 {
		s.Errorf("an undo has written or missed rows:\n%s", text)
	}
	if both, text := applyUndo(s.T, s.Recording, s.withDump(), older.XID, first.UndoXID); both.Blocked() || both.Writes() {
		s.Errorf("the origin of a selected undo counts as a change:\n%s", text)
	}
	s.must(s.script(s.plan(undoOptions{}, newer))())
	s.wantRows("t", "(1,10) (2,20) (3,)")
	s.wantRows("(select * from g, p, k) joined", "(1,2,1,1) (1,2,1,1)")
}

// The undo of both accidents does not write the rows of t in which they cancel each other.
func (s stage) testScriptAfterUndoOfBoth() {
	s.Commit("create table other (id int primary key)")
	for _, c := range []struct{ older, newer string }{
		{"truncate t", "insert into t values (1, 10)"},
		{"delete from t where id = 1", "insert into t values (1, 10), (4, 4)"},
		{"delete from t where id = 1", "insert into t values (1, 10)"},
		{"insert into t values (5, 5)", "delete from t where id = 5"},
		{"update t set v = v + 1", "update t set v = v - 1"},
		{"update t set id = 6 where id = 1", "delete from t where id = 6"},
	} {
		older := s.Commit(c.older + "; insert into other values (1)")
		newer := s.Commit(c.newer)
		script := s.script(s.plan(undoOptions{SkipConflicts: true}, newer))
		applyUndo(s.T, s.Recording, undoOptions{}, older.XID, newer.XID)
		s.wantError(script(), outdated)
		s.wantRows("t", "(1,10) (2,20) (3,)")
	}
}

func (s stage) testScriptAfterUndoOfReload() {
	drop := s.Commit("drop table t; create table t (id int primary key, v int)")
	load := s.Commit("insert into t values (1, 10)")
	script := s.script(s.plan(undoOptions{}, load))
	options := s.withDump()
	options.EmptyNewTables = true
	applyUndo(s.T, s.Recording, options, drop.XID, load.XID)
	s.wantError(script(), outdated)
}

// Neither the application's work nor an undo in another table stops a script.
func (s stage) testScriptsOnBusyTable() {
	s.Commit("delete from t where id = 3")
	script := s.script(s.plan(undoOptions{}, s.Commit("insert into t values (5, 5)")))
	s.Commit("insert into t values (6, 6)")
	s.Commit("create table other (id int primary key, v int); insert into other values (1, 1)")
	const raise = "update other set v = v + 1"
	applyUndo(s.T, s.Recording, undoOptions{}, s.Commit(raise).XID, s.Commit(raise).XID)
	s.must(script())

	script = s.script(s.plan(s.withDump(), s.Commit("alter table t drop v")))
	s.Commit("insert into t values (7)")
	s.must(script())
	s.wantRows("t", "(1,10) (2,20) (6,6) (7,)")
	s.wantRows(originCount, "(3)")
}

// followHint runs the statement that an error suggests, given its first word.
func (s stage) followHint(err error, verb string) {
	s.Helper()
	statement := regexp.MustCompile(verb + " .*;").FindString(fmt.Sprint(err))
	if statement == "" {
		s.Fatalf("got %v, want a hint with %s", err, verb)
	}
	s.Commit(statement)
}

func (s stage) testScriptAfterStaleUndo() {
	options := undoOptions{Stale: "the history ends"}
	unrelated := s.plan(options, s.Commit("update t set v = 0 where id = 2"))
	older := s.Commit("delete from t where id = 1")
	script := s.script(s.plan(undoOptions{}, s.Commit("insert into t values (1, 10)")))
	stale := s.plan(options, older)
	s.must(s.apply(stale, s.connect("")))
	s.wantError(script(), outdated)

	first := s.Primary.MustSQL(s, recording.Database, sortedRows("pg_replication_origin"))[0][0]
	s.must(s.apply(stale, s.connect("")))
	s.wantRows("pg_replication_origin", first)

	s.followHint(s.apply(unrelated, s.connect("")), "SELECT")
	s.must(s.apply(unrelated, s.connect("")))
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

func (s stage) testRoleWithoutOrigins() {
	const asClerk = `set session authorization "a clerk";`
	s.Commit(`create role "a clerk"; grant usage on schema public to "a clerk"; grant all on t to "a clerk"`)

	// From its second run on, an ordinary script finds its rows back.
	script := s.scriptText(s.plan(undoOptions{}, s.Commit("delete from t")))
	for range 3 {
		_, err := s.Primary.Psql(s.Context(), recording.Database, asClerk+"\n"+script, nil)
		s.must(err)
	}

	// This undo relies on a row that is back, and has changes that cancel each other.
	queued := s.Commit("insert into t values (4, 4)")
	job := s.Commit("delete from t")
	s.Commit("insert into t values (1, 10)")
	s.wantText(s.notesOf(s.plan(undoOptions{}, queued, job), s.connect(asClerk)), "cannot notice it")
	s.wantRows(originCount, "(0)")
	s.wantRows("t", "(1,10) (2,20) (3,)")

	older := s.Commit("delete from t")
	s.Commit("insert into t values (1, 10)")
	script = asClerk + "\n" + s.scriptText(s.plan(undoOptions{}, older))
	_, err := s.Primary.Psql(s.Context(), recording.Database, script, nil)
	s.followHint(err, "GRANT")
	_, err = s.Primary.Psql(s.Context(), recording.Database, script, nil)
	s.must(err)
	s.wantRows(originCount, "(1)")
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

// notesOf applies a plan that has no conflicts, and returns the notes of its report.
func (s stage) notesOf(plan *planned, conn *pgconn.PgConn) string {
	s.Helper()
	program, err := plan.Prepare(s.Context(), conn)
	s.must(err)
	report, err := program.Apply(s.Context(), conn)
	s.must(err)
	defer report.Close()
	if report.ConflictCount > 0 {
		s.Fatalf("got %d conflicts", report.ConflictCount)
	}
	return strings.Join(report.Notes, "\n")
}

// fillOrigins adds as many origins as a database keeps, of old undos in no table.
const fillOrigins = `select pg_replication_origin_create(format('everpage_undo_%s_%s_0123456789abcdef_3_{}_{}', oid, serial))
	from pg_database, generate_series(101, 116) serial where datname = current_database()`

func (s stage) testOriginsAreBounded() {
	s.Commit("select pg_replication_origin_create(concat('everpage_undo_', oid, '_1_foreign')) from pg_database where datname = current_database()")
	s.Commit("create table other (id int primary key)")
	accident := s.Commit("delete from t")
	early := s.script(s.plan(undoOptions{}, accident))
	applyUndo(s.T, s.Recording, undoOptions{}, s.Commit("insert into other values (1)").XID)
	late := s.script(s.plan(undoOptions{}, accident))

	// The next undo displaces only the origin of the first.
	s.Commit(fillOrigins + " and serial > 101")
	second, _ := applyUndo(s.T, s.Recording, undoOptions{}, s.Commit("insert into other values (2)").XID)
	if s.plan(undoOptions{}, recording.Commit{XID: second.UndoXID}).RanDDL {
		s.Error("an origin counts as DDL")
	}
	s.wantError(early(), outdated)
	s.must(late())
	s.wantRows(originCount, "(18)") // with the summary and the foreign one
}

// The first script has replaced origins, and commits only when the second waits for it.
func (s stage) testConcurrentOrigins() {
	s.Commit("create table other (id int primary key);" + fillOrigins)
	first := s.scriptText(s.plan(undoOptions{}, s.Commit("insert into other values (1)")))
	first = strings.Replace(first, "\nCOMMIT;", "\nSET lock_timeout = 0; SELECT pg_advisory_xact_lock(1); COMMIT;", 1)
	second := s.script(s.plan(undoOptions{}, s.Commit("delete from t")))
	gate := s.connect("select pg_advisory_lock(1)")
	firstDone := s.untilWaiting(func() error {
		_, err := s.Primary.Psql(s.Context(), recording.Database, first, nil)
		return err
	})
	secondDone := s.untilWaiting(second)
	s.must(s.Primary.WaitTrue(s.Context(), "select count(*) = 2 from pg_locks where not granted"))
	s.exec(gate, "select pg_advisory_unlock(1)")
	s.must(<-firstDone)
	s.must(<-secondDone)
	s.wantRows(originCount, "(17)")
}

func (s stage) testScriptAfterRowsAreDeletedAgain() {
	script := s.script(s.plan(undoOptions{}, s.Commit("delete from t where id < 3")))
	s.must(script())
	s.must(script())
	s.wantRows(originCount, "(1)")
	s.Commit("delete from t where id < 3")
	s.wantError(script(), repeated)
	s.wantRows("t", "(3,)")
}

func (s stage) testScriptAfterUndoOfPart() {
	deletion := s.Commit("delete from t where id < 3")
	script := s.script(s.plan(undoOptions{}, deletion, s.Commit("update t set v = 0")))
	applyUndo(s.T, s.Recording, undoOptions{}, deletion.XID)
	s.Commit("delete from t where id < 3")
	s.wantError(script(), outdated)
	s.wantRows("t", "(3,0)")
}

func (s stage) testStaleUndoContinues() {
	s.Commit("alter table t add w int; create table other (id int primary key); insert into other values (1)")
	accident := s.Commit("delete from other; delete from t where id = 3; update t set v = 0")
	s.Commit("update t set w = 1 where id = 1")
	const stale = "the history ends"
	skip := s.plan(undoOptions{Stale: stale, Tables: []pgcatalog.RelName{{Relation: "t"}}, SkipConflicts: true}, accident)
	other := s.plan(undoOptions{Stale: stale, Tables: []pgcatalog.RelName{{Relation: "other"}}}, accident)
	// The row that the first part updates is a conflict, since the history lacks that undo.
	merge := s.plan(undoOptions{Stale: stale, Merge: true, SkipConflicts: true}, accident)
	for _, part := range []*planned{skip, other, merge} {
		s.must(s.apply(part, s.connect("")))
	}
	s.wantRows("t", "(1,10,1) (2,20,) (3,,)")
	s.wantRows("other", "(1)")

	s.Commit("delete from other")
	s.wantError(s.apply(other, s.connect("")), repeated)
}

// The rows of t are customers, who have all ordered the same product.
func (s stage) testStaleUndoOfAnotherCustomer() {
	s.Commit(`create table product (id int primary key); insert into product values (1);
		create table orders (id int primary key references t, product int references product); insert into orders select id, 1 from t;
		create table log as select id from t`)
	accident := s.Commit("delete from orders; delete from product; delete from t; delete from log")
	only := func(table, where string) *planned {
		tables := []pgcatalog.RelName{{Relation: table}}
		return s.plan(undoOptions{Stale: "the history ends", Tables: tables, Where: where, Related: true}, accident)
	}
	first, second, third := only("t", "id = 1"), only("t", "id = 2"), only("t", "id = 3")
	overlapping := only("t", "id < 3")
	all := only("t", "")
	firstLog, secondLog := only("log", "id = 1"), only("log", "id = 2")

	const unchecked = "an undo with another --where"
	s.must(s.apply(first, s.connect("")))
	s.wantError(s.apply(overlapping, s.connect("")), "may have run already")
	s.wantText(s.notesOf(second, s.connect("")), unchecked)
	script := s.scriptText(third)
	s.wantText(script, unchecked)
	_, err := s.Primary.Psql(s.Context(), recording.Database, script, nil)
	s.must(err)
	s.wantRows("t join orders using (id)", "(1,10,1) (2,20,1) (3,,1)")

	s.Commit("delete from orders; delete from product; delete from t")
	s.wantError(s.apply(first, s.connect("")), repeated)
	s.wantError(s.apply(all, s.connect("")), repeated)

	s.must(s.apply(firstLog, s.connect("")))
	s.Commit("delete from log")
	s.wantError(s.apply(secondLog, s.connect("")), repeated)
}

func (s stage) testScriptForDroppedColumn() {
	older := s.Commit("delete from t")
	script := s.script(s.plan(s.withDump(), s.Commit("alter table t drop v")))
	applyUndo(s.T, s.Recording, undoOptions{}, older.XID)
	s.wantError(script(), outdated)
}

// The older undo writes no row.
func (s stage) testScriptAfterUndoOfDroppedValues() {
	older := s.Commit("update t set v = 0 where id = 1")
	newer := s.Commit("alter table t drop v")
	script := s.script(s.plan(s.withDump(), newer))
	first, _ := applyUndo(s.T, s.Recording, undoOptions{}, older.XID)
	s.wantError(script(), outdated)

	_, text := tryUndo(s.T, s.Recording, s.withDump(), newer.XID)
	s.wantText(text, fmt.Sprintf("--xid %d,%d,%d", older.XID, newer.XID, first.UndoXID))
	applyUndo(s.T, s.Recording, s.withDump(), older.XID, newer.XID, first.UndoXID)
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

func (s stage) testScriptForUnfilledRows() {
	older := s.Commit("alter table t drop v")
	script := s.script(s.plan(undoOptions{}, s.Commit("delete from t where id = 1")))
	applyUndo(s.T, s.Recording, s.withDump(), older.XID)
	s.wantError(script(), outdated)
	s.wantRows("t", "(2,20) (3,)")
}

func (s stage) testScriptForGoneRows() {
	older := s.Commit("insert into t values (4, 4)")
	newer := s.Commit("delete from t where id > 2")
	script := s.script(s.plan(undoOptions{}, newer))
	applyUndo(s.T, s.Recording, undoOptions{}, older.XID)
	s.wantError(script(), outdated)
	_, text := tryUndo(s.T, s.Recording, undoOptions{}, newer.XID)
	s.wantText(text, fmt.Sprintf("--xid %d,%d", older.XID, newer.XID))
	applyUndo(s.T, s.Recording, undoOptions{}, older.XID, newer.XID)
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

// Here it is the script that relies on a deletion.
func (s stage) testRelyingScriptAfterOrdinaryUndo() {
	older := s.Commit("insert into t values (4, 4)")
	newer := s.Commit("delete from t where id = 4")
	script := s.script(s.plan(undoOptions{}, older))
	applyUndo(s.T, s.Recording, undoOptions{}, newer.XID)
	s.wantError(script(), outdated)
	applyUndo(s.T, s.Recording, undoOptions{}, older.XID)
	s.wantRows("t", "(1,10) (2,20) (3,)")
}
