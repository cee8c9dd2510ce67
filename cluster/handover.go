package cluster

// This file moves the Raft leadership to a node without a vote. Both steps must be called on the leader.

import (
	"context"
	"slices"

	"everpage/cluster/raft"
)

// PromoteToLeader gives a node a vote, and then the leadership. The new leader should call DemoteSurplus.
func PromoteToLeader(ctx context.Context, c *Cluster, server raft.Server) error {
	if err := c.configuring.LockContext(ctx); err != nil {
		return err
	}
	defer c.configuring.Unlock()
	server.Voter = true
	if err := c.raft.Put(ctx, server); err != nil {
		return err
	}
	return c.raft.TransferTo(ctx, server.ID)
}

// DemoteSurplus takes another node's vote if the number of voters is even. That lowers the quorum by one.
func DemoteSurplus(ctx context.Context, c *Cluster, id string) error {
	if err := c.configuring.LockContext(ctx); err != nil {
		return err
	}
	defer c.configuring.Unlock()
	servers, err := c.raft.Servers()
	if err != nil {
		return err
	}
	voters := slices.DeleteFunc(servers, func(x raft.Server) bool { return !x.Voter })
	if len(voters)%2 != 0 {
		return nil
	}
	return c.raft.Demote(ctx, id)
}
