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

// SenderFormat is the cluster format in which the mount of a primary can send its WAL.
const SenderFormat = 14

// maxBarred is far more than the tenures that can end while one request is delayed.
const maxBarred = 16

// maxSpares bounds the spares that a source records. Further ones work, but are not shown.
const maxSpares = 32

// CheckPrimaryFormat fails unless all nodes can read the commands of "everpage primary".
func (s *State) CheckPrimaryFormat() error {
	if !s.AllKnow(PrimaryFormat) {
		return refuse(`"everpage primary" requires release 0.8 or later on all nodes`)
	}
	return s.refuseRemoved()
}

// CheckSenderFormat fails unless all nodes can take WAL from a mount.
func (s *State) CheckSenderFormat() error {
	if !s.AllKnow(SenderFormat) {
		return refuse(`"everpage primary" requires release 0.9 or later on all nodes`)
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
	isEmpty := !s.Follow.HasPrimary() && len(s.Branches) == 0
	return isEmpty || slices.Contains(s.Primary.Seeds, s.Follow.SystemIdentifier)
}

// IsHandedOver reports whether an administrator has allowed the agents to succeed the followed server.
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

// Standing is what the nodes know of a directory of "everpage primary".
type Standing int

// The standings of a directory.
const (
	DirectoryUnknown  Standing = iota // its take-over has not begun, or a recovery has lost it
	DirectoryPending                  // its take-over has fenced the primary
	DirectoryFollowed                 // it is the primary's, though a pending take-over may fence it
	DirectoryLeft                     // it was the last successor, but an administrator has attached another server
	DirectoryReplaced                 // for good: it has no confirmed commit, or the nodes follow a successor of it
)

// StandingOf returns the standing of a directory.
func StandingOf(s *State, directory string) Standing {
	t := s.TakeOvers
	switch {
	case directory == "":
		return DirectoryUnknown
	case slices.Contains(t.Revoked, directory):
		return DirectoryReplaced
	case directory == t.Pending.ID:
		return DirectoryPending
	case directory == t.LastFollowed() && IsManaged(s):
		return DirectoryFollowed
	case directory == t.LastFollowed():
		return DirectoryLeft
	case slices.Contains(t.Followed, directory):
		return DirectoryReplaced
	}
	return DirectoryUnknown
}

func mayAcquire(s *State, c command.Claim) bool {
	lock := s.Primary.Lock
	isFree := lock.Tenure == "" || lock.Tenure == c.Tenure || lock.Renewed == c.Expired
	isBarred := c.Tenure == "" || c.Tenure == s.Primary.Released || slices.Contains(s.Primary.Barred, c.Tenure)
	return isFree && !isBarred
}

func (s *State) acquire(c command.Claim, directory string) {
	s.Primary.Lock = command.Lock{PrimaryAgent: c.PrimaryAgent, Tenure: c.Tenure, Directory: directory, Period: c.Period, Renewed: s.Index}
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
	standing := StandingOf(s, c.Directory)
	switch {
	case standing == DirectoryReplaced, c.Seed != 0 && !IsUnborn(s):
		return command.LockLost, nil
	case !mayAcquire(s, c.Claim), IsAttendedPending(s):
		return command.LockWithheld, nil
	case c.Seed != 0:
		if !slices.Contains(s.Primary.Seeds, c.Seed) {
			s.Primary.Seeds = append(slices.Clone(s.Primary.Seeds), c.Seed)
		}
		if c.Tenure == s.Primary.Lock.Tenure && s.TakeOvers.Pending.SendsWAL { // its creator is already taking over
			s.acquire(c.Claim, s.Primary.Lock.Directory)
			return command.LockHeld, nil
		}
		if s.TakeOvers.Pending.SendsWAL {
			s.revokeUnattended()
		}
	case s.Primary.Recovery != nil && c.Tenure != s.Primary.Lock.Tenure: // only a forced take-over has the lock then
		return command.LockWithheld, nil
	case standing == DirectoryPending:
	case standing != DirectoryFollowed || !mayContinue(s, c):
		return command.LockWithheld, nil
	default:
		s.revokeUnattended()
		s.Primary.Shutdown = 0
		s.Primary.Server = c.Name
	}
	s.acquire(c.Claim, c.Directory)
	s.Primary.Lock.Starting = c.Starting
	s.Primary.Lock.SilentPart = c.SilentPart
	return command.LockHeld, nil
}

// mayContinue reports whether the primary's directory has all that its server has ever written.
func mayContinue(s *State, c *command.HoldLock) bool {
	isUnknown := QuorumStateOf(s) == QuorumUnknown
	switch {
	case s.Primary.Lock.Tenure == c.Tenure:
		return true
	case isUnknown && s.TakeOvers.Pending.ID != "": // the lost nodes may have followed that successor
		return false
	case isUnknown && s.Primary.Shutdown == 0: // the record may be lost, so the proposing node has compared the WAL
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
	if s.Format >= SenderFormat && !slices.Contains(s.Primary.Barred, c.Tenure) { // its acquisition may still be on its way
		barred := append(slices.Clone(s.Primary.Barred), c.Tenure)
		s.Primary.Barred = barred[max(0, len(barred)-maxBarred):]
	}
	lock := s.Primary.Lock
	if c.Tenure == "" || lock.Tenure != c.Tenure {
		return nil
	}
	switch {
	case StandingOf(s, lock.Directory) == DirectoryFollowed:
		s.Primary.Shutdown = c.Shutdown
		s.Primary.ShutdownUS = c.NowUS
	case lock.Directory == s.TakeOvers.Pending.ID && (QuorumStateOf(s) != QuorumUnknown || len(s.Primary.Pending.Quorum) > 0):
		s.revokeUnattended() // not after a recovery, before which the lost nodes may have followed it
	}
	s.Primary.Lock = command.Lock{}
	s.Primary.Released = c.Tenure
	return nil
}

// checkClaim is the part of beginTakeOver that concerns an unattended one. It changes nothing.
func checkClaim(s *State, c *command.BeginTakeOver) error {
	if c.SendsWAL {
		if err := checkSenderClaim(s, c); err != nil {
			return err
		}
	}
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

func checkSenderClaim(s *State, c *command.BeginTakeOver) error {
	switch {
	case IsUnborn(s) && s.Primary.Lock.Tenure != c.Claim.Tenure:
		return refuse("only its creator can take over a new database")
	case s.Primary.Recovery != nil && !s.Primary.Order.Force:
		return refuse("the recovered nodes have yet to find the latest primary")
	}
	return s.CheckSenderFormat()
}

// checkCreator fails unless a tenure, if one is given, has the lock for the creation of the database.
func (s *State) checkCreator(tenure string) error {
	if tenure != "" && (tenure != s.Primary.Lock.Tenure || !IsUnborn(s)) {
		return refuse("the creation of the database has lost the primary lock")
	}
	return nil
}

// checkReplaces is part of every command that attaches a server.
func (s *State) checkReplaces(c *command.Attach) error {
	if s.Follow.Sender != "" && s.Follow.Sender != c.Replaces {
		return refuse(`"everpage primary" runs the primary`)
	}
	return s.checkCreator(c.Tenure)
}

// beginFailover follows setPending for an unattended take-over.
func (s *State) beginFailover(c *command.BeginTakeOver) {
	s.acquire(c.Claim, c.ID)
	if c.SendsWAL {
		s.Format = max(s.Format, SenderFormat)
	}
	s.Primary.Pending = command.Failover{To: c.Claim.Name, BeganUS: c.BeganUS, Order: c.Order, Quorum: *c.Quorum, Planned: true}
	if s.Primary.Order.Force {
		s.Primary.Kept.Current = false
	}
	if IsManaged(s) {
		s.Primary.Pending.From = s.Primary.Server
		s.Primary.Pending.Planned = s.Primary.Shutdown != 0
	}
}

// completeFailover is part of the completion of any take-over. After an attended one, no agent runs the primary.
func (s *State) completeFailover(t command.TakeOver) {
	before, replaced := s.Primary, s.Follow.Sender
	s.Primary = command.Primary{Barred: before.Barred, Released: before.Released, Spares: before.Spares, Last: before.Last}
	s.Follow.Sender = ""
	if replaced != "" {
		s.Primary.Retained = append(slices.Clone(before.Retained), replaced)
	}
	if t.Unattended == 0 {
		return
	}
	if replaced != "" {
		s.Primary.Kept = before.Kept
	}
	if t.SendsWAL && len(before.Pending.Quorum) == 0 { // advanceRecovery has made it pending
		s.Primary.Recovery = withoutSuccessor(before.Recovery, t.ID)
		s.followSender(t.ID, t.Holder)
		return
	}
	if t.SendsWAL {
		s.followSender(t.ID, before.Lock.Address)
		s.Primary.QuorumEpoch = s.Index
	}
	s.Primary.Suspended = before.Suspended
	s.Primary.Lock = before.Lock
	s.Primary.Server = before.Lock.Name
	s.Primary.Quorum = before.Pending.Quorum
	s.Primary.Last = before.Pending
	s.Primary.Last.Quorum = nil
}

// followSender makes a directory the source of the WAL. A server that was attached has been replaced, and stays down with its
// slots.
func (s *State) followSender(directory, display string) {
	s.Left = slices.DeleteFunc(slices.Clone(s.Left), func(l LeftSlot) bool { return l.Primary == s.Follow.Primary })
	s.Source.Standbys = command.Standbys{}
	s.Follow.Conninfo = ""
	s.Follow.Sender = directory
	s.Follow.Primary = display
	s.Follow.Epoch++
	s.Format = max(s.Format, SenderFormat)
}

func releaseDirectories(s *State, c *command.ReleaseDirectories) error {
	if c.Sender != s.Follow.Sender {
		return refuse("the primary has changed concurrently")
	}
	s.Primary.Retained = nil
	return nil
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
	case IsManaged(s) && !s.Follow.HasPrimary() && !c.Cancel && s.Format >= SenderFormat: // it undoes a detach
		s.followSender(s.TakeOvers.LastFollowed(), s.Follow.Primary)
		return nil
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
	if QuorumStateOf(s) != QuorumUnknown { // the successor of a pending one may have another position than is wanted now
		s.revokeUnattended()
	}
	s.Primary.Order = c.Order
	return nil
}

func suspendFailover(s *State, c *command.SuspendFailover) error {
	if c.Suspended && s.Follow.Sender == "" {
		return refuse(`"everpage primary" of release 0.9 or later does not run the primary`)
	}
	s.Primary.Suspended = c.Suspended
	return nil
}
