package doctor

import pb "everpage/pageapi/pagepb/everpage/v1"

// unattached is the fault of a source without a primary. If a node is trying to attach the one of its settings, the
// remedy is not "everpage attach": the node may be holding back to protect a recovery.
func unattached(r *Report) Fault {
	f := Fault{
		Fault: "no primary is attached",
		Cause: "everpage attach has not been run, or the primary was detached",
		Cure:  "everpage attach CONNINFO --wait",
	}
	if node, d := PendingAttach(r.Status); d != nil {
		f.Cause = "node " + node + " has not been able to apply its setting " + d.Subject
		if d.Subject == DeferredByRecovery {
			f.Cause = "the cluster was recovered from a copy, and has left the primary to the original cluster"
		}
		f.Cure = d.Failure.Remedy
	}
	return f
}

// DeferredByRecovery is the subject of a pending attach that a recovery has left to the operator.
const DeferredByRecovery = "--recover"

// PendingAttach returns a node that has failed so far to apply its attach settings, and that duty. Otherwise the duty is nil.
func PendingAttach(status *pb.StatusResponse) (node string, duty *pb.Duty) {
	for _, n := range status.GetNodes() {
		for _, d := range n.GetHealth().GetDuties() {
			if d.Name == "attach" && d.Failure != nil {
				return n.Name, d
			}
		}
	}
	return "", nil
}
