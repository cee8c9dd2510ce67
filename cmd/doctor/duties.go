package doctor

import (
	"fmt"
	"slices"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// failingDuties reports the failures that the nodes have assigned to a check. found is what the check itself has found.
func failingDuties(r *Report, name string, found []Fault) (list []Fault) {
	for _, n := range r.Status.GetNodes() {
		for _, d := range n.GetHealth().GetDuties() {
			f := d.Failure
			// The check has asked the primary and read the proof, so it knows more about these two.
			if f == nil || checkOf(r, f) != name || ((d.Name == "follow" || d.Name == "prove") && len(found) > 0) {
				continue
			}
			failure := Fault{
				Node: n.Name, Duty: d.Name, Fault: f.Effect + " (for " + seconds(f.Seconds) + ")", Cause: f.Cause, Cure: f.Remedy, warning: !f.Fault,
				follows: explainDuty(r, n.Name, d), effect: f.Effect,
			}
			if d.Name == "commits" {
				failure.relief = "to let commits through meanwhile, change synchronous_standby_names on the primary"
			}
			list = append(list, failure)
		}
	}
	return list
}

// lostPages reports each lineage of which a node has found a part to be lost.
func lostPages(r *Report) (list []Fault) {
	reported := map[uint32]bool{}
	for _, n := range r.Status.GetNodes() {
		for _, d := range n.GetHealth().GetDuties() {
			for _, loss := range d.GetFailure().GetLosses() {
				if reported[loss.Branch] {
					continue
				}
				reported[loss.Branch] = true
				list = append(list, Fault{
					Fault:   fmt.Sprintf("some pages of lineage %d cannot be read", loss.Branch),
					Cause:   loss.Description,
					Cure:    fmt.Sprintf("follow the remedy for node %s under %q", n.Name, d.Failure.Check),
					warning: !d.Failure.Fault,
				})
			}
		}
	}
	return list
}

// checkOf returns the check that reports a failure. A newer node may name one that this release does not have.
func checkOf(r *Report, f *pb.DutyFailure) string {
	if slices.ContainsFunc(checks(r), func(c check) bool { return c.name == f.Check && c.applies == nil }) {
		return f.Check
	}
	return "duties"
}

func dutiesUnchecked(r *Report) []string {
	reasons := silentNodes(r)
	for _, n := range r.Status.GetNodes() {
		if h := n.GetHealth(); h != nil && len(h.Duties) == 0 {
			reasons = append(reasons, "node "+n.Name+" does not report its background duties")
		}
	}
	return reasons
}

// nodeWarnings passes on what the nodes warn of, each text once.
func nodeWarnings(r *Report) (list []Fault) {
	for _, n := range r.Status.GetNodes() {
		for _, text := range n.Warnings {
			if !slices.ContainsFunc(list, func(f Fault) bool { return f.Cause == text }) {
				list = append(list, Fault{
					Node: n.Name, Fault: "the node has issued a warning", Cause: text, warning: true,
					Cure: "act on it if it still applies; a warning about a past event remains until the node restarts",
				})
			}
		}
	}
	return list
}
