package changelist_test

import (
	"slices"
	"strings"
	"testing"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/changelist"
	"everpage/deploy/test/recording"
)

func TestNotesOfView_Slow(t *testing.T) {
	r := recording.New(t, "create role web; grant connect, create on database postgres to web")
	revoke := r.Commit("revoke connect, create on database postgres from web, public")
	advisor := changelist.Advisor{Source: &rowchange.Source{Pages: r.Pages}, Now: revoke.Position}
	set, err := advisor.Source.Select(t.Context(), rowchange.Selection{XIDs: []uint32{revoke.XID}})
	if err != nil {
		t.Fatal(err)
	}
	notes := func() []string {
		var report rowchange.Report
		advisor.OfSet(t.Context(), changelist.Selection{}, set).Suggest(&report, false)
		return report.Notes
	}
	want := []string{"revoke CONNECT on database postgres from PUBLIC", "revoke CONNECT, CREATE on database postgres from web"}
	if got := notes(); !slices.Equal(got, want) {
		t.Errorf("the notes are %q, want %q", got, want)
	}

	advisor.Main = &revoke.Position
	if got := notes(); !slices.Equal(got, want) {
		t.Errorf("the notes for a commit that the main lineage has are %q", got)
	}
	advisor.Main = &r.Start
	if got := notes(); !strings.Contains(got[len(got)-1], "the main lineage lacks") {
		t.Errorf("the notes for a commit that the main lineage lacks are %q", got)
	}
}

// The text of a view names objects and no catalogs, and tells each event once.
func TestObjectsOfView_Slow(t *testing.T) {
	r := recording.New(t, "create table t (id serial primary key); create function f() returns int return 1")
	var selection rowchange.Selection
	var last recording.Commit
	for _, sql := range []string{"alter table t drop constraint t_pkey", "drop function f", "drop table t", "create type e as enum ()"} {
		last = r.Commit(sql)
		selection.XIDs = append(selection.XIDs, last.XID)
	}
	source := &rowchange.Source{Pages: r.Pages, Clone: r.Clone}
	set, err := source.Select(t.Context(), selection)
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	w := rowout.NewWriter(&out, rowout.Options{Decoder: &rowout.Decoder{}})
	var all rowchange.Report
	for _, member := range set.Transactions {
		report, err := source.Changes(t.Context(), member, rowchange.Filter{}, w.WriteChange)
		if err != nil {
			t.Fatal(err)
		}
		all.Events = append(all.Events, report.Events...)
	}
	advisor := changelist.Advisor{Source: source, Now: last.Position}
	summary := advisor.OfSet(t.Context(), changelist.Selection{}, set).Suggest(&all, false)
	if err := w.FinishSummary(&all, summary); err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]int{"pg_catalog": 0, "ddl:": 1, "public.t\n": 1, "drop function public.f": 1, "create type public.e": 1} {
		if got := strings.Count(out.String(), text); got != want {
			t.Errorf("%q occurs %d times, want %d:\n%s", text, got, want, &out)
		}
	}
}
