package undo_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/apply"
	"everpage/cmd/rows/undo/remedy"
	"everpage/deploy/test/recording"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// skipping is an undo with SkipTransactions on the primary. It knows the history up to the time at which it was made.
type skipping struct {
	stage
	runner *remedy.Runner
	remedy.Request
	plans int // that it has read
}

func (s stage) skipping(xids []pg.TransactionID) *skipping {
	s.Helper()
	now := s.Commit("select pg_logical_emit_message(true, 'test', '')").Position
	source := &rowchange.Source{Pages: s.Pages, Clone: s.Clone}
	set, err := source.Select(s.Context(), rowchange.Selection{Branch: now.Branch, XIDs: xids})
	s.must(err)
	u := &skipping{stage: s, Request: remedy.Request{Set: set, SkipTransactions: true, Running: apply.Options{Wait: time.Minute}}}
	hold := func(_ context.Context, _ pageapi.Position, read func() error) error {
		u.plans++
		return read()
	}
	u.runner = &remedy.Runner{Source: source, Now: now, Destination: s.connect(""), Hold: hold}
	s.Cleanup(u.runner.Close)
	return u
}

// run checks which transactions stay.
func (u *skipping) run(staying ...pg.TransactionID) *remedy.Outcome {
	u.Helper()
	o, err := u.runner.Run(u.Context(), u.Request)
	u.must(err)
	if !slices.Equal(o.SkippedXIDs, staying) {
		u.Fatalf("%v stay and %v have %d conflicts, want %v to stay", o.SkippedXIDs, o.XIDs, o.ConflictCount, staying)
	}
	return o
}

func (s stage) commitEach(statements ...string) (xids []pg.TransactionID) {
	for _, sql := range statements {
		xids = append(xids, s.Commit(sql).XID)
	}
	return xids
}

func (s stage) wantOffers(advice remedy.Advice, want ...string) {
	s.Helper()
	var got []string
	for _, offer := range advice.Offers {
		text := strings.Join(offer.Flags, " ")
		if offer.Warning != "" {
			text += ", with a warning"
		}
		got = append(got, text)
	}
	if !slices.Equal(got, want) || len(advice.Failures) > 0 {
		s.Errorf("got the offers %q and the failures %q, want %q", got, advice.Failures, want)
	}
}

func TestWholeTransactions_Slow(t *testing.T) {
	r := recording.New(t, "create role app login")
	for name, test := range map[string]func(stage){
		"edits": stage.testEdits, "chains": stage.testChains, "script": stage.testSkippingScript, "offers": stage.testOffers,
		"settings": stage.testOffersOfRoles, "gone": stage.testFinishedJobs, "partly": stage.testPartlyMerged, "order": stage.testOrderOfOffers,
	} {
		t.Run(name, func(t *testing.T) {
			r.Commit("drop schema public cascade; create schema public;" + wiki)
			test(stage{t, r})
		})
	}
}

// wiki declares no foreign key.
const wiki = `create table revisions (id text primary key); create table pages (id int primary key, latest text, indexed bool);
	insert into pages select generate_series(1, 4), 'old'`

func edit(revision, pages string) string {
	return fmt.Sprintf("insert into revisions values ('%s'); update pages set latest = '%[1]s' where id in (%s)", revision, pages)
}

func (s stage) testEdits() {
	xids := s.commitEach(edit("a", "1"), edit("b", "1, 2"), edit("c", "1"), edit("d", "3"), "update pages set indexed = true where id = 3", edit("e", "3"))
	xids = slices.Delete(xids, 4, 5)
	u := s.skipping(xids)
	s.Commit("update pages set indexed = true where id = 2") // only the run under locks sees this
	o := u.run(xids[0], xids[1], xids[3])
	s.wantRows("pages", "(1,b,) (2,b,t) (3,d,t) (4,old,)")
	s.wantRows("revisions", "(a) (b) (d)")
	if warning := o.Omissions()[0]; u.plans != 2 || !strings.Contains(warning, "4 rows of public.pages, 3 rows of public.revisions") {
		s.Errorf("%d plans, and the warning %q", u.plans, warning)
	}

	again := s.skipping(xids)
	marks, err := undomark.Read(s.Context(), s.Pages, again.runner.Now, u.runner.Now.LSN)
	s.must(err)
	if m := marks.Of(o.UndoXID); !m.Whole || !slices.Equal(m.Undoes, []pg.TransactionID{xids[2], xids[4]}) {
		s.Errorf("the mark is %+v", m)
	}
	if again.run(xids[0], xids[1], xids[3]).Writes() {
		s.Error("the repeated undo wrote rows")
	}
	again.Running.Merge = true
	again.run()
	s.wantRows("pages", "(1,old,) (2,old,t) (3,old,t) (4,old,)")
	s.wantRows("revisions", "")
}

// In each chain, a transaction blocks only its predecessor: by a row without a net change, a foreign key or a reused key.
func (s stage) testChains() {
	const length = 100
	s.Commit(fmt.Sprintf(`create table turn (id int primary key, mine bool); insert into turn select generate_series(0, %d), false;
		create table parent (id int primary key); insert into parent values (0); create table child (id int primary key references parent);
		create table list (id int primary key, up int references list); insert into list values (0);
		create table slot (id int primary key, n int); insert into slot values (1, 0)`, length))
	var chains []pg.TransactionID
	conn := s.connect("")
	for i := 1; i <= length; i++ {
		for _, link := range []string{
			"update turn set mine = id = %[1]d where id in (%[1]d - 1, %[1]d)",
			"insert into parent values (%[1]d); insert into child values (%[1]d - 1)",
			"insert into list values (%[1]d, %[1]d - 1)",
			"delete from slot; insert into slot values (1, %d)",
		} {
			results, err := conn.Exec(s.Context(), "select pg_current_xact_id()::xid;"+fmt.Sprintf(link, i)).ReadAll()
			s.must(err)
			xid, err := strconv.Atoi(string(results[0].Rows[0][0]))
			s.must(err)
			chains = append(chains, pg.TransactionID(xid))
		}
	}
	free := s.Commit(edit("a", "1")).XID
	s.Commit("delete from turn where mine; insert into child select max(id) from parent; delete from slot; insert into slot values (1, -1)")
	s.Commit("insert into list select -1, max(id) from list")
	if o := s.skipping(chains).run(); !o.Blocked() || o.ConflictCount < length {
		s.Errorf("the server followed the list to %d conflicts", o.ConflictCount)
	}
	u := s.skipping(append(slices.Clone(chains), free))
	if o := u.run(chains...); u.plans != 2 || o.Rows() != 2 {
		s.Errorf("%d plans, and %d rows written", u.plans, o.Rows())
	}
}

// The objects of a transaction stay with it, and a row that is not selected blocks nothing.
func (s stage) testSkippingScript() {
	s.Commit("create index one on pages (latest); create index two on pages (indexed)")
	xids := s.commitEach("drop index one;"+edit("a", "1"), "drop index two;"+edit("b", "2"))
	s.Commit("update pages set indexed = true where id = 1")
	u := s.skipping(xids)
	u.runner.Destination = nil
	var script strings.Builder
	s.must(u.run(xids[0]).Program.WriteScript(&script))
	if !strings.Contains(script.String(), fmt.Sprint("leaves out transaction ", xids[0])) {
		s.Error("the script does not warn")
	}
	_, err := s.Primary.Psql(s.Context(), recording.Database, script.String(), nil)
	s.must(err)
	s.wantRows("revisions, to_regclass('one') one, to_regclass('two') two", "(a,,two)")

	xids = s.commitEach(edit("c", "2, 3"), edit("d", "3, 4"))
	s.Commit("update pages set indexed = true where id = 4")
	u = s.skipping(xids)
	u.Planning.Tables = []pgcatalog.RelName{{Relation: "pages"}}
	u.Planning.Where = "id <> 3"
	u.run(xids[1])
	s.wantRows("pages", "(1,a,t) (2,old,) (3,d,) (4,d,t)")
}

func (s stage) testOffers() {
	xids := s.commitEach(edit("a", "1"), edit("b", "2"))
	u := s.skipping(xids)
	s.Commit("update pages set indexed = true where id = 1;" + edit("c", "2"))
	refused := u.run()
	advice, err := u.runner.ForConflicts(s.Context(), refused)
	s.must(err)
	s.wantOffers(advice, "--merge --skip-transactions", "--merge --skip-conflicts, with a warning")
	s.wantRows("revisions", "(a) (b) (c)")
	if u.plans != 1 {
		s.Errorf("the refusal read %d plans", u.plans)
	}

	u.SkipTransactions = false
	u.Running.Merge = true
	u.Running.SkipConflicts = true
	if o := u.run(); !slices.Equal(o.PartlyUndone, xids[1:]) {
		s.Errorf("%v are undone in part, want %v", o.PartlyUndone, xids[1:])
	}
}

// The first transaction sets a time that only its type shows as a stamp, and the second one a named stamp.
func (s stage) testPartlyMerged() {
	s.Commit("alter table pages add approved timestamp, add updated_at timestamp")
	xids := s.commitEach(
		edit("a", "1")+"; update pages set approved = '2001-01-01' where id = 1",
		edit("b", "2")+"; update pages set updated_at = '2001-01-01' where id = 2")
	s.Commit(`update pages set indexed = true, approved = '2002-02-02' where id = 1;
		update pages set indexed = true, updated_at = '2002-02-02' where id = 2`)
	u := s.skipping(xids)
	u.Running.Merge = true
	if warnings := u.run(xids[0]).MergeWarnings; len(warnings) > 0 {
		s.Errorf("the merge of a stamp warns: %q", warnings)
	}
	s.wantRows("(select id, latest from pages) t", "(1,a) (2,old) (3,old) (4,old)")
	s.wantRows("revisions", "(a)")

	u = s.skipping(xids[:1])
	u.Running.Merge = true
	advice, err := u.runner.ForConflicts(s.Context(), u.run())
	s.must(err)
	s.wantOffers(advice, ", with a warning") // only without --skip-transactions
	s.wantText(advice.Offers[0].Warning, "public.pages.approved in 1 row", "id=1 (2001-01-01 00:00:00 -> 2002-02-02 00:00:00, transaction")
}

// Page 1 is written within the history, and page 2 after its end.
func (s stage) testOrderOfOffers() {
	xids := s.commitEach(edit("a", "1"), edit("b", "2"), edit("c", "3"))
	s.Commit("update pages set indexed = true where id = 1")
	u := s.skipping(xids)
	u.SkipTransactions = false
	u.Running.Stale = "the history ends"
	advice, err := u.runner.ForConflicts(s.Context(), u.run())
	s.must(err)
	s.wantOffers(advice, "--merge", "--skip-transactions", "--skip-conflicts, with a warning")

	s.Commit("update pages set indexed = true where id = 2")
	advice, err = u.runner.ForConflicts(s.Context(), u.run())
	s.must(err)
	s.wantOffers(advice, "--merge --skip-transactions", "--merge --skip-conflicts, with a warning", "--merge --trust-keys")
}

func (s stage) testOffersOfRoles() {
	s.Commit(`alter role app set timezone = 'Asia/Tokyo'; create sequence calls;
		create function counted(int) returns int immutable language plpgsql as 'begin perform nextval(''calls''); return $1; end';
		create index on pages (counted(id))`)
	u := s.skipping(s.commitEach("delete from pages"))
	u.SkipTransactions = false
	_, err := u.runner.Run(s.Context(), u.Request)
	needed, ok := errors.AsType[*sqlscript.RoleNeeded](err)
	if !ok {
		s.Fatalf("got the error %v", err)
	}
	advice, err := u.runner.ForSettings(s.Context(), u.Request, needed)
	s.must(err)
	s.wantOffers(advice, "--settings-of=app", "--settings-of=postgres")
	s.wantRows("(select last_value from calls) t", "(4)") // no row was written

	// Without the history, the trials run on the primary.
	s.Commit("insert into pages values (1, 'new')")
	u.Running.Stale = "the history ends"
	advice, err = u.runner.ForConflicts(s.Context(), u.run())
	s.must(err)
	s.wantOffers(advice, "--settings-of=app --skip-conflicts, with a warning", "--settings-of=postgres --skip-conflicts, with a warning")
	s.wantRows("(select last_value from calls) t", "(5)")
}

// Each of these happens to one inserted row before the plan is made, and to another after that.
func (s stage) testFinishedJobs() {
	const work = `update jobs set v = 1 where id = %[1]d1; delete from jobs where id in (%[1]d1, %[1]d2, %[1]d3); delete from queue where id = %[1]d;
		insert into jobs values (%[1]d2, 9), (%[1]d3, 0); update jobs set id = -id where id = %[1]d4`
	s.Commit("create table jobs (id int primary key, v int); create table queue (id int)")
	xids := s.commitEach("insert into jobs select unnest('{11,12,13,14,21,22,23,24,30}'::int[]), 0; insert into queue values (1), (2), (3)")
	s.Commit(fmt.Sprintf(work, 1))
	u := s.skipping(xids)
	s.Commit(fmt.Sprintf(work, 2))
	u.SkipTransactions = false
	u.Running.SkipConflicts = true
	if o := u.run(); o.ConflictCount != 4 {
		s.Errorf("%d conflicts, want only the rows that returned or got another key", o.ConflictCount)
	}
	s.wantRows("jobs", "(-14,0) (-24,0) (12,9) (13,0) (22,9) (23,0)")
	s.wantRows("queue", "")

	u = s.skipping(s.commitEach("insert into jobs values (40)"))
	s.Commit("delete from jobs where id = 40")
	notes := strings.Join(u.run().Notes, "; ")
	if strings.Contains(notes, "nothing to undo") || !strings.Contains(notes, "gone already, so in no need of an undo: 1 row") {
		s.Errorf("the notes are %q", notes)
	}
}
