package main

import (
	"errors"
	"time"

	"everpage/cmd/everpage/internal/fromstore"
	"everpage/pageapi/datadir"
)

// This file has what restore does differently with --from-store, where no node remains once the command has ended.

const restoreFromStoreHelp = `

With --from-store the command needs no node, and contacts neither the cluster nor the primary. It
only lists and reads the object store, and its default target is the end of the archived WAL. If
damage ends the history early, only an earlier target can be restored. The WAL since the last upload
of pages is replayed up to the target, beside DIR or in $TMPDIR if that is set. --jobs downloads run
ahead, by default 16. --mount, --standby and --in-place need a node.`

// fromStoreJobs is the default of --jobs for an object store, which is fast only for parallel requests.
const fromStoreJobs = 16

// announceTask tells the temporary node what the restore will read.
func (r *restoreFlags) announceTask(hasJobs bool) {
	if !hasJobs || r.Workers <= 0 {
		r.Workers = fromStoreJobs
	}
	r.g.task = fromstore.Task{Destination: r.Dir, Jobs: r.Workers, Target: r.at.Spec, Now: time.Now(), AvoidsDamage: true}
}

// checkFromStore refuses what cannot work, before anything is downloaded.
func (r *restoreFlags) checkFromStore() error {
	const remedy = `omit it, or first recover a node with "everpage serve --recover"`
	switch {
	case r.remount || r.unmount:
		return usageError{errors.New("--remount and --unmount cannot be used with --from-store")}
	case r.Mount:
		return usageError{errors.New("--mount cannot be used with --from-store, because a mount reads its pages from a node; " + remedy)}
	case r.Standby:
		return usageError{errors.New("--standby cannot be used with --from-store, because a standby fetches WAL from a node; " + remedy)}
	case r.InPlace:
		return usageError{errors.New("--in-place cannot be used with --from-store, because a cluster must reserve the new timeline; " + remedy)}
	}
	if err := r.checkFlags(); err != nil {
		return err
	}
	return datadir.CheckUnused(r.Dir)
}
