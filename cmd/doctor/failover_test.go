package doctor

import (
	"slices"
	"strings"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestForgottenServerIsAFault(t *testing.T) {
	r := healthy()
	r.Status.Primary = &pb.PrimaryStatus{View: &pb.PrimaryView{
		Phase: pb.PrimaryView_PHASE_MANAGED, Holder: &pb.PrimaryCopy{Name: "db1"},
		Spares: []*pb.PrimaryCopy{{Name: "db2", Problem: "why", Forgotten: true}, {Name: "db3"}},
	}}
	list := failover(r)
	isLoss := func(f Fault) bool {
		return !f.warning && strings.Contains(f.Fault, "lacks the commits of the server on db2")
	}
	if len(list) != 1 || !slices.ContainsFunc(list, isLoss) {
		t.Errorf("faults: %+v", list)
	}
}

func TestPausedPrimaryIsNotToBeRestored(t *testing.T) {
	r := healthy()
	r.Status.Primary = &pb.PrimaryStatus{View: &pb.PrimaryView{Phase: pb.PrimaryView_PHASE_MANAGED, Holder: &pb.PrimaryCopy{Name: "db1"}}}
	r.Status.Leader = ""
	r.PrimaryError = "timeout"
	list := primary(r)
	if len(list) != 1 || list[0].Fault != "the database is paused" || strings.Contains(list[0].Cure, "restore") {
		t.Errorf("faults: %+v", list)
	}
}
