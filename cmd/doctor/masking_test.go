package doctor

import (
	"slices"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestRefreshFaults(t *testing.T) {
	erased := pb.Masking_MASKING_ERASED
	var got []string
	for _, f := range MaskingWarnings([]*pb.Branch{
		{Name: "stale", RefreshFailure: "why"},
		{Name: "closed", State: "failed", Failure: "a row", Masked: true, Masking: erased, HasInit: true},
		{Name: "theirs", State: "failed", Masked: true, Masking: erased, HasInit: true, Restricted: true},
		{Name: "unaccepted", Withheld: true},
		{Name: "child", Parent: "unaccepted", Withheld: true},
	}) {
		if f.warning || f.Cause == "a row" {
			t.Errorf("must be a fault that quotes no row: %+v", f)
		}
		got = append(got, f.Fault)
	}
	want := []string{
		`the refresh of branch "stale" failed at 1970-01-01 00:00:00 UTC`,
		`branch "closed" is closed`,
		`developers cannot create branches of branch "unaccepted"`,
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}
