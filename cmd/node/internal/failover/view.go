package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/keptfiles"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/succession"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file tells the agents of "everpage primary" how the source stands. A view may be stale: each step that follows from it
// is checked again in Raft, and what it calls replaced stays so.

const (
	// A spare's report is recorded every spareRefresh, and counts for spareLife.
	spareRefresh = 10 * time.Second
	spareLife    = 30 * time.Second
)

// Phase says who has made the primary.
type Phase int

// The phases of a source.
const (
	Empty      Phase = iota // there is no history, but perhaps that of an unfinished creation
	Managed                 // an agent has
	Foreign                 // none has, or an attended take-over is pending
	HandedOver              // none has, but one may succeed it
)

func phaseOf(s *cluster.State) Phase {
	switch {
	case fsm.IsAttendedPending(s):
		return Foreign
	case fsm.IsManaged(s), s.Primary.Recovery != nil:
		return Managed
	case fsm.IsUnborn(s):
		return Empty
	case fsm.IsHandedOver(s):
		return HandedOver
	}
	return Foreign
}

// Role is what an agent is doing when it asks.
type Role int

// The roles of an agent.
const (
	Looking Role = iota
	Waiting      // as a spare
	Leaving      // it is none any more
	Holding      // its server runs
)

// Agent is a process of "everpage primary".
type Agent struct {
	command.PrimaryAgent
	Role        Role
	Problem     string // why it could not take over
	SendsWAL    bool   // false for release 0.8, which may only keep the lock that it has
	Directories []Directory
}

// Directory is a data directory of an agent.
type Directory struct {
	ID         string
	Shutdown   pg.LSN // its last checkpoint, if its server was shut down cleanly
	Starting   bool   // its server accepts no connections yet; only HoldLock is told
	SilentPart string // as in command.HoldLock; only HoldLock is told

	// These are set once a cluster has followed it.
	Cluster  string // ID of the last one
	Timeline pg.TimelineID
	Fork     pg.LSN
}

// View is how the source stands for an agent.
type View struct {
	Starting   bool // the server of Holder accepts no connections yet
	Phase      Phase
	Holder     *command.PrimaryAgent // nil if the lock is free or has expired
	Spares     []command.Spare
	Followed   string // the directory whose WAL the nodes acknowledge, if any
	Refusal    error  // why a creation or a take-over would be refused now
	Order      command.Order
	CarriedOut string   // ID of the order for which the followed directory was made
	Awaited    []string // see command.Recovery
	// Configuration changes with the kept configuration.
	Configuration string

	// These are among the agent's own directories.
	Resumable string   // its server may be started again
	Deliver   string   // the recovered nodes may lack its WAL
	Deletable []string // they are replaced, and no recovery needs them
}

var errOldAgent = errors.New(`the nodes no longer log in to the server of "everpage primary"; install release 0.9 or later on this machine, and restart the command`)

// View returns how a state stands for an agent.
func (c *Coordinator) View(s *cluster.State, who Agent) View {
	v := View{Phase: phaseOf(s), Order: s.Primary.Order, CarriedOut: s.Primary.Last.Order, Refusal: c.checkUnattended(s, c.isAlive)}
	v.Configuration = configurationOf(s)
	if c.hasHolder(s) {
		v.Holder = &s.Primary.Lock.PrimaryAgent
		v.Starting = s.Primary.Lock.Starting
	}
	v.Spares = currentSpares(s)
	if v.Refusal == nil && who.Name != "" {
		v.Refusal = checkChosen(s, who.Name)
	}
	if r := s.Primary.Recovery; r != nil {
		v.Awaited = r.Awaited
	} else if fsm.IsManaged(s) && s.TakeOvers.Pending.ID == "" {
		v.Followed = s.TakeOvers.LastFollowed()
	}
	if !who.SendsWAL {
		v.Refusal = errOldAgent
	}
	for _, d := range who.Directories {
		switch {
		case fsm.StandingOf(s, d.ID) == fsm.DirectoryReplaced && !slices.Contains(s.Primary.Retained, d.ID):
			v.Deletable = append(v.Deletable, d.ID)
		case who.SendsWAL && c.isResumable(s, d):
			v.Resumable = d.ID
		case d.ID == directoryToDeliver(s):
			v.Deliver = d.ID
		}
	}
	return v
}

// configurationOf returns a text that changes with the kept configuration.
func configurationOf(s *cluster.State) string {
	return strings.Join(fsm.KeptOf(s).Part(keptfiles.Configuration).Chunks, "")
}

// isResumable reports whether a directory is the primary's, and the nodes have no WAL beyond its clean shutdown.
func (c *Coordinator) isResumable(s *cluster.State, d Directory) bool {
	if d.Shutdown == 0 || d.ID != s.Follow.Sender || s.Primary.Order.ID != "" || s.Primary.Recovery != nil {
		return false
	}
	end := c.readable(s)
	if end > d.Shutdown && !fsm.EndsWithCheckpoint(end, d.Shutdown) {
		return false
	}
	if s.Primary.Shutdown != 0 {
		return d.Shutdown == s.Primary.Shutdown
	}
	return fsm.QuorumStateOf(s) == fsm.QuorumUnknown && s.TakeOvers.Pending.ID == "" && end != 0
}

// Report records what an agent says of itself, as far as that is news.
func (c *Coordinator) Report(ctx context.Context, who Agent) error {
	if err := c.reportMachine(ctx, who); err != nil {
		return err
	}
	isForgotten, err := c.runsForgottenServer(ctx, who)
	if err != nil {
		return err
	}
	if who.Role != Waiting && who.Role != Leaving && !isForgotten {
		return nil
	}
	now := time.Now()
	spare := command.Spare{PrimaryAgent: who.PrimaryAgent, Problem: who.Problem, Forgotten: isForgotten, ReportedUS: now.UnixMicro()}
	switch lock := c.cluster.State().Primary.Lock; {
	case isForgotten:
		spare.Problem = forgottenServer
	case !who.SendsWAL:
		spare.Problem = errOldAgent.Error()
	case lock.Address == who.Address && lock.Name != who.Name:
		spare.Problem = fmt.Sprintf("it advertises %s, as the holder does, so clients would not find it; correct its --advertise", who.Address)
	}
	isCurrent := func(x command.Spare) bool {
		return x.PrimaryAgent == who.PrimaryAgent && x.Problem == spare.Problem && now.Sub(time.UnixMicro(x.ReportedUS)).Abs() < spareRefresh
	}
	if who.Role != Leaving && slices.ContainsFunc(c.cluster.State().Primary.Spares, isCurrent) {
		return nil
	}
	_, err = c.cluster.Propose(ctx, &command.PutSpare{Spare: spare, SinceUS: now.Add(-spareLife).UnixMicro(), Leave: who.Role == Leaving})
	return err
}

// WhyUnreachable is empty unless commits wait for members that are well, and that the holder's mount does not reach. Only then would
// another machine do better. A member that fails itself, or that this node cannot ask, is no evidence against the holder.
func (c *Coordinator) WhyUnreachable(ctx context.Context) string {
	s := c.cluster.State()
	if fsm.QuorumStateOf(s) == fsm.QuorumUnknown && len(s.Primary.Pending.Quorum) == 0 { // no other agent could take over
		return ""
	}
	if s.TakeOvers.Pending.ID != "" {
		return "the server at " + s.Primary.Lock.Address + " has not begun to send its WAL"
	}
	quorum := s.Primary.Quorum
	if s.Phase() != fsm.Following || !succession.HasMajority(quorum, c.isAlive) {
		return ""
	}
	reports := c.opt.Peers.Progress(ctx, c.cluster)
	var unconnected []string
	var others int // that may be streaming
	for _, m := range quorum {
		report := reports[m.ID]
		if m.ID == c.cluster.ID() {
			own := c.follow.Status()
			report = &pb.NodeProgress{FollowState: own.State, LacksSender: own.LacksSender()}
		}
		switch {
		case report == nil && c.isAlive(m):
			others++
		case report == nil:
		case report.LacksSender, report.GetFeeder() != "":
			unconnected = append(unconnected, m.Name)
		case report.FollowState == follow.StateStreaming:
			others++
		}
	}
	if others >= quorum.Majority() || others+len(unconnected) < quorum.Majority() {
		return ""
	}
	return fmt.Sprintf("commits wait for %d of %d nodes, but these do not stream: %s", quorum.Majority(), len(quorum), strings.Join(unconnected, ", "))
}

func (c *Coordinator) streamsDirectly() bool {
	own := c.follow.Status()
	return own.State == follow.StateStreaming && own.Feeder == ""
}
