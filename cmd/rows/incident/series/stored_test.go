package series_test

import (
	"testing"

	"everpage/cmd/rows/incident/series"
	"everpage/deploy/test/recording"
)

// The shapes of real transactions are right, also after VACUUM has removed their tuples and the table has changed.
func TestRecordedShapes(t *testing.T) {
	r := recording.New(t, "create table t (id int primary key, a int, b text); insert into t select generate_series(1, 9000), 0",
		"create table p (id int, a int) partition by list (id); create table p1 partition of p default; insert into p values (1, 0)")
	cases := []struct {
		sql, shape string
		rows       int64
	}{
		{"update t set a = 1, b = null where id = 1", "update public.t (a)", 0},
		{"update t set b = '' where id = 1", "update public.t (b)", 0},
		{"update t set a = a where id = 1", "update public.t", 0},
		{"savepoint s; update t set a = 2 where id = 2; savepoint u; update t set b = 'x' where id = 3; rollback to u", "update public.t (a)", 0},
		{"select from t where id = 4 for key share; savepoint s; update t set b = 'locked' where id = 4", "update public.t (b)", 0},
		{"update t set b = (select string_agg(md5(n::text), '') from generate_series(1, 9000) n) where id = 5", "update public.t (b)", 0},
		{"update p set a = 1; delete from t where id = 6", "delete from public.t, update public.p (a)", 0},
		{"update t set a = 7", "update public.t (a)", 8999},
		{"alter table t add c int default 5", "", 0},
		{"update t set a = 8 where id = 7", "update public.t (a)", 0},
		{"update t set c = 6 where id = 8", "update public.t (c)", 0},
		{"alter table t alter a type numeric", "", 0},
		{"update t set c = 7 where id = 8", "update public.t (c)", 0},
	}
	var recorded []recording.Commit
	for _, c := range cases {
		recorded = append(recorded, r.Commit(c.sql))
		r.Primary.MustSQL(t, recording.Database, "vacuum (truncate off) t")
	}
	first, last := recorded[0], recorded[len(recorded)-1]
	for d, from := range map[series.Direction]recording.Commit{series.Later: first, series.Earlier: last} {
		h, seed, err := series.Open(t.Context(), r.Pages, r.Start.LSN, last.Position, from.LSN)
		if err != nil {
			t.Fatal(err)
		}
		listed := map[uint32]series.Commit{}
		for next := []series.Commit{seed}; len(next) > 0; {
			for _, c := range next {
				listed[c.XID] = c
			}
			next, err = h.Next(t.Context(), next[len(next)-1], d)
			if err != nil {
				t.Fatal(err)
			}
		}
		var commits []series.Commit
		for _, c := range recorded {
			commits = append(commits, listed[c.XID])
		}
		columns, err := h.Columns(t.Context(), commits)
		if err != nil {
			t.Fatal(err)
		}
		for i, c := range cases {
			shape := series.Shape{Writes: commits[i].Writes, Columns: columns[i]}
			if shape.String() != c.shape || commits[i].Rows != c.rows || commits[i].DDL != (c.shape == "") {
				t.Errorf("direction %d, %s: %q, %+v", d, c.sql, shape, commits[i])
			}
		}
	}
}
