package rpc

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Duties returns the state of the source's background duties on this node, and the last results of verify and prove.
func (n *Services) Duties() []duty.State {
	var list []duty.State
	if n.objects != nil {
		n.objects.ReportDuties()
		verify := duty.Verification(n.opt.Data)
		verify.Err = duty.WithRemedy(verify.Err, "correct that, or restore damaged objects from a copy of the object store; "+
			"then run: everpage verify --server "+n.cluster.PageAddress(n.cluster.ID()))
		list = append(list, verify)
	}
	if s := n.cluster.State(); s.LastProof() != nil && n.cluster.IsLeader() {
		prove := duty.State{Kind: duty.Prove}
		if p := s.LastSuccess(); p != nil {
			prove.LastSuccess = time.UnixMicro(p.Began)
		}
		if p := s.LastProof(); p.Failure != "" { // the text may quote rows, which not every role may see
			prove.Err, prove.FailingFor = errors.New(`"everpage info" has the details`), time.Since(time.UnixMicro(p.Began))
		}
		list = append(list, prove)
	}
	if n.cluster.IsLeader() {
		list = append(list, copyDuties(n.cluster.State())...)
	}
	return append(n.opt.Duties.List(), list...)
}

func dutyToWire(s duty.State) *pb.Duty {
	d := &pb.Duty{Name: string(s.Kind), Subject: pg.Text(s.Subject)}
	if !s.LastSuccess.IsZero() {
		d.LastSuccessUs = s.LastSuccess.UnixMicro()
	}
	if s.Err != nil {
		d.Failure = &pb.DutyFailure{
			Check: s.Kind.Check(), Effect: pg.Text(s.Effect()), Cause: pg.Text(s.Cause()), Remedy: pg.Text(s.Remedy()),
			Seconds: s.FailingFor.Seconds(), Fault: s.Fault(),
		}
		for _, l := range s.Losses() {
			d.Failure.Losses = append(d.Failure.Losses, &pb.ReplicaLoss{Branch: l.Branch, Description: l.Description})
		}
	}
	return d
}

// dutyWarnings describes the faults of all nodes' duties, except those that storeWarnings describes.
func dutyWarnings(st *pb.StatusResponse) (warnings []string) {
	for _, n := range st.Nodes {
		for _, d := range n.GetHealth().GetDuties() {
			if f := d.Failure; f.GetFault() && backupStages[duty.Kind(d.Name)] == "" {
				warnings = append(warnings, fmt.Sprintf("node %s: %s: %s", n.Name, f.Effect, f.Cause))
			}
		}
	}
	return warnings
}

// lossesOf describes the losses that the nodes report in a line of lineages.
func lossesOf(line []*fsm.Branch, nodes map[string]*pb.NodeProgress) (descriptions []string) {
	for _, n := range nodes {
		for _, d := range n.GetHealth().GetDuties() {
			for _, loss := range d.GetFailure().GetLosses() {
				if slices.ContainsFunc(line, func(b *fsm.Branch) bool { return b.Number == loss.Branch }) {
					descriptions = append(descriptions, loss.Description)
				}
			}
		}
	}
	slices.Sort(descriptions)
	return slices.Compact(descriptions)
}
