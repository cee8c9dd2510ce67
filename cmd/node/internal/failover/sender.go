package failover

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/cluster/fsm"
	"everpage/cmd/internal/shutdownfiles"
	"everpage/pageapi/walproto"
	"everpage/wal"
)

// This file admits the connections of package walproto.

// admitTimeout is less than the sender's patience.
const admitTimeout = 3 * time.Second

// ErrReplaced refuses a directory for good.
var ErrReplaced = errors.New("the directory was replaced")

// AcceptWAL serves the connection of a sender, and always returns an error. See follow.Follower.AcceptWAL for check.
func (c *Coordinator) AcceptWAL(ctx context.Context, conn *walproto.Conn, hello *walproto.Hello, check func() error) error {
	directory := shutdownfiles.TakeOverID(hello.Secret)
	if err := c.admitSender(ctx, directory, hello); err != nil {
		return err
	}
	return c.follow.AcceptWAL(ctx, conn, directory, check)
}

// admitSender completes the take-over of a directory that is pending.
//
// A sender takes its first quorum from this node, so that must be current. One that knows a quorum adopts only later ones, and
// needs no majority of the voters to connect again.
func (c *Coordinator) admitSender(ctx context.Context, directory string, hello *walproto.Hello) error {
	ctx, cancel := context.WithTimeout(ctx, admitTimeout)
	defer cancel()
	if s := c.cluster.State(); hello.Cluster != s.ID || s.Follow.Sender != directory {
		if err := c.cluster.ReadBarrier(ctx); err != nil {
			return err
		}
	}
	if s := c.cluster.State(); fsm.StandingOf(s, directory) == fsm.DirectoryPending && s.TakeOvers.Pending.SendsWAL {
		history, err := wal.ParseHistory(hello.Timeline, hello.History)
		if err != nil {
			return err
		}
		if err := c.follow.FollowSender(ctx, directory, history); err != nil {
			return err
		}
	}
	s := c.cluster.State()
	switch {
	case fsm.StandingOf(s, directory) == fsm.DirectoryReplaced:
		return ErrReplaced
	case s.Follow.Sender != directory:
		return errors.New("the nodes do not follow the directory")
	case s.TakeOvers.Pending.ID != "":
		return fmt.Errorf("the directory is fenced by the take-over of %s", s.TakeOvers.Pending.Holder)
	case hello.Timeline != s.FollowedTimeline():
		return fmt.Errorf("the directory is on timeline %d, and main on timeline %d", hello.Timeline, s.FollowedTimeline())
	}
	return nil
}
