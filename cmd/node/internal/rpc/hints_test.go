package rpc

import (
	"testing"

	"google.golang.org/protobuf/proto"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Advice gets the source, at any depth. Other text and the node's own copy stay as they are.
func TestHintResponse(t *testing.T) {
	response := func(advice string) proto.Message {
		return &pb.StatusResponse{Cluster: "everpage gc", Follow: &pb.FollowStatus{Message: advice, Warnings: []string{"other", advice}}}
	}
	own := response("run everpage gc")
	if got := hintResponse("b", pb.AdminService_Status_FullMethodName, own); !proto.Equal(got, response("run everpage gc --source b")) {
		t.Errorf("got %v", got)
	}
	if !proto.Equal(own, response("run everpage gc")) {
		t.Errorf("the node's copy became %v", own)
	}
}
