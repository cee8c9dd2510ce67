package node

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/hint"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/hostdir"
	"everpage/cmd/node/internal/lead"
	"everpage/cmd/node/internal/objectstore"
	"everpage/wal/retry"
)

// sourcesDir, below Config.Data, has a directory for each source other than the default one.
const sourcesDir = "sources"

func (n *node) sourceDir(source fsm.SourceInfo) string {
	if source.ID == "" {
		return n.cfg.Data
	}
	return filepath.Join(n.cfg.Data, sourcesDir, objectstore.SourceKey(source))
}

func (n *node) sourceLog(source fsm.SourceInfo) *slog.Logger {
	if source.ID == "" {
		return n.cfg.Logger
	}
	return hint.Logger(n.cfg.Logger.With("source", source.Name), source.Name)
}

// hostSources runs the sources that the cluster has given to this node, apart from the default one, until ctx ends. Each
// has a goroutine of its own for as long as it has a directory.
func (n *node) hostSources(ctx context.Context, started time.Time) error {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { _ = lead.PlaceSources(ctx, n.cluster, n.peers, n.cfg.DeadAfter, &n.duties, n.cfg.Logger) }) // ends with ctx only
	running.Go(func() { n.releaseIdleMemory(ctx) })
	kept, ended := map[string]bool{}, make(chan string)
	keep := func(dir string) {
		if kept[dir] {
			return
		}
		kept[dir] = true
		running.Go(func() {
			n.keepSource(ctx, dir, started)
			select {
			case ended <- dir:
			case <-ctx.Done():
			}
		})
	}
	dirs, err := hostdir.List(n.path(sourcesDir))
	n.reportLeftover(n.path(sourcesDir), err)
	for _, dir := range dirs {
		keep(dir)
	}
	for ctx.Err() == nil {
		state, changed := n.cluster.Watch()
		for _, source := range state.Sources {
			if n.stay(source.SourceInfo) != nil {
				keep(n.sourceDir(source.SourceInfo))
			}
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case dir := <-ended:
			delete(kept, dir)
		}
	}
	return ctx.Err()
}

// reportLeftover reports an error in deleting the files of former sources, which is retried only by a restart.
func (n *node) reportLeftover(dir string, err error) {
	if err != nil {
		n.duties.Report(duty.Housekeeping, "deleting former sources in "+dir, duty.WithRemedy(err, "correct that, then restart the node"))
	}
}

// stay is this node among the hosts of a source; nil if the node is not to run the source.
func (n *node) stay(source fsm.SourceInfo) *fsm.Host {
	if source.Purging() {
		return nil
	}
	return source.Host(n.cluster.ID())
}

// keepSource runs the source of a directory whenever this node hosts it. It returns once the cluster has confirmed that the
// node does not, after deleting the directory.
func (n *node) keepSource(ctx context.Context, dir string, started time.Time) {
	c := n.cluster.Source(hostdir.SourceID(dir))
	for confirmed := false; ctx.Err() == nil; {
		s := c.State()
		switch stay := n.stay(s.Source); {
		case stay != nil && n.sourceDir(s.Source) != dir:
			return // somebody's copy of the directory
		case stay != nil:
			n.hostDuring(ctx, c, s.Source, *stay, started)
			confirmed = false
		case !confirmed: // the state may be stale
			if confirmed = c.ReadBarrier(ctx) == nil; !confirmed {
				_ = retry.Sleep(ctx, time.Second) // the loop ends with ctx
			}
		default:
			if deleted, err := hostdir.Release(dir, s, c.ID()); err != nil {
				n.reportLeftover(dir, err)
			} else if deleted {
				n.cfg.Logger.Info("deleted the directory of a source that this node no longer hosts", "directory", dir)
			}
			return
		}
	}
}

// hostDuring runs a source until this stay of the node ends.
func (n *node) hostDuring(ctx context.Context, c *cluster.Cluster, source fsm.SourceInfo, stay fsm.Host, started time.Time) {
	ctx, stop := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() {
		defer stop()
		for ctx.Err() == nil {
			s, changed := c.Watch()
			if now := n.stay(s.Source); now == nil || now.Since != stay.Since {
				return
			}
			select {
			case <-ctx.Done():
			case <-changed:
			}
		}
	})
	n.host(ctx, source, stay, started)
}

var restartBackoff = retry.Backoff{Min: time.Second, Max: time.Minute}

// host runs one source until ctx ends. A failure stops only that source, which is then started again.
func (n *node) host(ctx context.Context, source fsm.SourceInfo, stay fsm.Host, started time.Time) {
	defer n.server.Remove(source.ID, nil)
	for failures := 1; ; failures++ {
		err := n.runSource(ctx, source, stay, started)
		if ctx.Err() != nil {
			if err != nil {
				n.sourceLog(source).Warn("could not stop the source cleanly", "error", err)
			}
			return
		}
		wait := restartBackoff.After(failures)
		n.sourceLog(source).Error("the source has stopped on this node; restarting it", "error", err, "retry_in", wait)
		n.server.Remove(source.ID, err)
		if err := lead.Resign(ctx, n.cluster.Source(source.ID)); err != nil {
			n.sourceLog(source).Warn("could not hand the source's lead to another host", "error", err)
		}
		n.discardStranded(ctx, source.ID, err)
		if retry.Sleep(ctx, wait) != nil {
			return
		}
	}
}

func (n *node) runSource(ctx context.Context, source fsm.SourceInfo, stay fsm.Host, started time.Time) (err error) {
	if err := makeData(n.path(sourcesDir)); err != nil {
		return err
	}
	if err := hostdir.Claim(n.sourceDir(source), n.cluster.State(), stay); err != nil {
		return err
	}
	s, err := n.openSource(source.ID, n.backend.For(source))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.closeStore()) }()
	if err := s.assemble(ctx, started); err != nil {
		return err
	}
	n.server.Add(s.services)
	defer n.server.Remove(source.ID, nil)
	return runAll(ctx, s.parts)
}
