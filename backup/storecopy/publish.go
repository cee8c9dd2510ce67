package storecopy

// This file writes the copy's roots.
//
// A recovery takes every directory below sources/ for a source, and fails if one has layers but no root. The copy cannot
// rely on deleting, so its top root hides a directory by listing its source as being purged. That serves for a source
// whose first transfer is unfinished, and for one that the cluster has deleted.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/backup"
	"everpage/backup/store"
)

// hide lists a source as being purged. It goes first, where a recovery expects it if its name is in use again.
func hide(root *backup.StoredRoot, source backup.SourceRecord) {
	others := slices.DeleteFunc(slices.Clone(root.Sources), func(s backup.SourceRecord) bool { return s.Key() == source.Key() })
	source.Purging = true
	root.Sources = slices.Insert(others, 0, source)
	root.Format = max(root.Format, backup.PointsRoot)
}

// hideNewSources keeps an earlier copy recoverable while the objects of new sources arrive.
func (u *update) hideNewSources(ctx context.Context, original, copied *survey) error {
	if copied.roots[top] == nil {
		return nil
	}
	amended := *copied.roots[top]
	amended.CopiedAt = copied.copyTime(top)
	for _, source := range original.objects.sources() {
		if dir := source.Dir(); original.roots[dir] != nil && copied.roots[dir] == nil && !copied.isPurging(dir) {
			hide(&amended, source)
		}
	}
	if slices.Equal(amended.Sources, copied.roots[top].Sources) {
		return nil
	}
	return u.writeRoot(ctx, top, amended, original, copied)
}

// publish gives the copy the original's roots. It first lists the copy again, which may have been unmounted or pruned.
func (u *update) publish(ctx context.Context, original, copied *survey, held listing) error {
	if err := u.checkNoNewSuspects(ctx, copied); err != nil {
		return err
	}
	present := listing{}
	if err := present.add(ctx, u.to.raw); err != nil {
		return err
	}
	u.result.Sources = 0
	u.result.Objects = len(held)
	u.result.Bytes = 0
	for name, i := range held {
		if !present.has(name) {
			return fmt.Errorf("%w: %s has disappeared from %s", errChanged, name, u.To)
		}
		u.result.Bytes += i.Size
	}
	for _, dir := range slices.Backward(original.dirs()) {
		root := *original.roots[dir]
		root.Copied = original.walEnds(dir)
		root.CopiedAt = original.copyTime(dir)
		if dir == top {
			hideDeletedSources(&root, original, copied)
		}
		if err := u.writeRoot(ctx, dir, root, original, copied); err != nil {
			return err
		}
		if root.Complete() {
			u.result.Sources++
		}
	}
	return nil
}

// copyTime returns the time up to which the original has a source. A copy of a copy is no newer than that.
func (s *survey) copyTime(dir string) time.Time {
	switch root := s.roots[dir]; {
	case !root.IsCopy():
		return s.current
	case root.CopiedAt.IsZero(): // of release 0.6
		return s.objects[dir+backup.CopyRootName(root.Counter)].Modified
	default:
		return root.CopiedAt
	}
}

// hideDeletedSources hides the directories for which the original has no root. One with a root that the copy has never
// listed stays visible: nothing shows that the cluster has deleted it.
func hideDeletedSources(root *backup.StoredRoot, original, copied *survey) {
	for _, source := range copied.objects.sources() {
		dir := source.Dir()
		if _, listed := copied.listed(dir); original.roots[dir] == nil && (listed || copied.roots[dir] == nil) {
			hide(root, source)
		}
	}
}

// writeRoot makes a root the newest of a source in the copy and in its survey. It writes nothing if the newest says the same.
func (u *update) writeRoot(ctx context.Context, dir string, root backup.StoredRoot, original, copied *survey) error {
	last := copied.roots[dir]
	counter := uint64(1)
	if last != nil {
		counter = last.Last + 1
	}
	body, err := root.EncodeCopy(counter)
	if err != nil {
		return err
	}
	if last != nil && last.Skipped == nil {
		same, err := last.EncodeCopy(counter)
		if err != nil || bytes.Equal(same, body) {
			return err
		}
	}
	if err := u.checkClaim(ctx); err != nil {
		return err
	}
	name := dir + backup.CopyRootName(counter)
	err = u.writer(original).Put(ctx, name, store.Bytes(body))
	if errors.Is(err, store.ErrExists) {
		return fmt.Errorf("%w: another command is updating %s", errChanged, u.To)
	}
	if err != nil {
		return fmt.Errorf("could not write to %s: %w", u.To, err)
	}
	if err := copied.readRoot(ctx, u.to.plain, dir); err != nil {
		return err
	}
	if written := copied.roots[dir]; written == nil || !written.IsCopy() || written.Counter != counter {
		return fmt.Errorf("%w: %s is not the newest intact root in %s", errChanged, name, u.To)
	}
	return nil
}
