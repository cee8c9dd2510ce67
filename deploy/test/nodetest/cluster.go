package nodetest

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Cluster is several nodes that know each other, named node1, node2 and so on.
type Cluster struct{ Nodes []*Node }

// StartCluster starts nodes under dir, the first of which makes the cluster. config, if not nil, changes how one of them runs.
func StartCluster(ctx context.Context, nodes int, base Config, config func(i int, c *Config)) (*Cluster, error) {
	c := &Cluster{}
	for i := range nodes {
		cfg := base
		name := fmt.Sprintf("node%d", i+1)
		cfg.Data = filepath.Join(base.Data, name)
		cfg.Args = append(slices.Clone(base.Args), "--node", name)
		if i > 0 {
			cfg.Args = append(cfg.Args, "--join", c.Nodes[0].Address())
		}
		if config != nil {
			config(i, &cfg)
		}
		n, err := Start(ctx, cfg)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("%s: %w", name, err), c.Close())
		}
		c.Nodes = append(c.Nodes, n)
	}
	return c, nil
}

// Source returns the same nodes with all commands and calls about one source.
func (c *Cluster) Source(name string) *Cluster {
	of := &Cluster{}
	for _, n := range c.Nodes {
		of.Nodes = append(of.Nodes, n.Source(name))
	}
	return of
}

// Close ends all nodes at once.
func (c *Cluster) Close() error {
	for _, n := range c.Nodes {
		n.Kill9()
	}
	return nil
}

// Addresses are where the nodes answer, separated by commas as --server takes them.
func (c *Cluster) Addresses() string {
	var list []string
	for _, n := range c.Nodes {
		list = append(list, n.Address())
	}
	return strings.Join(list, ",")
}

// Member is what the cluster knows of a node.
type Member struct {
	Name, State       string
	Alive, Leader     bool
	Full, Joining     int // shards
	Follow            string
	Durable, Readable pg.LSN
}

// Members asks a node what it knows of all.
func (n *Node) Members(ctx context.Context) (list []Member, err error) {
	st, err := n.status(ctx, 3*time.Second)
	if err != nil {
		return nil, err
	}
	for _, m := range st.Nodes {
		list = append(list, Member{m.Name, m.State, m.Alive, m.Leader, int(m.FullShards), int(m.JoiningShards), m.FollowState, pg.LSN(m.DurableLsn), pg.LSN(m.ReadableLsn)})
	}
	return list, nil
}

// Settled waits until all nodes are there and follow, and have so many full replicas together, none on the way. ctx bounds the wait.
func (c *Cluster) Settled(ctx context.Context, replicas int) error {
	var problem error
	for {
		err := c.checkSettled(ctx, replicas)
		if err == nil {
			return nil
		}
		if problem == nil || !expired(ctx) { // a request that the deadline has cut off says nothing about the cluster
			problem = err
		}
		if retry.Sleep(ctx, 100*time.Millisecond) != nil {
			return fmt.Errorf("the cluster does not settle: %w: %w", problem, context.Cause(ctx))
		}
	}
}

// expired reports whether the deadline of ctx has passed, which a server can notice before ctx is done.
func expired(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ok && !time.Now().Before(deadline)
}

// checkSettled returns the reason why the cluster has not settled, or nil.
func (c *Cluster) checkSettled(ctx context.Context, replicas int) error {
	list, err := c.Nodes[0].Members(ctx)
	if err != nil {
		return err
	}
	full := 0
	var unsettled []Member
	for _, m := range list {
		full += m.Full
		if !m.Alive || m.Joining > 0 || m.Follow != "streaming" {
			unsettled = append(unsettled, m)
		}
	}
	if len(unsettled) > 0 || full != replicas || len(list) != len(c.Nodes) {
		return fmt.Errorf("%d of %d nodes, %d of %d replicas, waiting for %+v", len(list), len(c.Nodes), full, replicas, unsettled)
	}
	return nil
}

// NewLeader waits until the node knows of a leader that is not the lost one. ctx bounds the wait.
func (n *Node) NewLeader(ctx context.Context, lost string) error {
	for {
		list, err := n.Members(ctx)
		if err == nil && slices.ContainsFunc(list, func(m Member) bool { return m.Leader && m.Name != lost }) {
			return nil
		}
		if retry.Sleep(ctx, 100*time.Millisecond) != nil {
			return fmt.Errorf("there is no new leader: %+v, error %v: %w", list, err, context.Cause(ctx))
		}
	}
}

// Readable waits until every node reads at an LSN. ctx bounds the wait.
func (c *Cluster) Readable(ctx context.Context, at pg.LSN) error {
	for {
		var behind string
		list, err := c.Nodes[0].Members(ctx)
		for _, m := range list {
			if m.Readable < at {
				behind = fmt.Sprintf("%s reads up to %s", m.Name, m.Readable)
			}
		}
		if err == nil && behind == "" && len(list) == len(c.Nodes) {
			return nil
		}
		if retry.Sleep(ctx, 100*time.Millisecond) != nil {
			return fmt.Errorf("not all nodes read at %s: %s, error %v: %w", at, behind, err, context.Cause(ctx))
		}
	}
}
