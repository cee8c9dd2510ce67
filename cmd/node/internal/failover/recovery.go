package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"everpage/backup"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
)

// This file drives a command.Recovery; package fsm has its rules.

// reportMachine tells a recovery which directories an agent has.
func (c *Coordinator) reportMachine(ctx context.Context, who Agent) error {
	s := c.cluster.State()
	r := s.Primary.Recovery
	if r == nil || who.Role == Leaving || who.Name == "" {
		return nil
	}
	report := &command.ReportMachine{Name: who.Name}
	for _, d := range who.Directories {
		successor := command.Successor{ID: d.ID, Machine: who.Name, Timeline: d.Timeline, Fork: d.Fork}
		isOfLost := d.Cluster == r.Cluster || slices.Contains(r.Earlier, d.Cluster) // any other was given up at a recovery
		switch {
		case fsm.StandingOf(s, d.ID) != fsm.DirectoryUnknown:
		case d.Cluster == "" && who.SendsWAL:
			report.Unused = append(report.Unused, d.ID)
		case isOfLost && fsm.IsNewSuccessor(s, successor):
			report.Successors = append(report.Successors, successor)
		}
	}
	if !slices.Contains(r.Awaited, who.Name) && len(report.Successors) == 0 && len(report.Unused) == 0 {
		return nil
	}
	return c.proposeUnlessOutdated(ctx, report)
}

// directoryToDeliver returns the directory whose WAL recovered nodes may lack, or "".
func directoryToDeliver(s *cluster.State) string {
	switch {
	case s.Primary.Recovery != nil && s.TakeOvers.Pending.ID != "" && len(s.Primary.Pending.Quorum) == 0:
		return s.TakeOvers.Pending.ID
	case fsm.QuorumStateOf(s) == fsm.QuorumUnknown && s.TakeOvers.Pending.ID == "":
		return s.Follow.Sender
	}
	return ""
}

// checkRecovered says what a recovery is waiting for.
func (c *Coordinator) checkRecovered(s *cluster.State) error {
	r := s.Primary.Recovery
	switch {
	case r == nil:
		return nil
	case len(r.Awaited) > 0:
		return fmt.Errorf(`the nodes were recovered from the object store, and wait for %s, which may have the latest primary; `+
			`give each a new token, or if it is lost, run "everpage history resume"`, strings.Join(r.Awaited, ", "))
	case len(r.Successors) > 0:
		next := r.Successors[0]
		return fmt.Errorf("the nodes were recovered from the object store, and have yet to follow a later primary on %s, which needs the WAL "+
			"of its predecessor up to %s; they have it up to %s; if either machine is lost, so are the later commits, and %s",
			next.Machine, next.Fork, c.readable(s), forceAdvice)
	}
	return errors.New("the nodes were recovered from the object store, and are about to let the primary continue")
}

// advanceRecovery takes the next step, if that is possible.
func (c *Coordinator) advanceRecovery(ctx context.Context) error {
	s := c.cluster.State()
	r := s.Primary.Recovery
	if r == nil || len(r.Awaited) > 0 || s.TakeOvers.Pending.ID != "" {
		return nil
	}
	step := &command.AdvanceRecovery{Epoch: s.TakeOvers.Epoch}
	if len(r.Successors) > 0 {
		if !backup.ReachesFork(c.readable(s), r.Successors[0].Fork) {
			return nil
		}
		step.Successor = r.Successors[0].ID
	}
	return c.proposeUnlessOutdated(ctx, step)
}

// ConfirmRecovery gives up the machines that have not reported.
func (c *Coordinator) ConfirmRecovery(ctx context.Context) error {
	if err := c.cluster.State().CheckSenderFormat(); err != nil {
		return err
	}
	_, err := c.cluster.Propose(ctx, &command.ConfirmRecovery{})
	return err
}

// forgottenServer is the problem of an agent that has reported only after a recovery had ended without it. Its server reads pages
// of a lineage that no longer exists, so the nodes never confirm its lock.
const forgottenServer = "its server is paused, and the nodes have no record of its take-over"

// runsForgottenServer reports whether an agent runs a server although the nodes know none of its directories.
func (c *Coordinator) runsForgottenServer(ctx context.Context, who Agent) (bool, error) {
	isForgotten := func() bool {
		s := c.cluster.State()
		isKnown := func(d Directory) bool { return fsm.StandingOf(s, d.ID) != fsm.DirectoryUnknown }
		return s.Primary.Recovery == nil && !slices.ContainsFunc(who.Directories, isKnown)
	}
	if who.Role != Holding || !isForgotten() {
		return false, nil
	}
	if err := c.cluster.ReadBarrier(ctx); err != nil { // this node may merely lag
		return false, err
	}
	return isForgotten(), nil
}
