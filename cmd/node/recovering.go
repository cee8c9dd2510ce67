package node

import (
	"context"
	"errors"
	"fmt"

	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/recovery"
)

// beginRecovery reads what the data directory is to be made of, before anything of it is opened; plan is nil where it is whole.
func (n *node) beginRecovery(ctx context.Context) (r *recovery.Recovery, plan *recovery.Plan, err error) {
	switch {
	case !n.cfg.Recover && recovery.Half(n.cfg.Data):
		return nil, nil, fmt.Errorf("the recovery of %s is incomplete; start the node with --recover again", n.cfg.Data)
	case !n.cfg.Recover:
		return nil, nil, recovery.CheckReadOnly(n.cfg.Data, false)
	case n.backend == nil:
		return nil, nil, &ConfigError{errors.New("--recover requires --store: specify the object store to recover from")}
	}
	r = &recovery.Recovery{
		Data: n.cfg.Data, ClusterDir: n.path(clusterDir), SourceDirs: []string{n.path(storeDir), n.path(spoolDir), n.path(sourcesDir)},
		Objects: n.backend.Objects, Mode: n.cfg.recoveryMode(), Node: n.cfg.Node, Skip: n.cfg.RecoverSkip, Joins: len(n.cfg.Join) > 0, Log: n.cfg.Logger,
	}
	r.Attempt = n.cfg.recoveryAttempt()
	if n.cfg.Temporary != nil {
		r.Single = &n.cfg.Temporary.Source
		n.task = recovery.Task{Target: n.cfg.Temporary.Target, Jobs: n.cfg.Temporary.Jobs}
		r.Task = &n.task
	}
	if plan, err = r.Begin(ctx); plan != nil {
		n.cfg.Shards, n.cfg.SegmentBlocks, n.cfg.Cluster = plan.Shards, plan.SegmentBlocks, plan.Cluster
		n.leftOut = plan.Others
		n.root = plan.Root
	}
	return r, plan, n.backend.WithVersions(ctx, err)
}

func (c *Config) recoveryAttempt() (attempt recovery.Attempt) {
	if c.RecoverVerify {
		attempt.Check = recovery.CheckAll
	}
	if c.Temporary == nil {
		return attempt
	}
	if c.Temporary.TrustsLayers {
		attempt.Check = recovery.CheckNone
	}
	if repeat := c.Temporary.Repeat; repeat != nil {
		attempt.Earlier = repeat.Root
		attempt.Damaged = repeat.Damaged
	}
	return attempt
}

func (c *Config) recoveryMode() recovery.Mode {
	switch {
	case c.ReadOnly:
		return recovery.ReadOnly
	case c.RecoverForce:
		return recovery.Force
	}
	return recovery.Succeed
}

// recoverSources fills the data directory, one source after the other. home is the default source, which is open already.
func (n *node) recoverSources(ctx context.Context, r *recovery.Recovery, plan *recovery.Plan, home *source) error {
	return r.Run(ctx, plan, n.cluster, func(id string, fill func(recovery.Target) error) (err error) {
		s := home
		if id != "" {
			info := n.cluster.State().View(id).Source
			if err := makeData(n.sourceDir(info)); err != nil {
				return err
			}
			if s, err = n.openSource(id, n.backend.For(info)); err != nil {
				return err
			}
			defer func() { err = errors.Join(err, s.store.Close()) }()
		}
		return fill(recovery.Target{
			Dir: s.dir, Spool: s.path(spoolDir), SpoolReserve: n.cfg.spoolReserve(), Pack: s.path(packDir),
			Objects: s.backend.Objects, Cluster: s.cluster, Store: s.store, Registry: s.registry, Log: s.log, Connector: n.cfg.connector(),
			SetMajor: s.redoers.set, Kept: s.kept,
		})
	})
}

// reportDeferred tells doctor of a primary that a recovery has left alone.
func (s *source) reportDeferred(state *fsm.State) {
	const subject = "--recover"
	f := state.Follow
	if f.Deferred == nil {
		s.duties.Forget(duty.Attach, subject)
		return
	}
	cause := fmt.Errorf("the cluster was recovered from a copy, and the original cluster may still follow %s", f.Primary)
	remedy := "to replace the original cluster, stop its nodes, and run: " + s.attachAgainCommand(f.Deferred.Conninfo, f.Kind)
	s.duties.Report(duty.Attach, subject, duty.WithRemedy(cause, remedy))
}
