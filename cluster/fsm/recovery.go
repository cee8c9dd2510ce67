package fsm

import (
	"cmp"
	"slices"

	"everpage/cluster/command"
)

// This file finds the latest directory of "everpage primary" after a recovery of the nodes.
//
// The object store may have missed take-overs. So every known machine first reports the directories that the lost cluster has
// followed. They are then followed again in the order of their timelines, each once its predecessor has delivered the WAL up
// to their fork. The last one is the primary's.

var errNoRecovery = refuse("the nodes are not waiting for the machines of a recovered primary")

func recoverPrimary(s *State, c *command.RecoverPrimary) error {
	if err := s.CheckSenderFormat(); err != nil {
		return err
	}
	if c.Sender != "" {
		f := &s.Follow
		f.SystemIdentifier, f.Major, f.WALSegmentSize = c.System.SystemIdentifier, c.System.Major, c.System.WALSegmentSize
		s.followSender(c.Sender, c.Primary)
	}
	s.Primary.Recovery = new(c.Recovery)
	s.Primary.Kept = c.Kept
	s.Format = max(s.Format, SenderFormat)
	return nil
}

func reportMachine(s *State, c *command.ReportMachine) error {
	if s.Primary.Recovery == nil {
		return errNoRecovery
	}
	next := *s.Primary.Recovery
	next.Awaited = slices.DeleteFunc(slices.Clone(next.Awaited), func(name string) bool { return name == c.Name })
	next.Successors = slices.Clone(next.Successors)
	for _, successor := range c.Successors {
		if IsNewSuccessor(s, successor) {
			next.Successors = append(next.Successors, successor)
		}
	}
	slices.SortFunc(next.Successors, func(a, b command.Successor) int { return cmp.Compare(a.Timeline, b.Timeline) })
	s.Primary.Recovery = &next
	for _, id := range c.Unused {
		if StandingOf(s, id) == DirectoryUnknown {
			s.revoke(id)
		}
	}
	return nil
}

// IsNewSuccessor reports whether a recovery has yet to learn of a directory that comes after the followed one.
func IsNewSuccessor(s *State, successor command.Successor) bool {
	isSame := func(other command.Successor) bool { return other.ID == successor.ID }
	isLater := StandingOf(s, successor.ID) == DirectoryUnknown && successor.Timeline > s.FollowedTimeline()
	return isLater && !slices.ContainsFunc(s.Primary.Recovery.Successors, isSame)
}

func confirmRecovery(s *State) error {
	if s.Primary.Recovery == nil {
		return errNoRecovery
	}
	next := *s.Primary.Recovery
	next.Awaited = nil
	s.Primary.Recovery = &next
	return nil
}

func advanceRecovery(s *State, c *command.AdvanceRecovery) error {
	r := s.Primary.Recovery
	if r == nil {
		return errNoRecovery
	}
	var next command.Successor
	if len(r.Successors) > 0 {
		next = r.Successors[0]
	}
	switch {
	case len(r.Awaited) > 0, next.ID != c.Successor, c.Epoch != s.TakeOvers.Epoch, s.TakeOvers.Pending.ID != "":
		return refuse("the recovery has changed concurrently")
	case next.ID == "":
		s.Primary.Recovery = nil
	case StandingOf(s, next.ID) != DirectoryUnknown: // an administrator has given its take-over back
		s.Primary.Recovery = withoutSuccessor(r, next.ID)
	default:
		s.setPending(command.TakeOver{ID: next.ID, Holder: next.Machine, Unattended: s.Follow.SystemIdentifier, SendsWAL: true})
	}
	return nil
}

func withoutSuccessor(r *command.Recovery, id string) *command.Recovery {
	if r == nil {
		return nil
	}
	next := *r
	next.Successors = slices.DeleteFunc(slices.Clone(r.Successors), func(x command.Successor) bool { return x.ID == id })
	return &next
}

// KnownMachines returns the names of the agents that run the primary or could take over, in order.
func KnownMachines(s *State) []string {
	p := s.Primary
	names := []string{p.Server, p.Lock.Name}
	for _, spare := range p.Spares {
		names = append(names, spare.Name)
	}
	if p.Recovery != nil {
		names = append(names, p.Recovery.Awaited...)
		for _, successor := range p.Recovery.Successors {
			names = append(names, successor.Machine)
		}
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "" })
}
