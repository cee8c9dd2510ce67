package undo_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
)

// rehearse returns the text of a rehearsal, and the script that is written after it.
func (s stage) rehearse(plan *planned) (text, script string) {
	s.Helper()
	var printed, written strings.Builder
	s.must(plan.OnClone(s.Context(), func(conn *pgconn.PgConn) error {
		program, err := plan.Prepare(s.Context(), conn)
		s.must(err)
		report, err := program.Rehearse(s.Context(), conn)
		s.must(err)
		defer report.Close()
		report.PrintWarning(&printed)
		s.must(report.Print(&printed))
		return program.WriteScript(&written)
	}))
	return printed.String(), written.String()
}

// Table k has no key. A script must mention @ for its rows to be compared.
func TestEqualRowsWithoutKey_Slow(t *testing.T) {
	play(t, map[string]string{
		"repaired in part": `
			- insert into k table t
			- analyze @
			X delete from k
			- insert into k values (1, 50, 0)
			- undo X => 1 (1,50,0) (2,50,0) / (1,50,0)
			- undo X skip => 1 (1,50,0) (2,50,0) / (1,50,0) (1,50,0) (2,50,0) (2,50,0)
			- undo X skip => 1 (1,50,0) (2,50,0) / (1,50,0) (1,50,0) (2,50,0) (2,50,0)
			- delete from k where ctid = (select min(ctid) from k)
			- undo X => 0 (1,50,0) (2,50,0) / (1,50,0) (1,50,0) (2,50,0) (2,50,0)`,
		"repaired, and then rewritten": `
			X delete from k
			- insert into k values (1, 50, 0)
			- alter table @ add c int default floor(random())
			- undo X skip => 1 (1,50,0,0) (2,50,0,0)`,
		"repaired, and then updated": `
			- insert into k table t
			- analyze @
			X delete from k
			- insert into k values (1, 50, 0), (2, 50, 0), (2, 50, 0)
			- update k set b = 7 where ctid in ('(0,5)', '(0,6)')
			- undo X => 3 (1,50,0) (2,50,0) / (1,50,7) (2,50,0) (2,50,7)
			- undo X skip => 3 (1,50,0) (2,50,0) / (1,50,0) (1,50,7) (2,50,0) (2,50,7)
			- undo X skip => 3 (1,50,0) (2,50,0) / (1,50,0) (1,50,7) (2,50,0) (2,50,7)
			- delete from k where b = 7
			- undo X skip => 1 (1,50,0) (2,50,0) / (1,50,0) (1,50,0) (2,50,0) (2,50,0)`,
		"repaired and updated in one transaction": `
			X delete from k
			- insert into k values (1, 50, 0), (2, 50, 0); update k set b = 6 where id = 1; update k set b = 7 where id = 1
			- analyze @
			- undo X skip => 2 (1,50,0) (2,50,0) / (1,50,7) (2,50,0)
			- delete from k where id = 1
			- undo X skip => 1 (1,50,0) (2,50,0)`,
		"reloaded and updated in one transaction": `
			X delete from k
			- truncate k; insert into k values (1, 50, 0); update k set b = 6; update k set b = 7
			- analyze @
			- undo X skip => 1 (1,50,0) (2,50,0) / (1,50,7) (2,50,0)`,
		"repaired twice, and the first repair deleted": `
			X delete from k
			- insert into k values (1, 50, 0), (1, 50, 0)
			- update k set b = 7 where ctid = '(0,4)'
			- delete from k where b = 0; analyze @
			- undo X skip => 1 (1,50,0) (2,50,0) / (1,50,7) (2,50,0)`,
		"updated and deleted, repaired, updated and rewritten": `
			X update k set a = 0
			Y delete from k
			- insert into k values (1, 50, 0)
			- update k set b = 7
			- create index on k (id); cluster k using k_id_idx; analyze @
			- undo XY skip => 1 (1,50,0) (2,50,0) / (1,50,7) (2,50,0)`,
		"repaired in a successor, and then updated": `
			X delete from k
			- drop table k; create table k as table t
			- update k set b = 7 where id = 1; analyze @
			- undo X skip => 1 (1,50,0) (2,50,0) / (1,50,7) (2,50,0)`,
		"repaired, and the repair selected too": `
			X delete from @
			Y insert into @ values (1, 50, 0)
			- undo XY => 0 (1,50,0) (2,50,0)`,
		"survivors": `
			- insert into k table t
			- analyze @
			X delete from k where ctid > '(0,2)'
			- create index on k (id); cluster k using k_id_idx
			- undo X => 0 (1,50,0) (2,50,0) / (1,50,0) (1,50,0) (2,50,0) (2,50,0)`,
		"restored by another undo": `
			- insert into k values (1, 50, 0)
			- analyze @
			X delete from k where ctid = '(0,1)'
			Y delete from k where id = 1
			- undo Y => 0 (1,50,0) (2,50,0)
			- undo X => 0 (1,50,0) (2,50,0) / (1,50,0) (1,50,0) (2,50,0)`,
	})
}

// The repair is at the start of a large table. The plans are older than it, or newer.
func TestEqualRowsInEachMode_Slow(t *testing.T) {
	s := stage{t, recording.New(t, "create table k (id int, pad char(1900) default ''); insert into k values (1), (2)")}
	accident := s.Commit("delete from k")
	early := s.plan(undoOptions{}, accident)
	script := s.script(early)
	repair := s.Commit("insert into k values (1)")
	s.Commit("insert into k select 0 from generate_series(1, 9000)")

	const conflict = "a later transaction wrote an equal row"
	s.wantError(script(), conflict)
	s.wantError(s.apply(early, s.connect("")), conflict)
	text, _ := s.rehearse(s.plan(undoOptions{}, accident))
	wantEffect(t, text, 0, "public.k id=1 ", fmt.Sprintf("%s (transaction %d)", conflict, repair.XID))

	beforeUpdate := s.plan(undoOptions{}, accident)
	s.Commit("update k set id = 3 where id = 1")
	s.wantError(s.apply(beforeUpdate, s.connect("")), conflict)

	report, _ := applyUndo(t, s.Recording, undoOptions{SkipConflicts: true}, accident.XID)
	if got := report.NetEffect.Tables[0].EqualRows; got != 1 {
		t.Errorf("got %d equal rows, want 1", got)
	}
	s.wantRows("(select id from k where id > 0) k", "(2) (3)")
}

// The version that the repair inserted has a TOASTed value, which its own transaction has deleted.
func TestEqualRowWithReplacedToast_Slow(t *testing.T) {
	const insert = "insert into k select 1, string_agg(md5(g::text), '') from generate_series(1, 500) g;"
	s := stage{t, recording.New(t, "create table k (id int, body text);"+insert)}
	accident := s.Commit("delete from k")
	repair := s.Commit(insert + "update k set body = 'short'")
	text, _ := s.rehearse(s.plan(undoOptions{SkipConflicts: true}, accident))
	s.wantText(text, fmt.Sprintf("inserted an equal row, which has been changed since (transaction %d)", repair.XID))
}

// The subscription is never started. It feeds one partition of t.
func TestWarningOfSubscription_Slow(t *testing.T) {
	s := stage{t, recording.New(t, partitioned+"; create table u as table t",
		"create subscription feed connection 'dbname=none' publication p with (connect = false)",
		"insert into pg_subscription_rel select oid, 't1'::regclass, 'r' from pg_subscription")}
	accident := s.Commit("delete from t; delete from u")
	warning := fmt.Sprintf("the undo of transaction %d writes 2 rows of public.t, which subscription feed feeds", accident.XID)

	text, script := s.rehearse(s.plan(undoOptions{}, accident))
	wantEffect(t, text, 1, "WARNING: "+warning)
	s.wantText(script, "RAISE WARNING USING MESSAGE = ", warning)

	_, text = applyUndo(t, s.Recording, undoOptions{Tables: []pgcatalog.RelName{{Relation: "u"}}}, accident.XID)
	wantEffect(t, text, 0, "note: the undo is partial")

	report, _ := applyUndo(t, s.Recording, undoOptions{}, accident.XID)
	var json strings.Builder
	s.must(report.PrintJSON(&json, "applied", nil))
	s.wantText(json.String(), warning)
}

// Each table has 1,000 values that stay. The rows up to 5 have another one, and all of them lose it, except in table kept.
func TestWarningOfUnconfirmedValues_Slow(t *testing.T) {
	s := stage{t, recording.New(t, `create table lost (id int primary key, v text);
		insert into lost select g, case when g <= 5 then 'UK' else (g % 1000)::text end from generate_series(1, 2005) g;
		create table kept (like lost including all); insert into kept table lost;
		create table reverted (like lost including all); insert into reverted select * from lost where id >= 5;
		create table copied (like lost including all); insert into copied select * from lost where id >= 4 and id <> 5`)}
	accident := s.Commit(`delete from lost where id <= 9; delete from kept where id between 6 and 1005;
		update reverted set v = '1' where id in (5, 6); delete from copied where id in (4, 6)`)
	s.Commit(`alter table lost alter v type varchar(3) using replace(v, 'UK', 'GB');
		alter table kept alter v type varchar(3);
		alter table reverted alter v type varchar(3);
		alter table copied add w text; update copied set w = v; alter table copied drop v; alter table copied rename w to v`)

	text, script := s.rehearse(s.plan(undoOptions{Merge: true}, accident))
	const lost = "in 5 rows of public.lost (id=1, id=2, id=3, and 2 more): transaction"
	wantEffect(t, text, 3, lost, "in 1 row of public.reverted (id=5)", "in 1 row of public.copied (id=4)")
	s.wantText(script, lost)
}

func TestExactRepairsHaveNoWarning_Slow(t *testing.T) {
	const create = "create table t (id int primary key, v int); insert into t select g, (g = 1)::int from generate_series(1, 20) g;"
	s := stage{t, recording.New(t, create+"create unlogged table cache (id int); create table k as table t")}
	dump := s.withDump()
	dump.EmptyNewTables = true
	dump.RevertDefinitions = true
	part := undoOptions{Tables: []pgcatalog.RelName{{Relation: "t"}}, Where: "id = 1"}
	for _, c := range []struct {
		accident string
		options  undoOptions
	}{
		{"delete from t; delete from k where id < 9", undoOptions{}},
		{"update t set v = 0", undoOptions{}},
		{"truncate t, k", undoOptions{}},
		{"drop table t, k", s.withDump()},
		{"alter table t drop v", s.withDump()},
		{"drop table t;" + create + "update t set v = 7 where id = 1", dump},
		{"delete from t", part},
	} {
		report, text := applyUndo(t, s.Recording, c.options, s.Commit(c.accident).XID)
		if strings.Contains(text, "WARNING") || report.Blocked() || !report.Writes() {
			t.Errorf("%s:\n%s", c.accident, text)
		}
	}
}
