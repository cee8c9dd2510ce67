package objectstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/retry"
)

// PurgeSources deletes the objects of the sources whose removal can no longer be undone, and then has the cluster forget
// those sources. It does so while this node is the Raft leader, until ctx ends. c and home are those of the default
// source; home is nil without an object store.
func PurgeSources(ctx context.Context, c *cluster.Cluster, home *Objects, duties *duty.Board, log *slog.Logger) error {
	for failures := 0; ; {
		s, changed := c.Watch()
		var failed error
		var again <-chan time.Time
		for _, source := range s.Sources {
			if !source.Purging() {
				continue
			}
			if !c.IsLeader() {
				again = time.After(time.Second) // an election does not change the state
				break
			}
			if err := purge(ctx, c, home, source.SourceInfo, log); err != nil && ctx.Err() == nil {
				failed = fmt.Errorf("source %s: %w", source.Name, err)
			}
		}
		duties.Report(duty.Node, "deleting removed sources", failed)
		if failed != nil {
			failures++
			if err := retry.Sleep(ctx, upkeepBackoff.After(failures)); err != nil {
				return err
			}
			continue
		}
		failures = 0
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-changed:
		case <-again:
		}
	}
}

func purge(ctx context.Context, c *cluster.Cluster, home *Objects, source fsm.SourceInfo, log *slog.Logger) (err error) {
	if home == nil && c.State().StoreMark != "" {
		return errors.New("this node has no object store")
	}
	deleted := 0
	if home != nil && !home.ReadOnly() {
		if deleted, err = home.deleteSource(ctx, recordOf(source)); err != nil {
			return err
		}
	}
	if _, err := c.Propose(ctx, &command.ForgetSource{ID: source.ID}); err != nil {
		return err
	}
	log.Info("deleted a removed source", "source", source.Name, "objects", deleted)
	return nil
}

func (o *Objects) deleteSource(ctx context.Context, source backup.SourceRecord) (int, error) {
	// The root comes first: it tells a recovery that what is missing from here on is not a loss.
	if err := o.WriteRoot(ctx); err != nil {
		return 0, err
	}
	deleted, err := backup.DeleteSource(ctx, o.Store, source, o.CheckOwner)
	if err != nil {
		return deleted, err
	}
	switch raw := o.Backend.guard.Store.(type) {
	case *store.File:
		raw.RemoveEmpty(source.Dir())
	case *store.S3: // Guard.Review reports missing rights
		_, _ = raw.SweepUploads(ctx, source.Dir(), time.Now().Add(-time.Hour))
	}
	return deleted, nil
}

// purgeDefault deletes the roots and objects of the default source once its last history is gone. That source stays,
// so unlike the others it keeps its newest root.
func (o *Objects) purgeDefault(ctx context.Context) (time.Duration, error) {
	s := o.cluster.State()
	if !o.cluster.IsLeader() || !alwaysRooted(s) || !s.Follow.Several || s.InUse() || s.Follow.Epoch == o.purgedEpoch {
		return time.Second, nil
	}
	old, err := backup.FindRoots(ctx, o.Store, func(r *backup.Root) bool { return len(r.Branches) > 0 || len(r.Lines) > 0 })
	if err == nil && len(old) > 0 {
		err = o.Uploader.RemoveRoots(ctx, old)
	}
	if err == nil {
		_, err = o.Collector().Collect(ctx, false)
	}
	if err == nil {
		o.purgedEpoch = s.Follow.Epoch
	}
	return time.Second, err
}
