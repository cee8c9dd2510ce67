package rowhistory_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowhistory"
	"everpage/cmd/rows/change/rowout"
	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
)

// Every committed version is found after VACUUM has removed it, through an index of two levels whose pages split.
func TestRecordedHistory(t *testing.T) {
	r := recording.New(t, "create table t (id int primary key, v text)", "insert into t select generate_series(2, 2000, 2), 'a'")
	want := []string{"existing 0 [900 a]"}
	var last recording.Commit
	for _, step := range []struct {
		sql   string
		kind  rowhistory.Kind // empty if the row does not change
		value string
	}{
		{"update t set v = 'x' where id = 900; update t set v = 'b' where id = 900", rowhistory.Update, "b"},
		{"insert into t select generate_series(1, 2000, 2), 'a'; savepoint s; delete from t; rollback to s", "", ""},
		{"select from t for key share; savepoint s; update t set v = 'c' where id = 900", rowhistory.Update, "c"},
		{"savepoint s; delete from t where id = 900", rowhistory.Delete, "c"},
		{"insert into t values (900, 'd') on conflict do nothing", rowhistory.Insert, "d"},
	} {
		if last = r.Commit(step.sql); step.kind != "" {
			want = append(want, fmt.Sprintf("%s %d [900 %s]", step.kind, last.XID, step.value))
		}
		r.Primary.MustSQL(t, recording.Database, "vacuum (freeze, index_cleanup on) t")
	}
	h, err := rowhistory.Read(t.Context(), &rowchange.Source{Pages: r.Pages, Clone: r.Clone}, rowhistory.Request{
		Table: pgcatalog.RelName{Relation: "t"}, Key: []rowhistory.Condition{{Column: "id", Value: "900"}},
		Branch: last.Branch, From: r.Start.LSN, To: last.LSN, Progress: func(int64, int64) {},
	})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, v := range h.Versions {
		got = append(got, fmt.Sprintf("%s %d %s", v.Kind, v.Commit.XID, v.Values))
	}
	if !slices.Equal(got, want) || len(h.Notes) > 0 { // a search without the index leaves a note
		t.Errorf("the versions are %q, want %q; notes: %q", got, want, h.Notes)
	}
}

func TestKeyPassesToAnotherRow(t *testing.T) {
	const taken, doubtful = "another row took the key", "the table was rewritten, and another row may have taken the key"
	r := recording.New(t, "create table t (id int primary key, v int); insert into t values (1, 0), (2, 0)")
	want := []string{""}
	var last recording.Commit
	for _, step := range [][2]string{
		{"update t set v = 1; update t set v = 2", ""},
		{"update t set v = 3; cluster t using t_pkey", ""},
		{"alter table t rename v to w", "the table's columns changed"},
		{"alter table t alter id type int using 3 - id", doubtful},
		{"delete from t; insert into t values (1, 4)", taken},
		{"truncate t; insert into t values (1, 5)", taken},
		{"delete from t; insert into t values (1, 6); cluster t", taken},
	} {
		last = r.Commit(step[0])
		want = append(want, step[1])
	}
	h, err := rowhistory.Read(t.Context(), &rowchange.Source{Pages: r.Pages, Clone: r.Clone}, rowhistory.Request{
		Table: pgcatalog.RelName{Relation: "t"}, Key: []rowhistory.Condition{{Column: "id", Value: "1"}},
		Branch: last.Branch, From: r.Start.LSN, To: last.LSN, Progress: func(int64, int64) {},
	})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, v := range h.Versions {
		got = append(got, v.Note)
	}
	if !slices.Equal(got, want) {
		t.Errorf("the notes are %q, want %q", got, want)
	}

	h.Notes = []string{"last"}
	for format, phrase := range map[rowout.Format]string{rowout.Terminal: "rewritten  v renamed to w  (", rowout.CSV: ",6\nnote: last\n"} {
		var out strings.Builder
		options := rowout.Options{Format: format, Limit: rowout.DefaultLimit, Decoder: rowout.NewDecoder(t.Context(), nil), Messages: &out}
		if err := h.Print(&out, rowout.Span{}, options, ""); err != nil || !strings.Contains(out.String(), phrase) {
			t.Errorf("want %q in\n%s\nerror: %v", phrase, &out, err)
		}
	}
}
