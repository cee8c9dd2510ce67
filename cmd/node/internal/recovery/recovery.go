// Package recovery rebuilds a data directory from the object store. It restores each source's metadata and the
// subsequent WAL. Pages are fetched later, in the background or on demand.
package recovery

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/objectstore"
	"everpage/cmd/node/internal/reconcile"
	"everpage/wal/disk"
)

// recoveringFile is there while a data directory is being made from the store.
const recoveringFile = "recovering"

// Half tells whether a data directory is half recovered.
func Half(data string) bool {
	_, err := os.Stat(filepath.Join(data, recoveringFile))
	return err == nil
}

// Recovery makes the data directory of one node. It recovers all sources or fails, and the node does not run before it
// has succeeded: a source that ran without its backup would delete it as garbage.
type Recovery struct {
	Data       string   // the directory
	ClusterDir string   // what of it says that it was whole before
	SourceDirs []string // what of it has the data of sources
	Objects    store.Store
	Mode       Mode
	Attempt    Attempt
	Node       string
	Skip       []string // sources that are left out
	Single     *string  // for a temporary node: the only source or branch to recover; see single.go
	Task       *Task    // for a temporary node; see replay.go
	Joins      bool     // the node is told to join a cluster
	Log        *slog.Logger

	origin origin // known once the settings are recovered
}

// Begin reads what the node is to be recovered from, before anything is opened: it says how the data directory must be
// made. nil: there is nothing to recover, since the data directory is whole.
func (r *Recovery) Begin(ctx context.Context) (*Plan, error) {
	half := Half(r.Data)
	if _, err := os.Stat(r.ClusterDir); err == nil && !half {
		r.Log.Info("skipping recovery: the data directory already exists", "data", r.Data)
		return nil, CheckReadOnly(r.Data, r.Mode == ReadOnly)
	}
	if r.Single != nil { // its directory is never used again, and its user is waiting
		return readSinglePlan(ctx, r.Objects, *r.Single, r.Attempt.Earlier)
	}
	// Whoever gave a wrong address or keys is to learn it soon; a store that is away for a moment is waited for.
	objects := patient(r.Objects, recoverPatience, r.Log)
	plan, err := readPlan(ctx, objects, r.Skip, r.Log)
	if err != nil {
		return nil, fmt.Errorf("could not recover the cluster: %w", err)
	}
	if r.Joins && len(plan.sources) > 1 {
		return nil, errors.New("--recover cannot be used with --join: recover one node, then let the others join it")
	}
	if r.Mode == Succeed {
		if err := r.refuseLiveOwner(ctx, objects); err != nil {
			return nil, err
		}
	}
	if half {
		return plan, r.discardAttempt()
	}
	// What is made from here on must not be taken for whole after a power loss.
	return plan, errors.Join(os.WriteFile(filepath.Join(r.Data, recoveringFile), nil, 0o600), disk.Sync(r.Data))
}

// discardAttempt removes what an interrupted recovery has left. The cluster's state goes last, because a page store
// without it is refused.
func (r *Recovery) discardAttempt() error {
	for _, dir := range r.SourceDirs {
		if err := os.RemoveAll(dir); err != nil {
			return err
		}
	}
	if err := disk.Sync(r.Data); err != nil {
		return err
	}
	return os.RemoveAll(r.ClusterDir)
}

// recoverPatience is how long a recovery waits for the first answer of the store. Once it had one it waits for as long as it takes.
const recoverPatience = time.Minute

// deniedPatience is how long a temporary node repeats a denied request. Nobody corrects the rights while its user waits.
const deniedPatience = time.Second

// patient is the store for what a recovery can't do without.
func patient(objects store.Store, bound time.Duration, log *slog.Logger) *store.Retrying {
	return &store.Retrying{Store: objects, For: bound, Told: func(err error, wait time.Duration) {
		log.Warn("recovery is waiting for the object store", "error", err, "retry_in", wait)
	}}
}

// Run recovers the sources of a plan into a new cluster. with opens the source that has an ID, calls fill, and closes it.
func (r *Recovery) Run(ctx context.Context, plan *Plan, c *cluster.Cluster, with func(id string, fill func(Target) error) error) error {
	if err := r.recordMode(); err != nil {
		return err
	}
	if r.Mode != ReadOnly {
		if err := r.takeStore(ctx, plan, c); err != nil {
			return err
		}
		if err := r.recoverSettings(ctx, plan.sources[0].root, c); err != nil {
			return err
		}
	}
	for _, s := range plan.sources {
		if s.ID != "" {
			add := &command.AddSource{Name: s.Name, ID: s.ID, Hosts: []string{c.ID()}, Purging: s.Purging, NextBranch: plan.nextBranch}
			if _, err := c.Propose(ctx, add); err != nil {
				return skippable(s.SourceRecord, err)
			}
		}
		switch {
		case s.root != nil:
			err := with(s.ID, func(t Target) error { return r.recoverSource(ctx, t, s.root, plan.nextBranch) })
			if err != nil && r.Single != nil {
				return err
			}
			if err != nil {
				return skippable(s.SourceRecord, err)
			}
		case s.ID != "" && !s.Purging:
			r.Log.Warn("the source had no backup yet, and is recovered without history; attach its primary again", "source", s.Name)
		}
	}
	if err := os.Remove(filepath.Join(r.Data, recoveringFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return disk.Sync(r.Data)
}

// takeStore fences the previous owner out of all sources. It then reads the plan again, because that owner may have
// written roots until now.
func (r *Recovery) takeStore(ctx context.Context, plan *Plan, c *cluster.Cluster) error {
	objects := patient(r.Objects, 0, r.Log)
	if err := objectstore.Claim(objects, c, plan.Cluster, r.Node).Take(ctx); err != nil {
		return err
	}
	final, err := readPlan(ctx, objects, r.Skip, slog.New(slog.DiscardHandler)) // Begin has logged the warnings
	if err != nil {
		return fmt.Errorf("could not recover the cluster: %w", err)
	}
	*plan = *final
	return nil
}

// recoverSource recovers one source from its root.
func (r *Recovery) recoverSource(ctx context.Context, t Target, root *backup.Root, nextBranch uint32) error {
	var err error
	if r.Mode == ReadOnly {
		err = detach(root)
	} else {
		err = reconcile.Adopt(ctx, t.Cluster, root)
	}
	if err != nil {
		return err
	}
	objects := patient(t.Objects, 0, t.Log)
	if r.Single != nil {
		objects.For = recoverPatience
		objects.DeniedFor = deniedPatience
	}
	t.Objects = objects
	s := &source{
		Target: t, node: r.Node, origin: r.origin, nextBranch: nextBranch, attempt: r.Attempt,
		readOnly: r.Mode == ReadOnly, temporary: r.Single != nil, task: r.Task,
	}
	return s.from(ctx, root)
}
