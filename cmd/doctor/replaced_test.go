package doctor

import (
	"strings"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/stream"
)

func TestRestoreIsAdvisedBeforeAttachIfAnEmptyServerMayAnswer(t *testing.T) {
	lacks := func(need string) []*pb.Preflight {
		return []*pb.Preflight{{Name: need, Level: "error", Remedy: "everpage attach CONNINFO"}}
	}
	reportOf := func(state, message string, checks []*pb.Preflight, failure string) *Report {
		follow := &pb.FollowStatus{State: state, Message: message, ConsistentLsn: 1}
		return &Report{Status: &pb.StatusResponse{Follow: follow}, Primary: checks, PrimaryError: failure}
	}
	otherSystem := reportOf("stopped", stream.ErrSystem.Error()+"\nrun everpage attach", nil, "")
	otherSystem.Status.Follow.Reason = pb.Reason_REASON_OTHER_SYSTEM
	for name, r := range map[string]*Report{
		"it refuses the password": reportOf("waiting", "", lacks(stream.NeedPassword), ""),
		"it refuses replication":  reportOf("waiting", "", lacks(stream.NeedHBA), ""),
		"it lacks the attribute":  reportOf("waiting", "", lacks(stream.NeedRole), ""),
		"it refuses everything":   reportOf("waiting", "", nil, "no pg_hba.conf entry"),
		"it admits the node":      otherSystem,
	} {
		faults := primary(r)
		if len(faults) != 1 {
			t.Fatalf("%s: got %+v", name, faults)
		}
		first, _, hasAttach := strings.Cut(faults[0].Cause+faults[0].Cure, "everpage attach")
		if !hasAttach || !strings.Contains(first, "everpage restore") || !strings.Contains(first, "docker compose run --rm restore") {
			t.Errorf("%s: got %+v", name, faults[0])
		}
		if !strings.Contains(first, "new or empty") || !strings.Contains(first, "--in-place --replace") {
			t.Errorf("%s: the remedy does not say which directory to use: %s", name, faults[0].Cure)
		}
	}

	streaming := primary(reportOf("streaming", "", lacks(stream.NeedPassword), ""))
	if strings.Contains(streaming[0].Cure, "restore") {
		t.Errorf("a restore is advised for a primary that is streaming: %+v", streaming)
	}
}
