package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"everpage/cluster/command"
	"everpage/cluster/raft"
	"everpage/wal/retry"
)

// This file removes members, and ends the membership of this node. A removal has three steps: the state loses the node,
// the leader takes it out of the Raft configuration, and the leader tells it so when it next announces itself. Until
// then the node keeps running, because the second step may need its vote.

// ErrRemoved indicates that this node is no longer a member of its cluster.
var ErrRemoved = errors.New("this node was removed from the cluster")

// errDiverged is explained at raft.Raft.Diverged.
var errDiverged = errors.New("the data directory was set back to a time when this node was the only voter, and its Raft log now differs from the cluster's")

// errForgotten is explained at raft.Raft.Forgotten. rejoinRemedy continues it.
var errForgotten = errors.New("the leader has forgotten changes that this node has, as when its disk was set back; " +
	`to keep them, stop the other nodes and run "everpage node force-new-cluster" here, since rejoining gives them up`)

const rejoinRemedy = "to use the node again, start it with an empty --data directory and --join"

// RemoveMember removes a node if check succeeds, and waits until the node has left the Raft configuration. check runs
// on a current state. If the members change before the removal is committed, the state machine rejects it, and check
// runs again. Two removals therefore never rely on each other's node.
func (c *Cluster) RemoveMember(ctx context.Context, removal command.RemoveNode, check func(context.Context) error) error {
	if err := c.removing.LockContext(ctx); err != nil {
		return fmt.Errorf("another removal is in progress: %w", err)
	}
	defer c.removing.Unlock()
	if err := c.ReadBarrier(ctx); err != nil {
		return err
	}
	for {
		before := c.State()
		if err := c.awaitRemovals(ctx, before.Index); err != nil {
			return fmt.Errorf("an earlier removal is not complete: %w", err)
		}
		if err := check(ctx); err != nil {
			return err
		}
		removal.NextEpoch = before.Membership.Epoch + 1
		entry, err := c.encode(&removal)
		if err != nil {
			return err
		}
		outcome, err := c.propose(ctx, entry) // unlike Propose, because a node may never apply its own removal
		if err != nil {
			return err
		}
		if outcome.Refused == "" {
			err := c.awaitRemovals(ctx, outcome.Index)
			if err != nil && !errors.Is(err, ErrRemoved) {
				return fmt.Errorf("the removal is committed, but the node still takes part in Raft; leave it running until it exits: %w", err)
			}
			return nil
		}
		if err := c.ReadBarrier(ctx); err != nil {
			return err
		}
		if c.State().Membership.Epoch == before.Membership.Epoch {
			return &RejectedError{Reason: outcome.Refused}
		}
	}
}

// awaitRemovals waits until this node has applied the log up to index, and the Raft configuration has only members.
func (c *Cluster) awaitRemovals(ctx context.Context, index uint64) error {
	for c.Exclusion() == nil {
		servers, err := c.raft.Servers()
		if err != nil {
			return err
		}
		s := c.State()
		pending := slices.ContainsFunc(servers, func(x raft.Server) bool { return s.Node(x.ID) == nil })
		if s.Index >= index && !pending {
			return nil
		}
		if err := retry.Sleep(ctx, retryWait); err != nil {
			return err
		}
	}
	return c.Exclusion()
}

// Excluded returns a channel that is closed when this node must stop for good. Start then refuses its directory.
func (c *Cluster) Excluded() <-chan struct{} { return c.membership.Done() }

// Exclusion returns the reason why Excluded was closed, such as ErrRemoved, or nil.
func (c *Cluster) Exclusion() error { return context.Cause(c.membership) }

// stopIfDiverged excludes this node if its Raft log can no longer be trusted.
func (c *Cluster) stopIfDiverged(ctx context.Context) error {
	select {
	case <-ctx.Done():
	case <-c.raft.Diverged():
		c.exclude(errDiverged)
	case <-c.raft.Forgotten():
		c.exclude(errForgotten)
	}
	return nil
}

// exclude ends this node's membership.
func (c *Cluster) exclude(reason error) {
	id := c.id
	id.Excluded = reason.Error()
	if err := id.save(c.cfg.Dir); err != nil {
		c.cfg.Logger.Error("could not record that this node has left the cluster", "error", err)
	}
	c.endMembership(fmt.Errorf("%w; %s", reason, rejoinRemedy))
}
