package doctor

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"everpage/cmd/internal/hint"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Source is one source of a cluster that has others than the default one.
type Source struct {
	Status *pb.SourceStatus
	Report *Report // nil if it could not be gathered
	Error  string  // why not
}

// RunSources runs the checks of the cluster once, and the others for each source. Their findings name the source. Of the
// cluster's report it uses only the nodes, the certificates, the release and the times.
func RunSources(cluster *Report, sources []Source) (results []Result) {
	cluster = withAllBytes(cluster, sources)
	unused := cluster.Status.GetFollow().GetState() == "detached" &&
		!slices.ContainsFunc(sources, func(s Source) bool { return s.Status.Name == "default" })
	for _, c := range checks(cluster) {
		result, applies := Result{Name: c.name, What: c.what}, false
		if c.scope != ofSource && (c.applies == nil || c.applies(cluster)) {
			result, applies = c.run(cluster), true
		}
		if c.scope == ofBoth { // the default source has its turn below
			result.Faults = slices.DeleteFunc(result.Faults, func(f Fault) bool { return f.shared == "" })
		}
		if unused && c.scope == ofSource && c.applies == nil {
			// The default source also has the duties of the whole node and of removed sources, even if it is not in use.
			result, applies = check{name: c.name, what: c.what, find: func(*Report) []Fault { return nil }}.run(cluster), true
		}
		if c.scope == ofClusterAndDuties {
			c.addDuties(sources, &result)
		} else if c.scope != ofCluster {
			applies = c.runEach(sources, &result) || applies
		}
		if applies {
			results = append(results, result)
		}
	}
	return fold(slices.Insert(results, 1, running(cluster, sources)))
}

// addDuties adds the failing duties of the sources to a result, which has those of the default source already.
func (c check) addDuties(sources []Source, result *Result) {
	duties := check{name: c.name, find: func(*Report) []Fault { return nil }}
	for _, s := range sources {
		if s.Report != nil && s.Status.Name != "default" {
			result.add(s.Status.Name, duties.run(s.Report))
		}
	}
}

// runEach adds what a check finds in each source to a result, and reports whether the check applies to any.
func (c check) runEach(sources []Source, result *Result) (applies bool) {
	for _, s := range sources {
		switch {
		case s.Report == nil && c.applies == nil:
			result.add(s.Status.Name, Result{Unchecked: []string{"it could not be queried"}})
		case s.Report != nil && (c.applies == nil || c.applies(s.Report)):
			result.add(s.Status.Name, c.run(s.Report))
		default:
			continue
		}
		applies = true
	}
	return applies
}

// add adds the findings of a source. Those that all sources share are kept once.
func (r *Result) add(source string, found Result) {
	merge := func(list, more []Fault) []Fault {
		for _, f := range more {
			switch {
			case f.shared == "":
				f.Source, f.Cure = source, hint.For(source, f.Cure)
			case slices.ContainsFunc(list, func(other Fault) bool { return other.shared == f.shared }):
				continue
			}
			list = append(list, f)
		}
		return list
	}
	r.Faults, r.Warnings = merge(r.Faults, found.Faults), merge(r.Warnings, found.Warnings)
	for _, reason := range found.Unchecked {
		r.Unchecked = append(r.Unchecked, "source "+source+": "+reason)
	}
}

// withAllBytes returns a report in which the sizes of a node are those of all sources, and not of the default one.
func withAllBytes(cluster *Report, sources []Source) *Report {
	r := *cluster
	r.Status = proto.CloneOf(cluster.Status)
	for _, n := range r.Status.GetNodes() {
		for _, s := range sources {
			for _, h := range s.Status.Hosts {
				if h.Node == n.Name && s.Status.Name != "default" {
					n.StoreBytes += h.Progress.GetLocalBytes()
					n.SpoolBytes += h.Progress.GetSpoolBytes()
				}
			}
		}
	}
	return &r
}

// running checks that each source runs on those of its hosts that are up, and that it could be examined.
func running(cluster *Report, sources []Source) Result {
	result := Result{Name: "sources", What: "every source runs on all of its nodes"}
	if len(sources) == 0 {
		result.Faults = []Fault{{Check: result.Name, Fault: "no primary is attached", Cause: "all sources were removed", Cure: "everpage attach CONNINFO --source NAME --wait"}}
	}
	for _, s := range sources {
		var found Result
		fault := func(node, what, cause, cure string) {
			found.Faults = append(found.Faults, Fault{Check: result.Name, Node: node, Fault: what, Cause: cause, Cure: cure})
		}
		for _, h := range s.Status.Hosts {
			switch {
			case h.Condition == "stopped":
				fault(h.Node, "the source has stopped on this node", h.Failure, "correct that; the node retries within a minute, and its log has the details")
			case h.Progress.GetState() == "stopped" && (s.Report == nil || s.Report.Status.GetFollow().GetState() != "stopped"):
				fault(h.Node, "the node receives no WAL of this source", h.Progress.Message, "correct that, then run: everpage attach CONNINFO")
			case h.Condition == "running", nodeNamed(s.Report, h.Node).GetHealth() != nil: // it has responded since
			case h.Condition == "starting":
				found.Unchecked = append(found.Unchecked, "it is still starting on node "+h.Node)
			case nodeNamed(cluster, h.Node).GetHealth() != nil:
				fault(h.Node, "the source does not respond on this node", "it hangs, or the node is overloaded", "see the node's log; if this lasts, restart the node: systemctl restart everpage")
			default:
				found.Unchecked = append(found.Unchecked, "node "+h.Node+" did not report")
			}
		}
		if s.Report == nil {
			fault("", "the source could not be queried", cmp.Or(s.Error, "no node responded"), "start its nodes if they are down: everpage source list")
			found.Faults[len(found.Faults)-1].follows = deadHosts(cluster, s.Status)
		}
		result.add(s.Status.Name, found)
	}
	return result
}

// deadHosts returns the outages of a source's nodes, if all of them are down.
func deadHosts(cluster *Report, s *pb.SourceStatus) []outage {
	dead := deadNodes(cluster, func(n *pb.NodeStatus) bool {
		return slices.ContainsFunc(s.Hosts, func(h *pb.SourceHost) bool { return h.Node == n.Name })
	})
	if len(dead) < len(s.Hosts) {
		return nil
	}
	return dead
}

// nodeNamed finds a node in a report; nil if either is missing.
func nodeNamed(r *Report, name string) *pb.NodeStatus {
	if r == nil {
		return nil
	}
	for _, n := range r.Status.GetNodes() {
		if n.Name == name {
			return n
		}
	}
	return nil
}
