package rpc

import (
	"strings"
	"testing"

	"everpage/cluster/fsm"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestInvalidMountReports(t *testing.T) {
	for _, req := range []*pb.ReportMountRequest{
		{Lsn: 9, Report: &pb.MountReport{Role: "copy"}},
		{Id: "m", Report: &pb.MountReport{Role: "copy"}},
		{Id: "m", Lsn: 9},
		{Id: "m", Lsn: 9, Report: &pb.MountReport{Role: "copy", NextLsn: 8}},
	} {
		if _, err := mountFromWire(req, func(uint32) uint32 { return 1 }); pageapi.CodeOf(err) != pageapi.Invalid {
			t.Errorf("%v: %v", req, err)
		}
	}
}

func TestOlderNodePreventsMounts(t *testing.T) {
	err := checkKnowMounts([]fsm.Node{{Name: "a", Format: fsm.OperationsFormat}, {Name: "b", Format: fsm.OperationsFormat - 1}})
	if err == nil || !strings.HasSuffix(err.Error(), "upgrade b") {
		t.Errorf("got %v", err)
	}
}
