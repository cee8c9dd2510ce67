package primary

import (
	"fmt"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Action is what an agent does next.
type Action int

// The actions.
const (
	Wait     Action = iota // as a spare
	Create                 // the database
	Resume                 // the server of PrimaryView.Resumable
	TakeOver               // in a new directory
	Refuse                 // and exit
)

// Step is an action, with the reason for waiting or refusing.
type Step struct {
	Action Action
	Reason string
}

// Own is what an agent knows of itself.
type Own struct {
	MayCreate       bool
	HasHeldDatabase bool
	Problem         error // why its machine could not take over
}

// Decide chooses an agent's next step. The first case that fits decides.
func Decide(nodes *pb.PrimaryView, own Own) Step {
	isEmpty := nodes.Phase == pb.PrimaryView_PHASE_EMPTY
	switch {
	case !nodes.AcceptsWal:
		return Step{Wait, "the nodes run release 0.8, which cannot take the WAL from a mount; upgrade them first"}
	case nodes.Holder != nil:
		return Step{Wait, nodes.Holder.Name + " has the primary lock"}

	// Nobody has decided that the agents may replace this server.
	case nodes.Phase == pb.PrimaryView_PHASE_FOREIGN:
		return Step{Wait, `the primary is a server that this command did not start; to let it take over at that server's next clean shutdown, ` +
			`run as an administrator: everpage history hand-over`}

	// An empty database would hide a wrong --source or --server, or nodes that have lost their disks.
	case isEmpty && !own.MayCreate:
		return Step{Wait, "the source has no database; an agent with --create makes one"}
	case isEmpty && own.HasHeldDatabase:
		return Step{Refuse, "the source has no database, but this directory has held one: check --server and --source, " +
			"or recover the nodes; for a new database, use a new directory"}

	// The primary's own directory has all commits and all pages, so nothing that bars a successor concerns it.
	case nodes.Resumable != "":
		return Step{Action: Resume}

	case nodes.Refusal != "":
		return Step{Wait, nodes.Refusal}
	case isEmpty:
		return Step{Action: Create}
	case own.Problem != nil:
		return Step{Wait, fmt.Sprint("this machine cannot take over: ", own.Problem)}
	}
	return Step{Action: TakeOver}
}
