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
