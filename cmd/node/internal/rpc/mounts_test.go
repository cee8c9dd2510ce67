package rpc

import (
	"testing"

	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/failover"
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

func TestMismatchOfAnOlderHistoryIsNoWarning(t *testing.T) {
	s := &fsm.State{Main: 3, Branches: []fsm.Branch{{Number: 1}, {Number: 2}, {Number: 3, Parent: 2}}}
	for branch, want := range map[uint32]int{1: 0, 2: 1} {
		s.Leases = []fsm.Lease{{Branch: branch}}
		s.Leases[0].Mount.Mismatch = "1 page"
		if got := failover.MismatchWarnings(s); len(got) != want {
			t.Errorf("on lineage %d: %q", branch, got)
		}
	}
}
