package cluster

import (
	"context"
	"fmt"
	"time"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/wal/retry"
)

const upgradeRemedy = "stop all nodes before you start any with this release, or upgrade all of them to 0.8 first"

const (
	upgradePoll    = 200 * time.Millisecond
	upgradeWarning = 10 * time.Second // between two warnings of a node that waits
)

// RaiseToMinFormat returns once the cluster has fsm.MinFormat. That takes an announcement from every member, so the caller
// must answer Peers.Join and Peers.Propose meanwhile. It fails if a member is running a release before 0.8.
func (c *Cluster) RaiseToMinFormat(ctx context.Context) error {
	warned := time.Now()
	for c.State().Format < fsm.MinFormat {
		var awaited []string
		for _, n := range c.State().Nodes {
			if m, ok := c.members.Get(n.ID); ok && m.Alive && m.Format < fsm.MinFormat {
				return fmt.Errorf("node %s runs a release before 0.8; %s", n.Name, upgradeRemedy)
			}
			if n.Format < fsm.MinFormat {
				awaited = append(awaited, n.Name)
			}
		}
		err := fmt.Errorf("the nodes %q have yet to start with this release; if one is lost, remove it with the earlier release", awaited)
		if len(awaited) == 0 {
			_, err = c.Propose(ctx, &command.RaiseFormat{Format: fsm.MinFormat})
		}
		if err == nil {
			break
		}
		if time.Since(warned) >= upgradeWarning {
			c.cfg.Logger.Warn("waiting to upgrade the cluster's format", "reason", err)
			warned = time.Now()
		}
		if err := retry.Sleep(ctx, upgradePoll); err != nil {
			return err
		}
	}
	return c.SaveState()
}
