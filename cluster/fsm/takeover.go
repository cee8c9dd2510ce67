package fsm

import (
	"slices"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// A take-over is pending until exactly one of two things is committed: main moves to its successor, or it is revoked.
// Meanwhile main moves nowhere else.

// TakeOverFormat is the cluster format of release 0.7.
const TakeOverFormat = 12

// SuccessorFormat is the cluster format in which a take-over can carry an address.
const SuccessorFormat = 13

// CheckSuccessorAddress fails if a take-over cannot carry an address.
func (s *State) CheckSuccessorAddress() error {
	switch {
	case !s.AllKnow(SuccessorFormat):
		return refuse(`--advertise requires release 0.8 or later on all nodes; omit it, and run "everpage attach" afterwards`)
	case s.Follow.Sender != "":
		return refuse(`--advertise requires a role for the nodes, which the database of "everpage primary" lacks; omit it, and run "everpage attach" afterwards`)
	case s.Follow.Conninfo == "" || s.Follow.Kind != pg.KindPrimary:
		return refuse(`--advertise requires an attached primary, whose role the nodes keep; omit it, and run "everpage attach" afterwards`)
	}
	return nil
}

// CheckTakeOver fails if no take-over can begin, whatever its target.
func (s *State) CheckTakeOver() error {
	if err := s.refuseRemoved(); err != nil {
		return err
	}
	for _, n := range s.Whole().Nodes {
		if n.Format < TakeOverFormat {
			return refuse("node %s runs a release before 0.7, which cannot fence a primary; "+
				"upgrade or remove it, or stop the primary and omit --take-over", n.Name)
		}
	}
	if main := s.Branch(0); main == nil || !main.Imported {
		return refuse("the first base backup is not complete, so there is nothing to restore")
	}
	return nil
}

func beginTakeOver(s *State, c *command.BeginTakeOver) error {
	if err := s.CheckTakeOver(); err != nil {
		return err
	}
	switch {
	case c.ID == "":
		return never("a take-over requires an ID")
	case c.ID == s.TakeOvers.Pending.ID:
		return nil // proposed twice
	case slices.Contains(s.TakeOvers.Revoked, c.ID):
		return refuseRevoked(c.ID)
	case c.FollowEpoch != s.Follow.Epoch:
		return refuse("the attached primary, its lineage or another take-over has changed concurrently; try again")
	}
	isUnattended := c.Claim.Tenure != ""
	if isUnattended {
		if err := checkClaim(s, c); err != nil {
			return err
		}
	}
	if c.Address != "" && !c.SendsWAL {
		if err := s.CheckSuccessorAddress(); err != nil {
			return err
		}
		s.Format = max(s.Format, SuccessorFormat)
	}
	if replaced := s.TakeOvers.Pending.ID; replaced != "" {
		s.revoke(replaced)
	}
	s.endBeginning() // the end of a base backup would move main
	s.Follow.Importer = ""
	s.setPending(c.TakeOver)
	if !c.SendsWAL {
		s.Follow.Successor = c.Address
	}
	if isUnattended {
		s.beginFailover(c)
	}
	s.Format = max(s.Format, TakeOverFormat)
	return nil
}

func revokeTakeOver(s *State, c *command.RevokeTakeOver) error {
	switch {
	case c.ID == "":
		return never("a take-over requires an ID")
	case !s.AllKnow(TakeOverFormat):
		return refuse("not all nodes support take-overs")
	case slices.Contains(s.TakeOvers.Revoked, c.ID):
		return nil
	case slices.Contains(s.TakeOvers.Followed, c.ID):
		return refuse("take-over %s is complete, and its successor may have acknowledged commits; "+
			"to move the primary again, run another take-over", c.ID)
	}
	s.revoke(c.ID)
	if c.ID == s.TakeOvers.Pending.ID {
		s.setPending(command.TakeOver{})
	}
	s.Format = max(s.Format, TakeOverFormat)
	return nil
}

// revoke bars a successor, and ends the lease that keeps its fork. A mount has a lease of its own.
func (s *State) revoke(id string) {
	s.TakeOvers.Revoked = append(slices.Clone(s.TakeOvers.Revoked), id)
	if s.Primary.Lock.Directory == id && s.Format < SenderFormat { // since then, the holder keeps it until its server has exited
		s.Primary.Lock = command.Lock{}
	}
	for _, r := range s.Restored {
		if takeOverIn(r.Purpose) == id {
			s.Leases = slices.DeleteFunc(slices.Clone(s.Leases), func(l Lease) bool { return l.Number == r.Lease })
		}
	}
}

func refuseRevoked(id string) error {
	return refuse("take-over %s was given back, or replaced by a later one", id)
}

func (s *State) setPending(t command.TakeOver) {
	s.TakeOvers.Pending = t
	s.TakeOvers.Epoch++
	s.Follow.Successor = ""
	s.Primary.Pending = command.Failover{}
	s.Follow.Epoch++
}

// succeed is part of every command that moves main. It completes a pending take-over, or refuses the move.
func (s *State) succeed(c command.Succession, timeline pg.TimelineID) error {
	pending := s.TakeOvers.Pending.ID
	switch {
	case slices.Contains(s.TakeOvers.Revoked, c.TakeOver):
		return refuseRevoked(c.TakeOver)
	case pending != "" && pending != c.TakeOver:
		return refuse("take-over %s is pending, so only its successor can be followed", pending)
	case c.Epoch != s.TakeOvers.Epoch:
		return refuse("a take-over has begun or ended concurrently")
	case pending != "":
		completed := s.TakeOvers.Pending
		s.TakeOvers = s.TakeOvers.Completed(timeline)
		s.Follow.Successor = ""
		s.completeFailover(completed)
	}
	return nil
}

// moveServer gives the attached primary the address of a successor, unless it was detached meanwhile.
//
// The slots that are to be dropped on the attached primary get that address, too, as if the successor had kept the old one.
// A replaced server may never respond again. If it does, its slots are known from the slot records.
func (s *State) moveServer(to command.MovedServer) {
	if to.Conninfo == "" || s.Follow.Conninfo == "" {
		return
	}
	s.Left = slices.Clone(s.Left)
	for i, l := range s.Left {
		if l.Primary == s.Follow.Primary {
			s.Left[i].Conninfo = to.Conninfo
			s.Left[i].Primary = to.Primary
		}
	}
	s.Follow.Conninfo, s.Follow.Primary = to.Conninfo, to.Primary
}
