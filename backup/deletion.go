package backup

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/backup/store"
	"everpage/cluster/placement"
)

// This file deletes the garbage that a collection has found, in batches. Each batch begins with a check that the node still
// leads the cluster that owns the store. A batch also ends after a short time, so that a node which was paused does not
// go on deleting by what it knew before.

const (
	batchObjects   = 1000
	batchTime      = 2 * time.Second
	deleteRequests = 16 // at a time
)

// remove deletes objects, and returns those that it has deleted.
func (c *Collector) remove(ctx context.Context, term uint64, list []store.Info) (removed []store.Info, _ error) {
	for len(removed) < len(list) {
		batch := list[len(removed):min(len(list), len(removed)+batchObjects)]
		if err := c.checkDeletable(ctx, term, batch); err != nil {
			return removed, err
		}
		for checked := time.Now(); len(batch) > 0 && time.Since(checked) < batchTime; {
			deleted, err := c.removeTogether(ctx, batch[:concurrentDeletions(batch)])
			removed = append(removed, deleted...)
			if err != nil {
				return removed, err
			}
			batch = batch[len(deleted):]
		}
	}
	return removed, nil
}

// concurrentDeletions counts the objects at the start of a list that may be deleted in any order. Whole segments of WAL go
// one after another, so that an interruption leaves no gap in the archive.
func concurrentDeletions(list []store.Info) int {
	list = list[:min(len(list), deleteRequests)]
	segment := slices.IndexFunc(list, func(i store.Info) bool { return strings.HasPrefix(i.Name, walDir) && !strings.Contains(i.Name, ".") })
	if segment < 0 {
		return len(list)
	}
	return max(segment, 1)
}

func (c *Collector) removeTogether(ctx context.Context, list []store.Info) (removed []store.Info, _ error) {
	var requests errgroup.Group
	failures := make([]error, len(list))
	for i, object := range list {
		requests.Go(func() error {
			failures[i] = c.Store.Delete(ctx, object.Name)
			return failures[i]
		})
	}
	err := requests.Wait()
	for i, object := range list {
		if failures[i] == nil {
			removed = append(removed, object)
		}
	}
	return removed, err
}

// checkDeletable makes sure that no object of a batch holds a current manifest, and that this node has led since the term
// began.
func (c *Collector) checkDeletable(ctx context.Context, term uint64, batch []store.Info) error {
	if err := c.Registry.ReadBarrier(ctx); err != nil {
		return err
	}
	if !c.Registry.Leads() || c.Registry.Term() != term { // whoever led in between may have written a root that this one does not know
		return ErrNotLeader
	}
	if c.Owns != nil {
		if err := c.Owns(ctx); err != nil {
			return err
		}
	}
	for _, b := range c.Branches() {
		for _, shard := range append(allShards(c.Shards), placement.Metadata) {
			ref, err := ParseRef(c.Registry.Current(b, shard).Ref)
			if err != nil {
				return err
			}
			if slices.ContainsFunc(batch, func(i store.Info) bool { return i.Name == ref.Object }) {
				return fmt.Errorf("%s is in use again: %w", ref.Object, ErrConflict)
			}
		}
	}
	return nil
}
