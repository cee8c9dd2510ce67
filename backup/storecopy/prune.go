package storecopy

// This file removes what has expired from the copy, after a round without faults. An object goes only if
//
//   - neither the copy's newest root nor its retention of WAL needs it, and
//   - the round found it in the copy, and afterwards not in the original.
//
// So the cluster has deleted it, and no later root can name it. A concurrent update that needs it has an older root, and
// fails to write that.

import (
	"context"
	"errors"
	"time"

	"everpage/backup"
	"everpage/backup/store"
)

// abandonedAfter is the time without progress after which an upload belongs to an update that was killed.
const abandonedAfter = 24 * time.Hour

func (u *update) prune(ctx context.Context, original, copied *survey) error {
	for _, dir := range original.dirs() {
		expired, err := backup.ExpiredInCopy(ctx, store.Below(u.to.plain, dir))
		if err != nil {
			return err
		}
		if err := u.remove(ctx, dir, expired, dir, original, copied); err != nil {
			return err
		}
	}
	for _, source := range copied.objects.sources() {
		if !copied.isPurging(source.Dir()) {
			continue
		}
		for _, kind := range []string{"root/", "manifests/", "layers/", "wal/"} {
			dir := source.Dir() + kind
			if err := u.remove(ctx, dir, copied.objects.below(dir), top, original, copied); err != nil {
				return err
			}
		}
	}
	if sweeper, ok := u.To.(store.Sweeper); ok {
		_, _ = sweeper.SweepUploads(ctx, top, time.Now().Add(-abandonedAfter)) // this takes further rights, which are optional
	}
	return u.clearSuspects(ctx, copied)
}

// remove deletes objects of a directory, which have expired according to the root in rootDir. If another update
// supersedes that root, the rest is left to a later one.
func (u *update) remove(ctx context.Context, dir string, expired []string, rootDir string, original, copied *survey) error {
	nextRoot := rootDir + backup.CopyRootName(copied.roots[rootDir].Last+1)
	for _, name := range expired {
		object, surveyed := copied.objects[dir+name]
		if !surveyed || original.objects.has(object.Name) {
			continue
		}
		if _, err := u.to.raw.Stat(ctx, nextRoot); !errors.Is(err, store.ErrNotExist) {
			return err
		}
		if err := u.checkClaim(ctx); err != nil {
			return err
		}
		if err := u.to.raw.Delete(ctx, object.Name); err != nil {
			return err
		}
		u.result.PrunedObjects++
		u.result.PrunedBytes += object.Size
	}
	return nil
}
