package fsm

import (
	"slices"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// This file has the quorum for which the commits of "everpage primary" wait.

// QuorumState says which nodes have the confirmed commits.
type QuorumState int

// The states of a quorum.
const (
	QuorumSettled  QuorumState = iota // a majority of Primary.Quorum
	QuorumChanging                    // a majority of that, or of one of Primary.Former
	QuorumUnknown                     // perhaps none: they were recovered, and the holder has not delivered its WAL yet
)

// QuorumStateOf returns the state of a source's quorum. An unknown quorum is stored as an empty one.
func QuorumStateOf(s *State) QuorumState {
	isUnknown := func(q command.Quorum) bool { return len(q) == 0 }
	switch {
	case isUnknown(s.Primary.Quorum), slices.ContainsFunc(s.Primary.Former, isUnknown):
		return QuorumUnknown
	case len(s.Primary.Former) > 0:
		return QuorumChanging
	}
	return QuorumSettled
}

// IsInQuorum reports whether a node may have confirmed commits that no majority of the present quorum has.
func IsInQuorum(s *State, id string) bool {
	isMember := func(q command.Quorum) bool { return q.Has(id) }
	return s.Follow.Sender != "" && (isMember(s.Primary.Quorum) || slices.ContainsFunc(s.Primary.Former, isMember))
}

func checkQuorumOf(s *State, timeline pg.TimelineID) error {
	if !IsManaged(s) || timeline != s.TakeOvers.Timeline || s.TakeOvers.Pending.ID != "" || s.Primary.Recovery != nil {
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
		if s.Follow.Sender != "" {
			s.Primary.QuorumEpoch = s.Index
		}
	}
	s.Format = max(s.Format, PrimaryFormat)
	return nil
}

func settleQuorum(s *State, c *command.SettleQuorum) error {
	if err := checkQuorumOf(s, c.Timeline); err != nil {
		return err
	}
	if !slices.Equal(c.Quorum, s.Primary.Quorum) || c.Former != len(s.Primary.Former) || c.Epoch != s.Primary.QuorumEpoch {
		return refuse("the quorum has changed concurrently")
	}
	s.Primary.Former = nil
	return nil
}
