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

func TestSilentPrimaryIsAFaultUnlessASpareIsReady(t *testing.T) {
	for problem, warning := range map[string]bool{"": true, "it lacks PostgreSQL": false} {
		r := healthy()
		r.Status.Primary = &pb.PrimaryStatus{SilentPart: "server", View: &pb.PrimaryView{
			Phase: pb.PrimaryView_PHASE_MANAGED, Holder: &pb.PrimaryCopy{Name: "db1"}, Spares: []*pb.PrimaryCopy{{Name: "db2", Problem: problem}},
		}}
		list := failover(r)
		i := slices.IndexFunc(list, func(f Fault) bool { return f.Fault == "the primary does not respond" })
		if i < 0 || list[i].warning != warning || !strings.HasPrefix(list[i].Cause, "the server on db1 ") {
			t.Errorf("with the spare's problem %q: %+v", problem, list)
		}
	}
}
