package fsm

import (
	"slices"
	"strings"

	"everpage/cluster/command"
)

// This file has the primary lock of "everpage primary". It decides only who may try a take-over, and whose server may
// answer. Confirmed commits depend on the fence alone.

// PrimaryFormat is the cluster format of release 0.8.
const PrimaryFormat = SuccessorFormat

// maxSpares bounds the spares that a source records. Further ones work, but are not shown.
const maxSpares = 32

// CheckPrimaryFormat fails unless all nodes can read the commands of "everpage primary".
func (s *State) CheckPrimaryFormat() error {
	if !s.AllKnow(PrimaryFormat) {
		return refuse(`"everpage primary" requires release 0.8 or later on all nodes`)
	}
	return s.refuseRemoved()
}

// IsManaged reports whether the followed server is the successor of an unattended take-over.
func IsManaged(s *State) bool {
	t := s.TakeOvers
	return t.Unattended != 0 && t.Unattended == s.Follow.SystemIdentifier && t.Timeline == s.FollowedTimeline()
}

// IsUnborn reports whether a source has no history but that of unfinished creations, which no client has used.
func IsUnborn(s *State) bool {
	isEmpty := s.Follow.Conninfo == "" && len(s.Branches) == 0
	return isEmpty || slices.Contains(s.Primary.Seeds, s.Follow.SystemIdentifier)
}

// IsHandedOver reports whether an administrator has allowed the copies to succeed the followed server.
func IsHandedOver(s *State) bool {
	return s.Follow.Conninfo != "" && s.Primary.HandOver == handOverOf(s)
}

func handOverOf(s *State) command.HandOver {
	return command.HandOver{SystemIdentifier: s.Follow.SystemIdentifier, Timeline: s.FollowedTimeline()}
}

// IsAttendedPending reports whether a take-over of "everpage restore" is pending.
func IsAttendedPending(s *State) bool {
	return s.TakeOvers.Pending.ID != "" && s.TakeOvers.Pending.Unattended == 0
}

// IsPrimaryDirectory reports whether the nodes follow a directory, or did so until the pending take-over.
func IsPrimaryDirectory(s *State, directory string) bool {
	return IsManaged(s) && directory == s.TakeOvers.LastFollowed()
}

// IsReplacedDirectory reports whether a directory has no confirmed commit, or the nodes follow a successor of it.
func IsReplacedDirectory(s *State, directory string) bool {
	t := s.TakeOvers
	return slices.Contains(t.Revoked, directory) || (slices.Contains(t.Followed, directory) && directory != t.LastFollowed())
}

// KnowsDirectory reports whether the nodes have a record of a directory's take-over.
func KnowsDirectory(s *State, directory string) bool {
	t := s.TakeOvers
	return directory == t.Pending.ID || slices.Contains(t.Followed, directory) || slices.Contains(t.Revoked, directory)
}

// KnowsQuorums is false from a recovery until the holder has delivered the commits that it alone may have.
func KnowsQuorums(s *State) bool {
	isUnknown := func(q command.Quorum) bool { return len(q) == 0 }
	return !isUnknown(s.Primary.Quorum) && !slices.ContainsFunc(s.Primary.Former, isUnknown)
}

func mayAcquire(s *State, c command.Claim) bool {
	lock := s.Primary.Lock
	isFree := lock.Tenure == "" || lock.Tenure == c.Tenure || lock.Renewed == c.Expired
	return isFree && c.Tenure != "" && c.Tenure != s.Primary.Released
}

func (s *State) acquire(c command.Claim, directory string) {
	s.Primary.Lock = command.Lock{PrimaryCopy: c.PrimaryCopy, Tenure: c.Tenure, Directory: directory, Period: c.Period, Renewed: s.Index}
	s.forgetSpares(func(x command.Spare) bool { return x.Name == c.Name })
	s.Format = max(s.Format, PrimaryFormat)
}

// holdLock grants the lock, if that is free or the claimant's, for one of these:
//
//   - a seed, while the source is unborn
//   - the directory of the pending take-over
//   - the primary's directory, if its server still runs or its shutdown is the last one recorded. That revokes an
//     unattended take-over whose own lock has expired.
func holdLock(s *State, c *command.HoldLock) (command.LockStanding, error) {
	if err := s.CheckPrimaryFormat(); err != nil {
		return "", err
	}
	pending := s.TakeOvers.Pending.ID
	switch {
	case IsReplacedDirectory(s, c.Directory), c.Seed != 0 && !IsUnborn(s):
		return command.LockLost, nil
	case !mayAcquire(s, c.Claim), IsAttendedPending(s):
		return command.LockWithheld, nil
	case c.Seed != 0:
		if !slices.Contains(s.Primary.Seeds, c.Seed) {
			s.Primary.Seeds = append(slices.Clone(s.Primary.Seeds), c.Seed)
		}
	case c.Directory != "" && c.Directory == pending:
	case !IsPrimaryDirectory(s, c.Directory) || !mayContinue(s, c):
		return command.LockWithheld, nil
	default:
		s.revokeUnattended()
		s.Primary.Shutdown = 0
		s.Primary.Server = c.Name
	}
	s.acquire(c.Claim, c.Directory)
	return command.LockHeld, nil
}

// mayContinue reports whether the primary's directory has all that its server has ever written.
func mayContinue(s *State, c *command.HoldLock) bool {
	switch {
	case s.Primary.Lock.Tenure == c.Tenure:
		return true
	case !KnowsQuorums(s) && s.TakeOvers.Pending.ID != "": // the lost nodes may have followed that successor
		return false
	case !KnowsQuorums(s) && s.Primary.Shutdown == 0: // the record may be lost, so the proposing node has compared the WAL
		return true
	}
	return c.Shutdown == s.Primary.Shutdown
}

func (s *State) revokeUnattended() {
	if pending := s.TakeOvers.Pending; pending.Unattended != 0 {
		s.revoke(pending.ID)
		s.setPending(command.TakeOver{})
	}
}

func releaseLock(s *State, c *command.ReleaseLock) error {
	if err := s.CheckPrimaryFormat(); err != nil {
		return err
	}
	lock := s.Primary.Lock
	if c.Tenure == "" || lock.Tenure != c.Tenure {
		return nil
	}
	switch {
	case IsPrimaryDirectory(s, lock.Directory):
		s.Primary.Shutdown = c.Shutdown
	case lock.Directory == s.TakeOvers.Pending.ID && (KnowsQuorums(s) || len(s.Primary.Pending.Quorum) > 0):
		s.revokeUnattended() // not after a recovery, before which the lost nodes may have followed it
	}
	s.Primary.Lock = command.Lock{}
	s.Primary.Released = c.Tenure
	return nil
}

// checkClaim is the part of beginTakeOver that concerns an unattended one. It changes nothing.
func checkClaim(s *State, c *command.BeginTakeOver) error {
	switch {
	case c.Address == "" || c.Quorum == nil || len(*c.Quorum) == 0 || c.Unattended == 0:
		return never("an unattended take-over requires an address, a quorum and a system")
	case !mayAcquire(s, c.Claim):
		return refuse("%s has the primary lock", s.Primary.Lock.Name)
	case IsAttendedPending(s):
		return refuse("the take-over by %s is pending", s.TakeOvers.Pending.Holder)
	case !IsManaged(s) && !IsUnborn(s) && !IsHandedOver(s):
		return refuse("the primary was not handed over")
	case c.Order != s.Primary.Order.ID:
		return refuse("a failover was ordered or canceled concurrently")
	}
	return nil
}

// beginFailover follows setPending for an unattended take-over.
func (s *State) beginFailover(c *command.BeginTakeOver) {
	s.acquire(c.Claim, c.ID)
	s.Primary.Pending = command.Failover{To: c.Claim.Name, BeganUS: c.BeganUS, Order: c.Order, Quorum: *c.Quorum, Planned: true}
	if IsManaged(s) {
		s.Primary.Pending.From = s.Primary.Server
		s.Primary.Pending.Planned = s.Primary.Shutdown != 0
	}
}

// completeFailover is part of the completion of any take-over. After an attended one, no copy runs the primary.
func (s *State) completeFailover() {
	before := s.Primary
	s.Primary = command.Primary{Released: before.Released, Spares: before.Spares, Last: before.Last}
	if s.TakeOvers.Unattended == 0 {
		return
	}
	s.Primary.Lock = before.Lock
	s.Primary.Server = before.Lock.Name
	s.Primary.Quorum = before.Pending.Quorum
	s.Primary.Last = before.Pending
	s.Primary.Last.Quorum = nil
}

func putSpare(s *State, c *command.PutSpare) error {
	if err := s.CheckPrimaryFormat(); err != nil {
		return err
	}
	s.forgetSpares(func(x command.Spare) bool { return x.Name == c.Name || x.ReportedUS < c.SinceUS })
	if !c.Leave && len(s.Primary.Spares) < maxSpares {
		s.Primary.Spares = append(s.Primary.Spares, c.Spare)
		slices.SortFunc(s.Primary.Spares, func(a, b command.Spare) int { return strings.Compare(a.Name, b.Name) })
	}
	s.Format = max(s.Format, PrimaryFormat)
	return nil
}

func (s *State) forgetSpares(matches func(command.Spare) bool) {
	s.Primary.Spares = slices.DeleteFunc(slices.Clone(s.Primary.Spares), matches)
}

func setHandOver(s *State, c *command.SetHandOver) error {
	if err := s.CheckPrimaryFormat(); err != nil {
		return err
	}
	switch {
	case IsManaged(s):
		return refuse(`"everpage primary" runs the primary already`)
	case c.Cancel:
		s.Primary.HandOver = command.HandOver{}
		s.Primary.Order = command.Order{}
		return nil
	}
	if err := s.CheckSuccessorAddress(); err != nil {
		return refuse("no primary is attached")
	}
	s.Primary.HandOver = handOverOf(s)
	s.Format = max(s.Format, PrimaryFormat)
	return nil
}

func setOrder(s *State, c *command.SetOrder) error {
	if err := s.CheckPrimaryFormat(); err != nil {
		return err
	}
	switch {
	case c.Order == s.Primary.Order:
		return nil // proposed twice
	case c.Epoch != s.TakeOvers.Epoch:
		return refuse("a take-over has begun or ended concurrently; try again")
	case c.ID != "" && !IsManaged(s) && !IsHandedOver(s):
		return refuse(`"everpage primary" does not run the primary; to let it, run "everpage history hand-over"`)
	}
	if KnowsQuorums(s) { // the successor of a pending one may have another position than is wanted now
		s.revokeUnattended()
	}
	s.Primary.Order = c.Order
	return nil
}
