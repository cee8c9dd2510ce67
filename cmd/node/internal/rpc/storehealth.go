package rpc

import (
	"fmt"
	"slices"
	"time"

	"everpage/backup/store"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/follow"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// backupStages names the duties that StoreHealth lists as stalls.
var backupStages = map[duty.Kind]string{duty.Archive: "wal", duty.HoldSlot: "slot", duty.Upload: "pages"}

// StoreHealth is what the node knows of the backup without asking the object store; nil if it has none.
func (n *Services) StoreHealth() *pb.StoreHealth {
	if n.objects == nil {
		return nil
	}
	archiveEvery, backupEvery := n.objects.Intervals()
	h := &pb.StoreHealth{
		Problems:            problemsToWire(n.objects.Backend.Problems()),
		ArchiveEverySeconds: archiveEvery.Seconds(),
		BackupEverySeconds:  backupEvery.Seconds(),
	}
	h.State = string(n.objects.State())
	h.BackupSeen = n.objects.Backend.Seen()
	for _, d := range n.opt.Duties.List() {
		if f, stage := dutyToWire(d).Failure, backupStages[d.Kind]; f != nil && stage != "" {
			h.Stalls = append(h.Stalls, &pb.BackupStall{Stage: stage, What: f.Effect, Cause: f.Cause, Seconds: f.Seconds, Overdue: f.Fault})
		}
	}
	if p, exposed := n.objects.ExposedSecret(); exposed {
		h.ExposedSecret = problemToWire(p)
	}
	return h
}

func problemToWire(p store.Problem) *pb.StoreProblem {
	return &pb.StoreProblem{What: pg.Text(p.What), Remedy: pg.Text(p.Remedy), Warning: p.Warning}
}

func problemsToWire(problems []store.Problem) (out []*pb.StoreProblem) {
	for _, p := range problems {
		out = append(out, problemToWire(p))
	}
	return out
}

// storeWarnings describes what endangers the backup on any node.
func storeWarnings(st *pb.StatusResponse) (warnings []string) {
	hasStore := func(n *pb.NodeStatus) bool { return n.GetHealth().GetStore() != nil }
	if st.Leader == "" && st.Follow.GetState() == follow.StateStreaming && slices.ContainsFunc(st.Nodes, hasStore) {
		warnings = append(warnings, "the backup is not advancing: only the leader archives WAL, and the cluster has no leader")
	}
	for _, n := range st.Nodes {
		h := n.GetHealth().GetStore()
		for _, s := range h.GetStalls() {
			warnings = append(warnings, fmt.Sprintf("the backup is not advancing on node %s, for %s: %s: %s", n.Name, time.Duration(s.Seconds)*time.Second, s.What, s.Cause))
		}
		for _, p := range h.GetProblems() {
			if text := fmt.Sprintf("object store: %s; %s", p.What, p.Remedy); !p.Warning && !slices.Contains(warnings, text) {
				warnings = append(warnings, text)
			}
		}
		if p := h.GetExposedSecret(); p != nil {
			warnings = append(warnings, fmt.Sprintf("node %s: %s; %s", n.Name, p.What, p.Remedy))
		}
	}
	return warnings
}
