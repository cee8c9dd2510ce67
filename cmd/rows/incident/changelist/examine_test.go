package changelist_test

import (
	"cmp"
	"slices"
	"testing"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/changelist"
	"everpage/cmd/rows/incident/episode"
	"everpage/deploy/test/recording"
)

// The shapes of real transactions are right, also after VACUUM has removed their tuples and the table has changed.
func TestRecordedShapes(t *testing.T) {
	r := recording.New(t, "create table t (id int primary key, a int, b text); insert into t select generate_series(1, 9000), 0",
		"create table p (id int, a int) partition by list (id); create table p1 partition of p default; insert into p values (1, 0)")
	cases := []struct {
		sql, shape     string
		rows, modified int64 // of the last effect, and as examined
	}{
		{"update t set a = 1, b = null where id = 1", "update public.t (a)", 1, 1},
		{"update t set b = '' where id = 1", "update public.t (b)", 1, 1},
		{"update t set a = a where id = 1", "update public.t", 1, 1},
		{"savepoint s; update t set a = 2 where id = 2; savepoint u; update t set b = 'x' where id = 3; rollback to u", "update public.t (a)", 1, 1},
		{"select from t where id = 4 for key share; savepoint s; update t set b = 'locked' where id = 4", "update public.t (b)", 1, 1},
		{"update t set b = (select string_agg(md5(n::text), '') from generate_series(1, 9000) n) where id = 5", "update public.t (b)", 1, 1},
		{"update p set a = 1; delete from t where id = 6", "update public.p (a), delete from public.t", 1, 2},
		{"update t set a = 7", "update public.t (a)", 8999, 100},
		{"alter table t add c int default 5", "", 0, 0},
		{"update t set a = 8 where id = 7", "update public.t (a)", 1, 1},
		{"update t set c = 6 where id = 8", "update public.t (c)", 1, 1},
		{"alter table t alter a type numeric", "", 0, 0},
		{"update t set c = 7 where id = 8", "update public.t (c)", 1, 1},
	}
	var recorded []recording.Commit
	for _, c := range cases {
		recorded = append(recorded, r.Commit(c.sql))
		r.Primary.MustSQL(t, recording.Database, "vacuum (truncate off) t")
	}
	last := recorded[len(recorded)-1]
	advisor := &changelist.Advisor{Source: &rowchange.Source{Pages: r.Pages}}
	edges := map[episode.Direction]*episode.Transaction{episode.Later: {End: r.Start.LSN}, episode.Earlier: {Start: last.LSN}}
	for d, edge := range edges {
		h := changelist.NewNeighborhood(advisor, rowout.Span{Branch: last.Branch, From: r.Start.LSN, To: last.LSN})
		listed := map[uint32]*episode.Transaction{}
		for next := []*episode.Transaction{edge}; len(next) > 0; {
			for _, c := range next {
				listed[c.XID] = c
			}
			var err error
			next, err = h.Next(t.Context(), next[len(next)-1], d)
			if err != nil {
				t.Fatal(err)
			}
		}
		var commits []*episode.Transaction
		for _, c := range recorded {
			commits = append(commits, listed[c.XID])
		}
		details, err := h.Examine(t.Context(), commits)
		if err != nil {
			t.Fatal(err)
		}
		for i, c := range cases {
			shape := episode.Shape{Columns: details[i].Columns}
			var rows int64
			for _, e := range commits[i].Effects {
				shape.Writes = append(shape.Writes, e.Activity)
				rows = e.Rows
			}
			slices.SortFunc(shape.Writes, func(a, b episode.Activity) int { return cmp.Compare(a.Family, b.Family) })
			if shape.String() != c.shape || rows != c.rows || details[i].Modified != c.modified {
				t.Errorf("direction %d, %s: %q, %d rows, %+v", d, c.sql, shape, rows, details[i])
			}
		}
	}
}
