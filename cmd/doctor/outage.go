package doctor

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// This file makes one finding of one cause. When a node, the primary or the object store is down, many checks notice.
// One of them reports the outage itself, and the others say which outages would explain their findings. If such an
// outage was reported, fold turns those findings into its effects. Otherwise they stand alone, so none is lost.

// outage identifies something that is down. The zero value is none.
type outage struct {
	of   part
	node string // that is down, or cannot use the object store; empty if no node can
}

type part int

const (
	aNode part = iota + 1
	thePrimary
	theStore
)

// Effect is a finding that follows from a fault, and should end with it.
type Effect struct {
	Check  string   `json:"check"`
	Source string   `json:"source,omitempty"`
	Nodes  []string `json:"nodes,omitempty"` // that have it
	Effect string   `json:"effect"`
	Cause  string   `json:"cause"` // on the first of them

	warning bool
}

// fold moves the findings that an outage explains into the fault that reports it. A check that is left without a fault
// has not passed, so it refers to that one.
func fold(results []Result) []Result {
	var reports []*Fault
	for i := range results {
		for _, f := range results[i].Faults {
			if f.outage != (outage{}) && !slices.ContainsFunc(reports, f.isExplainedBy) {
				reports = append(reports, &f)
			}
		}
	}
	for i := range results {
		r := &results[i]
		var explaining []string // checks
		isEffect := func(f Fault) (found bool) {
			for _, report := range reports {
				if !f.isSame(report) && f.isExplainedBy(report) {
					report.addEffect(f)
					explaining = append(explaining, report.Check)
					found = true
				}
			}
			return found
		}
		r.Faults = slices.DeleteFunc(r.Faults, isEffect)
		r.Warnings = slices.DeleteFunc(r.Warnings, isEffect)
		if len(r.Faults) == 0 && len(explaining) > 0 {
			r.Unchecked = append(r.Unchecked, fmt.Sprintf("it cannot pass until the fault under %q is corrected", explaining[0]))
		}
	}
	for _, r := range results {
		for i, f := range r.Faults {
			if j := slices.IndexFunc(reports, f.isSame); j >= 0 {
				r.Faults[i] = *reports[j]
			}
		}
	}
	return results
}

// isSame reports whether both are one report of an outage.
func (f Fault) isSame(report *Fault) bool {
	return f.outage == report.outage && f.Source == report.Source
}

// isExplainedBy reports whether a finding is an effect of an outage, or another source's report of it. Sources share
// the nodes and the object store, but each has its own primary.
func (f Fault) isExplainedBy(report *Fault) bool {
	if report.outage.of == thePrimary && f.Source != report.Source {
		return false
	}
	return f.outage == report.outage || slices.Contains(f.follows, report.outage)
}

// addEffect adds a finding as an effect. One that several nodes have is listed once.
func (f *Fault) addEffect(found Fault) {
	text := cmp.Or(found.effect, found.Fault)
	i := slices.IndexFunc(f.Effects, func(e Effect) bool { return e.Effect == text && e.Source == found.Source })
	if i < 0 {
		i = len(f.Effects)
		f.Effects = append(f.Effects, Effect{Check: found.Check, Source: found.Source, Effect: text, Cause: found.Cause, warning: true})
	}
	e := &f.Effects[i]
	e.warning = e.warning && found.warning
	if found.Node != "" && !slices.Contains(e.Nodes, found.Node) {
		e.Nodes = append(e.Nodes, found.Node)
	}
	if found.relief != "" && f.outage.of == aNode && f.relief != found.relief {
		f.relief = found.relief
		f.Cure += "; " + found.relief
	}
}

// deadNodes returns the outages of those dead nodes that a function selects.
func deadNodes(r *Report, selects func(*pb.NodeStatus) bool) (list []outage) {
	for _, n := range r.Status.GetNodes() {
		if !n.Alive && selects(n) {
			list = append(list, outage{aNode, n.Name})
		}
	}
	return list
}

// deadNodesIn returns the outages of the dead nodes that an error message names. Nodes of all releases report their
// errors as text.
func deadNodesIn(r *Report, message string) []outage {
	return deadNodes(r, func(n *pb.NodeStatus) bool {
		names := regexp.QuoteMeta(n.Name) + "|" + regexp.QuoteMeta(cmp.Or(n.Address, n.Name))
		return regexp.MustCompile(`(^|[\s('",])(` + names + `)($|[\s)'",:;])`).MatchString(message)
	})
}

// storeOutages returns those that keep a node from the object store.
func storeOutages(node string) []outage { return []outage{{theStore, node}, {theStore, ""}} }

// explainDuty returns the outages that would explain the failure of a node's duty.
func explainDuty(r *Report, node string, d *pb.Duty) []outage {
	f := d.Failure
	// These report a loss or the result of an earlier run, which the end of an outage does not correct.
	if len(f.Losses) > 0 || slices.Contains([]string{"verify", "prove", "copy", "recover", "repair"}, d.Name) {
		return nil
	}
	var list []outage
	if slices.Contains([]string{"commits", "hold-slot", "standby"}, d.Name) {
		list = append(list, outage{of: thePrimary})
	}
	if d.Name == "commits" || d.Name == "fill" {
		list = append(list, deadNodesIn(r, f.Cause)...)
	}
	// Any other remedy is for a cause that the node has identified, and must be shown.
	if !strings.HasPrefix(f.Remedy, "correct that") {
		return list
	}
	list = append(list, deadNodesIn(r, f.Cause)...)
	if primary := r.Status.GetFollow().GetPrimary(); primary != "" && strings.Contains(f.Cause, primary) {
		list = append(list, outage{of: thePrimary})
	}
	uploads := slices.Contains([]string{"archive", "archive-old", "upload", "upload-branch"}, d.Name)
	if uploads || strings.Contains(d.Subject+f.Cause, "object store") {
		list = append(list, storeOutages(node)...)
	}
	return list
}
