package changelist_test

import (
	"slices"
	"strings"
	"testing"

	"everpage/cmd/rows/change/rowchange"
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
