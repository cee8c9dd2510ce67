package fsm

import (
	"slices"
	"strings"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// This file has the quorum for which the commits of "everpage primary" wait.

// WantedQuorum returns up to size active hosts, dead or alive. The members of the present quorum come first.
func WantedQuorum(s *State, size int) (wanted command.Quorum) {
	var others command.Quorum
	for _, n := range s.Nodes {
		m := command.Member{ID: n.ID, Name: n.Name}
		switch {
		case n.State != command.Active:
		case slices.Contains(s.Primary.Quorum, m):
			wanted = append(wanted, m)
		default:
			others = append(others, m)
		}
	}
	wanted = append(wanted, others[:max(0, min(len(others), size-len(wanted)))]...)
	slices.SortFunc(wanted, func(a, b command.Member) int { return strings.Compare(a.Name, b.Name) })
	return wanted
}

func checkQuorumOf(s *State, timeline pg.TimelineID) error {
	if !IsManaged(s) || timeline != s.TakeOvers.Timeline || s.TakeOvers.Pending.ID != "" {
		return refuse("the primary has changed concurrently")
	}
	return s.CheckPrimaryFormat()
}

func changeQuorum(s *State, c *command.ChangeQuorum) error {
	if err := checkQuorumOf(s, c.Timeline); err != nil {
		return err
	}
	if len(c.Quorum) == 0 {
		return never("a quorum requires a member")
	}
	if !slices.Equal(c.Quorum, s.Primary.Quorum) {
		s.Primary.Former = append(slices.Clone(s.Primary.Former), s.Primary.Quorum)
		s.Primary.Quorum = c.Quorum
	}
	s.Format = max(s.Format, PrimaryFormat)
	return nil
}

func settleQuorum(s *State, c *command.SettleQuorum) error {
	if err := checkQuorumOf(s, c.Timeline); err != nil {
		return err
	}
	if !slices.Equal(c.Quorum, s.Primary.Quorum) || c.Former != len(s.Primary.Former) {
		return refuse("the quorum has changed concurrently")
	}
	s.Primary.Former = nil
	return nil
}
