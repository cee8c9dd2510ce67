package recovery

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/wal/disk"
)

// Mode says how a recovery treats the cluster that owns the object store.
type Mode int

// The modes of a recovery.
const (
	Succeed  Mode = iota // take the store if its owner is dead
	Force                // take the store in any case
	ReadOnly             // leave the store and the primary to their owner
)

// readOnlyFile marks a data directory that was recovered with --read-only.
const readOnlyFile = "read-only"

// CheckReadOnly refuses to run a complete data directory in another mode than that in which it was created.
func CheckReadOnly(data string, readOnly bool) error {
	_, err := os.Stat(filepath.Join(data, readOnlyFile))
	marked := err == nil
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return err
	case marked && !readOnly:
		return fmt.Errorf("%s was recovered with --read-only; start the node with --recover --read-only again, "+
			"or to take over the object store, with --recover on an empty data directory", data)
	case !marked && readOnly:
		return fmt.Errorf("%s belongs to a node that is not read-only; --read-only requires an empty data directory", data)
	}
	return nil
}

// recordMode leaves readOnlyFile in the data directory, or removes that of an interrupted recovery.
func (r *Recovery) recordMode() error {
	path := filepath.Join(r.Data, readOnlyFile)
	if r.Mode == ReadOnly {
		return disk.Replace(path, nil)
	}
	if err := os.RemoveAll(path); err != nil {
		return err
	}
	return disk.Sync(r.Data)
}

// refuseLiveOwner returns an error if the cluster that owns the store is running. An owner is also silent while its
// store takes no writes, so such a store is watched again once it does.
func (r *Recovery) refuseLiveOwner(ctx context.Context, objects store.Store) error {
	var refused error
	tryWrite := func() { refused = backup.TryHeartbeat(ctx, r.Objects) }
	if err := r.watchOwner(ctx, objects, tryWrite); err != nil {
		return err
	}
	if refused == nil && backup.TryHeartbeat(ctx, r.Objects) == nil {
		return nil
	}
	if err := backup.TryHeartbeat(ctx, objects); err != nil {
		return fmt.Errorf("the object store takes no writes, so its owner may still be running, and it cannot be claimed; "+
			"free some space or correct the permissions, or add --read-only: %w", err)
	}
	return r.watchOwner(ctx, objects, func() {})
}

// watchOwner returns an error if a heartbeat arrives. See backup.WatchOwner for midway.
func (r *Recovery) watchOwner(ctx context.Context, objects store.Store, midway func()) error {
	r.Log.Info("checking that no running cluster owns the object store", "for", backup.HeartbeatWatch)
	live, err := backup.WatchOwner(ctx, objects, "", midway)
	if err != nil {
		return fmt.Errorf("could not watch the owner of the object store: %w", err)
	}
	if live {
		return fmt.Errorf("a running cluster is writing to %s, and --recover would end its backup; for a drill, add --read-only; "+
			"to replace that cluster, stop it first or add --recover-force", objects)
	}
	return nil
}

// detach turns a root into that of a source without a primary, so that the node never learns where that is.
func detach(root *backup.Root) error {
	if len(root.Lines) == 0 && root.Complete() {
		return errors.New("the backup is too old for --read-only; upgrade the cluster that owns it, or use --recover on a copy of the object store")
	}
	for i, line := range root.Lines {
		if line.Parent == 0 {
			system := root.SystemOf(line.Branch)
			root.Lines[i].System = &system
		}
	}
	root.Conninfo, root.Sender = "", nil
	return nil
}
