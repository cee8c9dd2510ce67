package succession

import (
	"slices"

	"everpage/cluster/command"
)

// Verdict says whether a server is followed, and otherwise what it takes.
type Verdict int

const (
	Follow          Verdict = iota
	NeedsAttach             // it can continue the history once an administrator accepts it
	NeedsNewHistory         // it cannot continue the history
	Fenced                  // it is not the successor of the pending take-over
	Revoked                 // it is never followed
)

// Completeness says whether a server has every commit of main.
type Completeness int

const (
	Unknown Completeness = iota
	Complete
	Incomplete
)

// Server is what is known of a server of main's database system.
type Server struct {
	Descent
	Superseded    bool // its Copy was followed once, and main has left it since
	AtLastAddress bool // the nodes last streamed from its address
	Completeness  Completeness
}

// Decide returns the verdict on a server, with a reason unless that is Follow. The first case that fits decides.
func Decide(takeOvers command.TakeOvers, s Server) (Verdict, string) {
	pending := takeOvers.Pending.ID
	switch {
	case slices.Contains(takeOvers.Revoked, s.TakeOver()):
		return Revoked, "its take-over was given back, or replaced by a later one"
	case pending != "" && pending == s.TakeOver():
		return Follow, ""
	case pending != "":
		return Fenced, "it is not the successor of the pending take-over"

	// After a take-over, main descends from the successor or from a later restore.
	case s.Copy == nil && s.Continues:
		return Follow, "" // the primary, or a promoted standby
	case s.Copy == nil, s.Superseded:
		return NeedsNewHistory, "it is the old primary, or descends from one that has been replaced"
	case s.Copy.Maker == Clone:
		return NeedsNewHistory, "it is a clone"
	case s.Copy.To < takeOvers.Timeline:
		return NeedsAttach, "it was restored before the last take-over"

	case s.Copy.Maker == Restore && !s.AtLastAddress:
		return NeedsAttach, "it was restored without --in-place, and is not at the primary's address"
	case !s.Copy.Latest, s.Completeness == Complete:
		return Follow, ""
	case s.Completeness == Incomplete:
		return NeedsAttach, "it was restored without a target, but lacks later commits of main"
	}
	return NeedsAttach, "it was restored without a target, and not all nodes have confirmed that it lacks no commit of main"
}
