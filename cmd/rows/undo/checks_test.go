package undo_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/apply"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/undoguard"
	"everpage/deploy/test/recording"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// TestChecksThatProtectData trips each check once. The slow tests have their variants, and TestConflictCodes has the
// ordinary conflicts. Plans take most of the time, so related checks share one.
func TestChecksThatProtectData(t *testing.T) {
	r := recording.New(t)
	for _, c := range []struct {
		name string
		test func(stage)
	}{
		{"older undos", stage.testOlderUndoIsRespected},
		{"conversions", stage.testConvertedValuesAreRefused},
		{"written values", stage.testWritesAreVerified},
		{"constraints", stage.testConstraintsAreVerified},
		{"origins", stage.testOriginStopsSecondRun},
		{"inventory", stage.testRestoredObjectsAreVerified},
		{"later writes", stage.testScriptDoubtsLaterWrites},
		{"definitions", stage.testChangedDefinitionsAreRefused},
		{"destination", stage.testUnfitDestinationIsRefused},
		{"settings", stage.testDoubtfulSettingsAreRefused},
		{"other histories", stage.testOtherHistoriesAreRefused},
		{"forks", stage.testEarlierForkIsRefused},
		{"claims", stage.testRewrittenClaimIsRefused},
		{"migration records and event triggers", stage.testObstructedObjectsAreRefused},
		{"database copy", stage.testCopiedDatabaseIsVerified},
		{"database access", stage.testWiderDatabaseAccessIsRefused},
	} {
		t.Run(c.name, func(t *testing.T) {
			r.Primary.MustSQL(t, recording.Database, "select pg_replication_origin_drop(roname) from pg_replication_origin")
			r.Commit("drop schema public cascade; create schema public;" + threeRows)
			c.test(stage{t, r})
		})
	}
}

// The undo of an insertion finds its row deleted. No undo of that deletion may bring it back, whenever it was planned.
func (s stage) testOlderUndoIsRespected() {
	insertion := s.Commit("insert into t values (4, 40)")
	deletion := s.Commit("delete from t where id = 4")
	early := s.plan(undoOptions{}, deletion)
	script := s.script(early)
	applyUndo(s.T, s.Recording, undoOptions{}, insertion.XID)

	s.wantError(script(), outdated)
	s.wantError(s.apply(early, s.connect("")), "in the meantime")
	late := s.plan(undoOptions{}, deletion)
	s.wantError(s.apply(late, s.connect("")), "select --xid")
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

// A row in dollars must not return to a table in cents, whether the migration precedes the plan or follows it.
func (s stage) testConvertedValuesAreRefused() {
	accident := s.Commit(deleteFirst)
	early := s.plan(undoOptions{}, accident)
	s.Commit("alter table t alter v type int using v * 100")

	s.wantError(s.apply(early, s.connect("")), "has been altered and rewritten")
	late := s.plan(undoOptions{}, accident)
	s.wantError(s.apply(late, s.connect("")), doubted)
	s.wantRows("t", "(2,2000) (3,)")
}

// One trigger changes the row that returns, and another keeps the row that is to be deleted.
func (s stage) testWritesAreVerified() {
	plan := s.plan(undoOptions{}, s.Commit(deleteFirst+"insert into t values (4, 40)"))
	for event, body := range map[string]string{"insert": "new.v := 0; return new", "delete": "return null"} {
		s.Commit(`create or replace function meddle() returns trigger language plpgsql as 'begin ` + body + `; end';
			create or replace trigger meddle before ` + event + ` on t for each row execute function meddle();
			alter table t enable always trigger meddle`)
		s.wantError(s.apply(plan, s.connect("")), "did not store the rows exactly")
	}
	s.wantRows("t", "(2,20) (3,) (4,40)")
}

// A trigger violates each kind of constraint after the search for conflicts, while PostgreSQL's own checks are off.
func (s stage) testConstraintsAreVerified() {
	s.Commit(children + "; alter table c add unique (up) deferrable; create table other (up int references t)")
	plan := s.plan(undoOptions{}, s.Commit("delete from c where id = 1; insert into t values (4, 40)"))
	for constraint, violation := range map[string]string{
		"c_up_fkey":     "delete from t where id = 1",
		"c_up_key":      "update c set up = 1 where id = 2",
		"other_up_fkey": "insert into other values (4)",
	} {
		s.Commit(`create or replace function meddle() returns trigger language plpgsql as 'begin ` + violation + `; return null; end';
			create or replace trigger meddle after insert on c execute function meddle();
			alter table c enable always trigger meddle`)
		s.wantError(s.apply(plan, s.connect("")), "would violate constraint "+constraint)
	}
	s.wantRows("c", "(2,2) (3,3)")
}

// Only the origin of its first run tells a script that the row has been deleted again.
func (s stage) testOriginStopsSecondRun() {
	script := s.script(s.plan(undoOptions{}, s.Commit(deleteFirst)))
	s.must(script())
	s.Commit(deleteFirst)
	s.wantError(script(), repeated)
	s.wantRows("t", "(2,20) (3,)")
}

func (s stage) testRestoredObjectsAreVerified() {
	options := undoOptions{Bin: forgetfulPrograms(s.T, s.withDump().Bin)}
	plan := s.plan(options, s.Commit("drop table t"))
	wantLack(s.T, s.apply(plan, s.connect("")), "constraint t_pkey of table public.t")
	s.wantRows("pg_tables where tablename = 't'", "")
}

// A script cannot ask the history what has become of a row since its plan.
func (s stage) testScriptDoubtsLaterWrites() {
	s.Commit(children + "; create table keyless as select 1 n")
	script := s.script(s.plan(undoOptions{}, s.Commit("delete from c; delete from keyless")))

	s.Commit("insert into keyless values (2)")
	s.wantError(script(), "has no key and was written")
	s.Commit("delete from keyless; insert into c values (1, 1)")
	s.wantError(script(), "deleted rows have returned")
	s.Commit("delete from c; delete from t where id = 1; insert into t values (1, 99)")
	s.wantError(script(), "a referenced row has been written")
	s.wantRows("c", "")
}

// The texts of the deleted row would mean other values.
func (s stage) testChangedDefinitionsAreRefused() {
	s.Commit(`create type mood as enum ('sad'); create type pair as (a int, b int);
		alter table t add moods mood[] default '{sad}', add p pair default '(1,2)', add w int`)
	plan := s.plan(undoOptions{}, s.Commit(deleteFirst))
	script := s.script(plan)

	const exchange = "alter table t rename v to x; alter table t rename w to v; alter table t rename x to w"
	s.Commit(exchange)
	s.wantError(script(), "the definition of a table has changed")
	s.Commit(exchange + "; alter type mood rename value 'sad' to 'blue'; alter type mood add value 'sad'")
	s.wantError(s.apply(plan, s.connect("")), "has been renamed or dropped since")
	s.Commit("alter type pair drop attribute a, add attribute c int")
	s.wantError(s.apply(plan, s.connect("")), "whose attributes have changed since")
	s.wantRows("t where id = 1", "")
}

// The undo runs in another database, and as a role that cannot turn triggers off.
func (s stage) testUnfitDestinationIsRefused() {
	s.Commit(`create role clerk; grant usage on schema public to clerk; grant all on t to clerk;
		create function pass() returns trigger language plpgsql as 'begin return null; end';
		create trigger pass after insert on t execute function pass()`)
	plan := s.plan(undoOptions{}, s.Commit(deleteFirst))

	_, err := s.Primary.Psql(s.Context(), "template1", s.scriptText(plan), nil)
	s.wantError(err, "did not run in this database")
	s.wantError(s.apply(plan, s.connect("set role clerk")), "would fire trigger pass")
	s.wantRows("t", "(2,20) (3,)")
}

// A generated value depends on the time zone, and the application has its own.
func (s stage) testDoubtfulSettingsAreRefused() {
	s.Commit(`create role application login; alter role application set timezone = 'Asia/Tokyo';
		create function day(timestamptz) returns date immutable language sql as 'select $1::date';
		alter table t add at timestamptz default '2025-03-01 22:00+00', add d date generated always as (day(at)) stored`)
	plan := s.plan(undoOptions{}, s.Commit(deleteFirst))
	s.wantError(s.apply(plan, s.connect("")), "--settings-of")
	s.wantRows("t where id = 1", "")
}

// guardOf returns the guard of a commit, without the cost of a plan. If alter is set, it changes the history first.
func (s stage) guardOf(c recording.Commit, alter func(*pageapi.ClusterState, *rowchange.Transaction)) *undoguard.Guard {
	source := &rowchange.Source{Pages: s.Pages}
	set, err := source.Select(s.Context(), rowchange.Selection{Branch: c.Branch, XIDs: []pg.TransactionID{c.XID}})
	s.must(err)
	recorded, err := s.Pages.State(s.Context(), c.Position)
	s.must(err)
	state := *recorded
	if alter != nil {
		alter(&state, set.Last())
	}
	guard, err := undoguard.New(&state, set.Transactions)
	s.must(err)
	return guard
}

// runBlock runs PL/pgSQL statements. Its error does not quote them, so a refusal's text appears only if it was raised.
func (s stage) runBlock(conn *pgconn.PgConn, statements string) error {
	return conn.Exec(s.Context(), sqlscript.Do("BEGIN\n"+statements+"END")).Close()
}

// Each history differs from the server's in one respect, which saves starting other servers.
func (s stage) testOtherHistoriesAreRefused() {
	accident := s.Commit(deleteFirst)
	for refusal, alter := range map[string]func(*pageapi.ClusterState, *rowchange.Transaction){
		"another system identifier": func(state *pageapi.ClusterState, _ *rowchange.Transaction) { state.Cluster.Control.SystemID++ },
		"WAL has another record":    func(_ *pageapi.ClusterState, commit *rowchange.Transaction) { commit.Time++ },
		"WAL ends before":           func(_ *pageapi.ClusterState, commit *rowchange.Transaction) { commit.End += 1 << 40 },
	} {
		s.wantError(s.runBlock(s.connect(""), s.guardOf(accident, alter).SQL(0, "")), refusal)
	}
}

// A clone forks between two commits.
func (s stage) testEarlierForkIsRefused() {
	shared := s.Commit("insert into t values (4, 40)")
	// The primary skips the transaction IDs that the refusals will abort on the fork.
	s.Primary.MustSQL(s, recording.Database, "do $$ begin for i in 1..20 loop perform txid_current(); commit; end loop; end $$")
	later := s.Commit(deleteFirst)
	sharedGuard := s.guardOf(shared, nil)
	laterGuard := s.guardOf(later, nil)

	s.must(s.Clone(s.Context(), shared.Position, func(config *pgconn.Config) error {
		fork, err := pgconn.ConnectConfig(s.Context(), config)
		s.must(err)
		defer fork.Close(s.Context())
		s.must(s.runBlock(fork, sharedGuard.SQL(0, "")))
		s.wantError(s.runBlock(fork, sharedGuard.RequireHistoryUntil(later.LSN)), "forked before the script")
		s.wantError(s.runBlock(fork, laterGuard.SQL(0, "")), "it has no commit with that ID")

		// Once the fork has passed the later commit's ID and LSN, only its ancestry differs.
		s.exec(fork, fmt.Sprintf(`do $$ begin
			while txid_current() <= %d or pg_current_wal_insert_lsn() < '%s' loop
				perform pg_logical_emit_message(true, 'test', repeat('x', 8192));
				commit;
			end loop;
		end $$`, later.XID, later.LSN))
		s.wantError(s.runBlock(fork, laterGuard.SQL(0, "")), "its history diverged before the commit")
		return nil
	}))
}

// An undo counts a reloaded row as restored, and so writes only its mark. To undo the reload together with a later
// update would delete that row.
func (s stage) testRewrittenClaimIsRefused() {
	deletion := s.Commit(deleteFirst)
	reload := s.Commit("insert into t values (1, 10)")
	s.Commit(fmt.Sprintf("select pg_logical_emit_message(true, 'everpage.undo', 'whole %d tables=' || 't'::regclass::oid)", deletion.XID))
	update := s.Commit("update t set v = 11 where id = 1")

	_, text := tryUndo(s.T, s.Recording, undoOptions{}, reload.XID, update.XID)
	s.wantText(text, "came between them")
	s.wantRows("t", "(1,11) (2,20) (3,)")
}

// The undo of a migration's rollback meets two obstacles, neither of which SkipConflicts may skip.
func (s stage) testObstructedObjectsAreRefused() {
	s.Commit(`create table schema_migrations (version int primary key); insert into schema_migrations values (1), (2);
		create unique index u on t (v); create role keeper; grant all on schema public to keeper;
		alter table t owner to keeper; alter table schema_migrations owner to keeper`)
	options := s.withDump()
	options.SkipConflicts = true
	plan := s.plan(options, s.Commit("drop index u; delete from schema_migrations where version = 2"))

	// Duplicates keep the index from returning, so the record must stay deleted.
	s.Commit("update t set v = 0")
	s.wantError(s.apply(plan, s.connect("")), "would return without index public.u")
	s.wantRows("schema_migrations", "(1)")
	s.Commit("update t set v = id")

	// The role cannot turn an event trigger off. Both the trial in Prepare and the program itself must refuse.
	conn := s.connect("set role keeper")
	program, err := plan.Prepare(s.Context(), conn)
	s.must(err)
	s.Commit(`create function audit() returns event_trigger language plpgsql as 'begin end';
		create event trigger audit on ddl_command_end execute function audit()`)
	const refusal = "would fire event trigger audit"
	_, err = plan.Prepare(s.Context(), s.connect("set role keeper"))
	s.wantError(err, refusal)
	_, err = program.Apply(s.Context(), conn)
	s.wantError(err, refusal)
	s.wantRows("pg_indexes where indexname = 'u'", "")
}

// createAndDropDatabase runs statements in a new database, and drops it. It returns the drop, with a position after it.
func (s stage) createAndDropDatabase(name, sql string) recording.Commit {
	s.Primary.MustSQL(s, recording.Database, "create database "+name)
	s.Primary.MustSQL(s, name, sql)
	s.Primary.MustSQL(s, recording.Database, "drop database "+name+" (force)")
	next := s.Commit("select pg_logical_emit_message(true, 'test', '')")
	return recording.Commit{XID: next.XID - 1, Position: next.Position}
}

// The dump of a dropped database lacks a key. Neither the database nor its unfinished copy may remain.
func (s stage) testCopiedDatabaseIsVerified() {
	drop := s.createAndDropDatabase("gone", threeRows)
	source := &rowchange.Source{Pages: s.Pages, Clone: s.Clone}
	set, err := source.Select(s.Context(), rowchange.Selection{Branch: drop.Branch, XIDs: []pg.TransactionID{drop.XID}})
	s.must(err)
	outline, err := plan.NewOutline(s.Context(), source, drop.Position, set)
	s.must(err)
	planned, err := plan.ReadRebuild(s.Context(), outline, plan.Options{Bin: forgetfulPrograms(s.T, s.withDump().Bin)})
	s.must(err)
	rebuild, err := apply.NewRebuild(planned, apply.Options{Wait: time.Minute})
	s.must(err)
	config, err := pgconn.ParseConfig(s.Primary.URI(recording.Database))
	s.must(err)

	_, err = rebuild.Apply(s.Context(), config)
	wantLack(s.T, err, "constraint t_pkey of table public.t")
	s.wantRows("(select datname from pg_database where oid >= 16384) created", "")
}

// A private database must not be restored into a successor to which every role may connect.
func (s stage) testWiderDatabaseAccessIsRefused() {
	drop := s.createAndDropDatabase("private", "revoke connect on database private from public")
	s.Primary.MustSQL(s, recording.Database, "create database private")
	plan := s.plan(s.withDump(), drop)
	conn, err := pgconn.Connect(s.Context(), s.Primary.URI("private"))
	s.must(err)
	s.wantError(s.apply(plan, conn), "every role may connect to this database")
}
