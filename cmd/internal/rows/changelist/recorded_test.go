package changelist_test

import (
	"slices"
	"testing"

	"everpage/cmd/internal/rows/changelist"
	"everpage/cmd/internal/rows/rowout"
	"everpage/deploy/recording"
)

// Large writes and DDL are listed under the names that their tables had then. Small and rolled-back writes are not.
func TestRecordedNotable(t *testing.T) {
	r := recording.New(t, "create table t as select generate_series(1, 500) id", "create schema s create table u ()")
	update := r.Commit("update t set id = -id")
	r.Commit("insert into t values (1); savepoint a; delete from t; rollback to a")
	drop := r.Commit("drop table t; drop schema s cascade")
	span := rowout.Span{Branch: drop.Branch, From: r.Start.LSN, To: drop.LSN}
	list, err := changelist.Notable(t.Context(), r.Pages, span, changelist.MinRows, func(int, int) {})
	if err != nil || list.Incomplete() != nil || len(list.Transactions) != 2 {
		t.Fatalf("the list is %+v, %v", list, err)
	}
	want := []rowout.Total{{Database: recording.Database, Table: "public.t", Updated: 500}}
	if first := list.Transactions[0]; first.XID != update.XID || !slices.Equal(first.Tables, want) {
		t.Errorf("transaction %d is listed as %+v", update.XID, first)
	}
	suspect, _ := list.Suspect()
	schemas, tables := suspect.Dropped(t.Context(), r.Pages, span.Branch)
	if suspect.XID != drop.XID || !slices.Equal(schemas, []string{"postgres.s"}) || !slices.Equal(tables, []string{"postgres.public.t"}) {
		t.Errorf("the suspect %d dropped the schemas %q and the tables %q", suspect.XID, schemas, tables)
	}
}
