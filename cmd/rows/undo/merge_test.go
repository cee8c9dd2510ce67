package undo_test

import (
	"fmt"
	"testing"

	"everpage/cmd/rows/undo/remedy"
	"everpage/deploy/test/recording"
	"everpage/wal/pg"
)

func TestMergesAndOffers(t *testing.T) {
	r := recording.New(t)
	for name, test := range map[string]func(stage){
		"damaged column": stage.testDamagedColumn, "unseen edit": stage.testUnseenEdit, "refund": stage.testRefund,
		"edit in between": stage.testEditInBetween, "repair by hand": stage.testRepairByHand,
		"version number": stage.testVersionNumber, "edit after a reload": stage.testEditAfterReload,
	} {
		t.Run(name, func(t *testing.T) {
			r.Commit("drop schema public cascade; create schema public")
			test(stage{t, r})
		})
	}
}

// In the even rows, the accident leaves the status as it is, and a later move leaves the previous one as it is.
const (
	applications = `create table t (id int primary key, status text, previous text, note text, lock_version int);
		insert into t select i, case i % 2 when 0 then 'new' else 'done' end, 'draft', '', 0 from generate_series(1, 6) i`
	resetAll = "update t set previous = status, status = 'new', lock_version = lock_version + 1"
	moveOn   = "update t set previous = status, status = 'sent', lock_version = lock_version + 1 where id = %d"
	annotate = "update t set note = 'n', lock_version = lock_version + 1 where id = %d"
)

// Row 2 is moved on before the plan is made, and row 4 after that.
func (s stage) testDamagedColumn() {
	s.Commit(applications)
	accident := s.Commit(resetAll)
	s.Commit(fmt.Sprintf(moveOn+";"+annotate, 2, 3))
	u := s.undoing(accident.XID)
	s.Commit(fmt.Sprintf(moveOn, 4))
	u.Running.Merge = true
	u.Running.SkipConflicts = true
	if o := u.run(); o.Skipped != 2 || o.MergedCount != 1 || len(o.MergeWarnings) > 0 {
		s.Errorf("%d rows are left alone, and %d merged with the warnings %q", o.Skipped, o.MergedCount, o.MergeWarnings)
	}
	const want = `(1,done,draft,"",0) (2,sent,new,"",2) (3,done,draft,n,2) (4,sent,new,"",2) (5,done,draft,"",0) (6,new,draft,"",0)`
	s.wantRows("t", want)

	// No row in which the accident changed the status is left to undo.
	again := s.undoing(accident.XID)
	again.Running = u.Running
	again.run()
	s.wantRows("t", want)
}

// After the history's end, only the values show which columns were changed.
func (s stage) testUnseenEdit() {
	s.Commit(applications)
	u := s.undoing(s.Commit(resetAll).XID)
	s.Commit(fmt.Sprintf(moveOn+";"+annotate, 2, 4))
	u.Planning.TrustKeys = true
	u.Running.Stale = "the history ends"
	u.Running.Merge = true
	u.Running.SkipConflicts = true
	u.run()
	s.wantRows("(select * from t where id in (2, 4)) t", `(2,sent,new,"",2) (4,new,draft,n,2)`)
}

// Two fees have been refunded by hand.
func (s stage) testRefund() {
	s.Commit("create table t (id int primary key, n int check (n < 200)); insert into t values (1, 100), (2, 150), (3, 50), (4, 60)")
	accident := s.Commit("update t set n = n - 10")
	refund := s.Commit("update t set n = n + 10 where id <= 2")
	u := s.undoing(accident.XID)
	advice := u.refusal()
	s.wantOffers(advice, "--skip-conflicts, with a warning", "--add-back=public.t.n, with a warning")
	changes := fmt.Sprintf("id=1 (90 -> 100, transaction %d), id=2 (140 -> 150, transaction %[1]d)", refund.XID)
	s.wantText(advice.Offers[1].Warning, changes)
	if u.plans != 1 {
		s.Errorf("the refusal read %d plans", u.plans)
	}

	// The sum of row 2 now violates the check.
	s.Commit("update t set n = 195 where id = 2")
	u = s.undoing(accident.XID)
	advice = u.refusal()
	s.wantOffers(advice, "--skip-conflicts, with a warning", "--add-back=public.t.n --skip-conflicts, with a warning")
	s.wantText(advice.Offers[1].Effect, "undoes 3 rows, and leaves 1 alone; it merges 1 row")

	u.Planning.AddBack = []string{"t.n"}
	u.Running.Merge = true
	u.Running.SkipConflicts = true
	s.wantText(fmt.Sprint(u.run().Warnings()), "--add-back builds on later changes of public.t.n in 1 row", "id=1 (90 -> 100")
	s.wantRows("t", "(1,110) (2,195) (3,50) (4,60)")
}

// Only the second transaction can be undone, which brings the edit back.
func (s stage) testEditInBetween() {
	s.Commit("create table t (id int primary key, v text); insert into t values (1, 'old')")
	xids := s.commitEach("update t set v = 'bad'", "update t set v = 'edit'", "update t set v = 'worse'")
	u := s.undoing(xids[0], xids[2])
	u.Running.Merge = true
	advice := u.refusal()
	s.wantOffers(advice, "--skip-transactions")
	s.wantText(advice.Offers[0].Effect, "undoes 1 row, and leaves 1 of the 2 transactions alone, with 1 row")
	u.SkipTransactions = true
	u.run(xids[0])
	s.wantRows("t", "(1,edit)")
}

// Skipping a row that is back leaves nothing of the accident.
func (s stage) testRepairByHand() {
	s.Commit("create table t (n int); insert into t values (1), (2)")
	accident := s.Commit("delete from t")
	s.Commit("insert into t values (1)")
	u := s.undoing(accident.XID)
	s.wantOffers(u.refusal(), "--skip-conflicts")
	u.Running.SkipConflicts = true
	if warnings := u.run().Warnings(); len(warnings) > 0 {
		s.Errorf("the exact repair warns: %q", warnings)
	}
	s.wantRows("t", "(1) (2)")
}

// The second update may be the statement that was meant. Adding back the version number would not revert its row.
func (s stage) testVersionNumber() {
	s.Commit("create table t (id int primary key, v text, lock_version int); insert into t values (1, 'a', 1), (2, 'b', 5), (3, 'c', 9)")
	accident := s.Commit("update t set v = 'x', lock_version = lock_version + 1")
	s.Commit("update t set v = 'x', lock_version = lock_version + 1 where id = 1")
	s.wantOffers(s.undoing(accident.XID).refusal(), "--skip-conflicts, with a warning")
}

// The lost row must not return without the edit of its reloaded copy.
func (s stage) testEditAfterReload() {
	const load = "create table t (id int primary key, v text); insert into t values (1, 'old')"
	s.Commit(load)
	xids := s.commitEach("drop table t;"+load, "update t set v = 'edit'", "truncate t")
	u := s.undoing(xids[0], xids[2])
	u.Planning.EmptyNewTables = true
	_, err := u.runner.Run(s.Context(), u.Request)
	s.wantError(err, fmt.Sprint("everpage undo --xid ", xids[2]))

	s.undoing(xids[2]).run()
	u = s.undoing(xids[0])
	u.Planning.EmptyNewTables = true
	u.run()
	s.wantRows("t", "(1,edit)")
}

// undoing is skipping without SkipTransactions.
func (s stage) undoing(xids ...pg.TransactionID) *skipping {
	s.Helper()
	u := s.skipping(xids)
	u.SkipTransactions = false
	return u
}

// refusal runs an undo that must have conflicts, and returns its offers.
func (u *skipping) refusal() remedy.Advice {
	u.Helper()
	o := u.run()
	if !o.Blocked() {
		u.Fatal("the undo has no conflict")
	}
	advice, err := u.runner.ForConflicts(u.Context(), o)
	u.must(err)
	return advice
}
