package main

import (
	"errors"
	"fmt"
	"io/fs"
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
func (r *restore) announceTask(hasJobs bool) {
	if !hasJobs || r.workers <= 0 {
		r.workers = fromStoreJobs
	}
	r.g.task = fromstore.Task{Destination: r.dir, Jobs: r.workers, Target: r.at.Spec, Now: time.Now(), AvoidsDamage: true}
}

// discardIncomplete removes what a failed restore has written, since it may be repeated without a damaged object.
func discardIncomplete(tree *datadir.Tree, o owner, failure error) error {
	incomplete, ok := errors.AsType[*datadir.IncompleteError](failure)
	if !ok || errors.Is(failure, fs.ErrExist) { // another command writes there
		return failure
	}
	if err := datadir.Discard(tree, incomplete.Dir, o.Owner); err != nil {
		return errors.Join(failure, err)
	}
	return incomplete.Err
}

// checkFromStore refuses what cannot work, before anything is downloaded.
func (r *restore) checkFromStore() error {
	const remedy = `omit it, or first recover a node with "everpage serve --recover"`
	switch {
	case r.remount || r.unmount:
		return usageError{errors.New("--remount and --unmount cannot be used with --from-store")}
	case r.mount:
		return usageError{errors.New("--mount cannot be used with --from-store, because a mount reads its pages from a node; " + remedy)}
	case r.standby:
		return usageError{errors.New("--standby cannot be used with --from-store, because a standby fetches WAL from a node; " + remedy)}
	case r.inPlace:
		return usageError{errors.New("--in-place cannot be used with --from-store, because a cluster must reserve the new timeline; " + remedy)}
	}
	if err := r.checkFlags(); err != nil {
		return err
	}
	return datadir.CheckUnused(r.dir)
}

// unreservedNote explains a timeline that is above all that the object store knows, but that no cluster has recorded.
func unreservedNote(tree *datadir.Tree) string {
	return fmt.Sprintf("no cluster has reserved timeline %d, so another server may use it too: if this copy becomes a primary, "+
		`give it an empty WAL archive, and attach it with "everpage attach CONNINFO --new-history"`, tree.Timeline)
}
