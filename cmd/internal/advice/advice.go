// Package advice decides how to go on when the primary, the nodes and the object store disagree. Each way continues from one
// of the three, so it must not be advised while another one has the only good copy of something.
package advice

import (
	"fmt"
	"strings"
)

// Facts say who alone has a good copy of some pages or commits.
type Facts struct {
	OnlyServer bool // the primary's directory, as when the nodes' pages differ from its own
	OnlyNodes  bool // the nodes, as when the primary's disk is corrupt, or was set back
	OnlyStore  bool // the object store, and a mount may depend on it
}

// Way is a way to go on.
type Way int

// The ways, with what each continues from.
const (
	TakeOver   Way = iota // the nodes
	NewHistory            // the primary's directory
	Recover               // the object store
	Rebuild               // the nodes, with an empty object store
	CopyRows              // none: rows must be copied by hand first
)

// Choose returns the ways that discard no only copy, the best one first. The first case that fits decides.
func Choose(f Facts) []Way {
	switch {
	case f.OnlyStore:
		return []Way{Recover} // a primary keeps what only it has, and delivers its commits afterwards
	case f.OnlyServer && f.OnlyNodes:
		return []Way{CopyRows}
	case f.OnlyServer:
		return []Way{NewHistory}
	case f.OnlyNodes:
		return []Way{TakeOver}
	}
	return []Way{Recover, Rebuild} // the nodes and the store merely disagree
}

// Setup has what the commands depend on.
type Setup struct {
	Limit      int64  // of the primary's disk; 0 if it has none
	NewHistory string // the steps that start one; empty for the plain command
	Managed    bool   // "everpage primary" runs the primary
}

// NewHistoryOfManaged is Setup.NewHistory for "everpage primary", whose server gives the nodes no base backup.
const NewHistoryOfManaged = `follow "A new history" in docs/primary.md`

// For returns the steps of the ways that Choose allows.
func For(f Facts, s Setup) string {
	var steps []string
	for _, way := range Choose(f) {
		steps = append(steps, s.steps(way))
	}
	return strings.Join(steps, "; ")
}

func (s Setup) steps(way Way) string {
	switch way {
	case TakeOver:
		if s.Managed {
			return `to continue from the nodes' data, run "everpage history fail-over"`
		}
		return "to continue from the nodes' data, stop the server, run " + s.takeOver() + ", and start the server there"
	case NewHistory:
		if s.NewHistory != "" {
			return "start a new history: " + s.NewHistory
		}
		return `start a new history: run "everpage attach CONNINFO --new-history"`
	case Recover:
		return "to continue from the object store, stop all nodes, move their data directories aside, and start one with --recover"
	case Rebuild:
		return `to continue from the nodes' data instead, restart all nodes with an empty location as --store, and run "everpage backup now --rebuild"`
	}
	return `neither a take-over nor a base backup would have all pages right: first dump the tables whose pages differ from the nodes', ` +
		"then stop the server, run " + s.takeOver() + ", and load them there"
}

func (s Setup) takeOver() string {
	if s.Limit == 0 {
		return `"everpage restore NEWDIR --in-place --take-over --mount"`
	}
	return fmt.Sprintf(`"everpage restore NEWDIR --in-place --take-over --mount --disk %dMB"`, s.Limit>>20)
}
