package doctor

// unattached is the fault of a source without a primary. If a node is trying to attach the one of its settings, the
// remedy is not "everpage attach": the node may be holding back to protect a recovery.
func unattached(r *Report) Fault {
	f := Fault{
		Fault: "no primary is attached",
		Cause: "everpage attach has not been run, or the primary was detached",
		Cure:  "everpage attach CONNINFO --wait",
	}
	for _, n := range r.Status.GetNodes() {
		for _, d := range n.GetHealth().GetDuties() {
			if d.Name == "attach" && d.Failure != nil {
				f.Cause = "node " + n.Name + " has not been able to apply its setting " + d.Subject
				f.Cure = d.Failure.Remedy
			}
		}
	}
	return f
}
