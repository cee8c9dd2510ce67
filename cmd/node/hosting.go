package node

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"time"

	"everpage/cluster/fsm"
	"everpage/cmd/node/objectstore"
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
	return n.cfg.Logger.With("source", source.Name)
}

// hostSources runs the sources that the cluster has given to this node, apart from the default one, until ctx ends.
func (n *node) hostSources(ctx context.Context, started time.Time) error {
	type hosted struct {
		stop context.CancelFunc
		done chan struct{}
	}
	running := map[string]hosted{}
	defer func() {
		for _, h := range running {
			<-h.done
		}
	}()
	for {
		state, changed := n.cluster.Watch()
		wanted := map[string]bool{}
		for _, source := range state.Sources {
			if source.Host(n.cluster.ID()) == nil || source.Purging() {
				continue
			}
			wanted[source.ID] = true
			if _, ok := running[source.ID]; !ok {
				ctx, stop := context.WithCancel(ctx)
				h := hosted{stop, make(chan struct{})}
				running[source.ID] = h
				go func() {
					defer close(h.done)
					n.host(ctx, source.SourceInfo, started)
				}()
			}
		}
		for id, h := range running {
			if !wanted[id] {
				h.stop()
				<-h.done
				delete(running, id)
			}
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		}
	}
}

var restartBackoff = retry.Backoff{Min: time.Second, Max: time.Minute}

// host runs one source until ctx ends. A failure stops only that source, which is then started again.
func (n *node) host(ctx context.Context, source fsm.SourceInfo, started time.Time) {
	defer n.server.Remove(source.ID, nil)
	for failures := 1; ; failures++ {
		err := n.runSource(ctx, source, started)
		if ctx.Err() != nil {
			if err != nil {
				n.sourceLog(source).Warn("could not stop the source cleanly", "error", err)
			}
			return
		}
		wait := restartBackoff.After(failures)
		n.sourceLog(source).Error("the source has stopped on this node; restarting it", "error", err, "retry_in", wait)
		n.server.Remove(source.ID, err)
		if retry.Sleep(ctx, wait) != nil {
			return
		}
	}
}

func (n *node) runSource(ctx context.Context, source fsm.SourceInfo, started time.Time) (err error) {
	if err := makeData(n.sourceDir(source)); err != nil {
		return err
	}
	backend, err := n.openBackend(ctx, source)
	if err != nil {
		return err
	}
	s, err := n.openSource(source.ID, backend)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.store.Close()) }()
	if err := s.assemble(started); err != nil {
		return err
	}
	n.server.Add(s.services)
	defer n.server.Remove(source.ID, nil)
	return runAll(ctx, s.parts)
}
