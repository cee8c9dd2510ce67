package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/follow"
)

// This file has an administrator's choice of which agent may take over. No commit depends on it, so Raft does not check it again.

func currentSpares(s *cluster.State) []command.Spare {
	isGone := func(x command.Spare) bool { return time.Since(time.UnixMicro(x.ReportedUS)) >= spareLife }
	return slices.DeleteFunc(slices.Clone(s.Primary.Spares), isGone)
}

func readySpares(s *cluster.State) []command.Spare {
	return slices.DeleteFunc(currentSpares(s), func(x command.Spare) bool { return x.Problem != "" })
}

var errSuspended = errors.New(`failover is suspended; to allow it again, run "everpage history fail-over --cancel"`)

// isSuspended is false while an order is carried out, since the administrator wants that take-over.
func isSuspended(s *cluster.State) bool { return s.Primary.Suspended && s.Primary.Order.ID == "" }

// checkChosen fails unless an agent may take over. The successor that an order names has that right only while it is ready, so that
// the database does not stay down for it.
func checkChosen(s *cluster.State, name string) error {
	p := s.Primary
	isNamed := func(x command.Spare) bool { return x.Name == p.Order.To }
	switch {
	case p.Order.To != name && slices.ContainsFunc(readySpares(s), isNamed):
		return fmt.Errorf("the failover is ordered to %s", p.Order.To)
	case isSuspended(s) && name != p.Server:
		return errSuspended
	}
	return nil
}

// findSpare returns the name of the ready spare that is known as wanted.
func findSpare(s *cluster.State, wanted string) (string, error) {
	var found []command.Spare
	for _, x := range currentSpares(s) {
		if x.IsKnownAs(wanted) {
			found = append(found, x)
		}
	}
	switch {
	case len(found) == 0 && s.Primary.Lock.Tenure != "" && s.Primary.Lock.IsKnownAs(wanted):
		return "", follow.StateErrorf("%s already runs the primary", s.Primary.Lock.Name)
	case len(found) == 0:
		return "", follow.StateErrorf(`there is no spare %q; "everpage status" lists them`, wanted)
	case len(found) > 1:
		return "", follow.StateErrorf("%q may be %s or %s; specify one of those", wanted, found[0].Name, found[1].Name)
	case found[0].Problem != "":
		return "", follow.StateErrorf("%s cannot take over: %s", found[0].Name, found[0].Problem)
	}
	return found[0].Name, nil
}

// Suspend keeps the spares from taking over by themselves, or lets them again.
func (c *Coordinator) Suspend(ctx context.Context, suspends bool) error {
	if err := c.cluster.State().CheckSenderFormat(); err != nil {
		return err
	}
	_, err := c.cluster.Propose(ctx, &command.SuspendFailover{Suspended: suspends})
	return err
}

// Succession is what would follow the end of the holder's server.
type Succession int

// The successions.
const (
	NoSuccessor Succession = iota // a take-over would be refused, or failover is suspended
	OwnMachine                    // no spare is ready
	ReadySpare
)

// Succession returns that of the present holder.
func (c *Coordinator) Succession() Succession {
	s := c.cluster.State()
	switch {
	case isSuspended(s), c.checkUnattended(s, c.isAlive) != nil:
		return NoSuccessor
	case len(readySpares(s)) == 0:
		return OwnMachine
	}
	return ReadySpare
}
