package rowtrace_test

import (
	"fmt"
	"testing"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/deploy/test/recording"
	"everpage/wal/pg"
)

// Two rows hold key 1 in turn, and move on. The first is never deleted, and a selected update puts its trace in doubt, so
// no version stands for its life. The second must still get another number.
func TestHoldersHaveTheirOwnLives_Slow(t *testing.T) {
	r := recording.New(t, "create table t (id int primary key, n int); insert into t values (1, 1)")
	table := &rowchange.Table{Schema: "public", Name: "t", Key: []int{0}, Columns: []rowchange.Column{{Number: 1, Name: "id"}, {Number: 2, Name: "n"}}}
	oids := r.Primary.MustSQL(t, recording.Database, "select 't'::regclass::oid || ' ' || oid from pg_database where datname = current_database()")
	if _, err := fmt.Sscan(oids[0][0], &table.OID, &table.DatabaseOID); err != nil {
		t.Fatal(err)
	}
	selected := r.Commit("update t set id = 2")
	r.Commit("insert into t values (1, 2)")
	last := r.Commit("update t set id = 3 where id = 1")
	set, err := (&rowchange.Source{Pages: r.Pages}).Select(t.Context(), rowchange.Selection{XIDs: []pg.TransactionID{selected.XID}})
	if err != nil {
		t.Fatal(err)
	}
	tracer := &rowtrace.Tracer{Pages: r.Pages, From: r.Start.LSN, Until: last.Position, Selected: set}
	lives := map[int]bool{}
	err = tracer.Tenures(t.Context(), rowtrace.KeySearch{Parent: table, At: r.Start.LSN, Last: last.LSN}, func(found rowtrace.Tenure) error {
		lives[found.Life] = true
		return nil
	})
	if err != nil || len(lives) != 2 || lives[0] {
		t.Errorf("got the lives %v (%v), want two that have lost the key", lives, err)
	}
}
