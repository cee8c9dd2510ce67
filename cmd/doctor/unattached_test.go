package doctor

import (
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestAttachIsNotAdvisedWhileANodeHoldsBack(t *testing.T) {
	health := &pb.NodeHealth{Duties: []*pb.Duty{{Name: "attach", Failure: &pb.DutyFailure{Remedy: "recover"}}}}
	status := &pb.StatusResponse{Follow: &pb.FollowStatus{State: "detached"}, Nodes: []*pb.NodeStatus{{Health: health}}}
	if faults := primary(&Report{Status: status}); len(faults) != 1 || faults[0].Cure != "recover" {
		t.Errorf("got %+v, want the node's remedy", faults)
	}
}
