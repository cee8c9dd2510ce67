package changelist_test

import (
	"cmp"
	"maps"
	"testing"
	"time"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/changelist"
	"everpage/deploy/test/recording"
)

// No table was analyzed, so only their pages tell how many rows were lost, and that a small one was rewritten.
func TestRecordedLostRows(t *testing.T) {
	r := recording.New(t, `create table plans as select generate_series(1, 7) id; create table units as table plans; create table half as table plans;
		create table emptied as table plans; create table users as select generate_series(1, 30) id, 0 code`, "create database other")
	r.Primary.MustSQL(t, "other", "create table t as select generate_series(1, 11)")
	start := r.Commit("delete from users where id > 25")
	span := rowout.Span{Branch: start.Branch, From: start.LSN, FromTime: time.Now()}

	r.Commit("update plans set id = 8 where id = 1")
	rewrite := r.Commit("update plans set id = -id where id > 3")
	r.Commit("update half set id = 0 where id < 4")
	deletion := r.Commit("delete from units")
	r.Primary.MustSQL(t, recording.Database, "vacuum plans, units", "drop database other")
	ddl := r.Commit("truncate emptied; alter table users drop code")
	span.To, span.ToTime = ddl.LSN, time.Now()

	list, err := changelist.Notable(t.Context(), r.Pages, span, changelist.MinRows, func(int, int) {})
	if err != nil {
		t.Fatal(err)
	}
	advisor := changelist.Advisor{Source: &rowchange.Source{Pages: r.Pages}, Now: ddl.Position}
	if err := advisor.Annotate(t.Context(), list, changelist.Person); err != nil {
		t.Fatal(err)
	}
	names := map[uint32]string{rewrite.XID: "rewrite", deletion.XID: "deletion", ddl.XID: "DDL"}
	lost := map[string]int64{}
	for _, i := range list.Incidents {
		lost[cmp.Or(names[i.XIDs()[0]], i.Database)] = i.LostRows
	}
	if want := map[string]int64{"rewrite": 5, "deletion": 7, "DDL": 32, "other": 11}; !maps.Equal(lost, want) {
		t.Errorf("the candidates lost %v, want %v", lost, want)
	}
}
