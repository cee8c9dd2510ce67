package doctor

import (
	"strings"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// storeProblems reports what a node's examination has found in the object store, and "backup copy" in its copies.
func storeProblems(s Store) (list []Fault) {
	for _, p := range s.Problems {
		f := problemFault(p, "the object store", "the backup")
		f.Node = s.Node
		list = append(list, f)
	}
	for _, c := range s.Backups.GetCopies() {
		for _, p := range c.Problems {
			f := problemFault(p, "a copy of the object store", "a copy of the backup")
			f.Cause = c.Location + ": " + f.Cause
			f.Cure += "; each run of everpage backup copy checks this again"
			f.shared = f.Cause
			list = append(list, f)
		}
	}
	return list
}

// problemFault names the effect of a problem on a store or its contents. The texts come from package store.
func problemFault(p *pb.StoreProblem, store, contents string) Fault {
	f := Fault{Cause: p.What, Cure: p.Remedy, warning: p.Warning, shared: p.What}
	switch {
	case strings.HasPrefix(p.What, "the bucket has Object Lock"):
		f.Fault = contents + " may not be protected from deletion"
	case strings.HasPrefix(p.What, "a recovery would lack"):
		f.Fault = contents + " is incomplete"
	case !p.Warning:
		f.Fault = store + " cannot be relied on"
	case strings.HasPrefix(p.What, "it could not be tested"):
		f.Fault = store + " may lack a capability"
	case strings.Contains(p.What, "conditional writes (If-None-Match)"):
		f.Fault = store + " is not protected from a second writer"
		f.Risk = riskUnconditional
	default:
		f.Fault = store + " may grow without limit"
	}
	return f
}
