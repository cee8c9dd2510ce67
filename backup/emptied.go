package backup

// This file finds the last time at which an emptied, versioned bucket had a whole backup.
//
// The time at which the roots were deleted does not do: a deletion can take hours and go in any order, while the cluster
// goes on writing. Nor does the first deletion of all, since the cluster deletes objects all the time. The search
// therefore looks for losses: deleted objects that the backup of a time needed. It starts now, and goes back to the
// earliest loss until it finds none.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"everpage/backup/store"
)

// searchPatience bounds the search, which lists the versions of all roots and WAL objects.
const searchPatience = 5 * time.Minute

// WithVersions adds to an ErrNoRoot how to read the backup from the bucket's versions, if it has some. Other errors are
// returned as they are. raw must not be a wrapper of another store.
func WithVersions(ctx context.Context, raw store.Store, keys store.Keys, cause error) error {
	if !errors.Is(cause, ErrNoRoot) {
		return cause
	}
	ctx, cancel := context.WithTimeout(ctx, searchPatience)
	defer cancel()
	now, err := store.Versions(ctx, raw)
	if errors.Is(err, store.ErrAuth) {
		return fmt.Errorf("%w; the bucket may have versions of deleted objects, but these credentials lack s3:GetBucketVersioning", cause)
	}
	if err != nil {
		return cause
	}
	whole, err := lastWhole(ctx, now, keys)
	if err != nil {
		return fmt.Errorf("%w; the bucket keeps versions of deleted objects, which as-of=TIME in the URL reads, "+
			"but the search for a time with a whole backup failed: %v", cause, err)
	}
	if whole == now {
		return cause
	}
	command := "everpage backup copy NEW_URL --from-store " + shellQuote(whole.URL())
	if keys.File() != "" {
		command += " --store-key-file " + shellQuote(keys.File())
	}
	return fmt.Errorf("%w; its objects were deleted, but the bucket has their versions: copy the last whole backup to an empty location, "+
		"and recover from there: %s", cause, command)
}

func shellQuote(word string) string { return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'" }

// lastWhole returns the bucket as of the last time without a loss. That is h itself if it has none.
func lastWhole(ctx context.Context, h *store.History, keys store.Keys) (*store.History, error) {
	for {
		losses, err := pastBackup{h, store.Encrypt(h, keys)}.losses(ctx)
		if err != nil {
			return nil, err
		}
		if len(losses) == 0 {
			return h, nil
		}
		first := slices.MinFunc(losses, func(a, b store.Deletion) int { return a.Deleted.Compare(b.Deleted) })
		h = h.At(first.Deleted) // at least a second earlier, and the object exists then
	}
}

// pastBackup is the backup in a bucket as of one time.
type pastBackup struct {
	history   *store.History
	decrypted store.Store
}

// losses returns some of the losses, if there are any.
func (b pastBackup) losses(ctx context.Context) ([]store.Deletion, error) {
	top, losses, err := b.sourceLosses(ctx, "")
	if err != nil || top == nil {
		return losses, err
	}
	for _, source := range top.Sources {
		if source.Purging {
			continue
		}
		_, more, err := b.sourceLosses(ctx, source.Dir())
		if err != nil {
			return nil, err
		}
		losses = append(losses, more...)
	}
	claimed, lostClaims, err := b.lostNewest(ctx, ownerDir+"0")
	if err != nil {
		return nil, err
	}
	lostKeys, err := b.history.ListDeleted(ctx, "keys/")
	if err != nil {
		return nil, err
	}
	lostKeys = slices.DeleteFunc(lostKeys, func(d store.Deletion) bool { return d.Deleted.Before(claimed) }) // an earlier cluster's
	return slices.Concat(losses, lostClaims, lostKeys), nil
}

// lostNewest returns when the last object with a prefix was written, and its deletion if it is gone. Dates count before
// names, because the numbers of roots and claims start again in an emptied store.
func (b pastBackup) lostNewest(ctx context.Context, prefix string) (time.Time, []store.Deletion, error) {
	all, err := b.history.ListDeleted(ctx, prefix)
	if err != nil {
		return time.Time{}, nil, err
	}
	err = b.history.List(ctx, prefix, func(i store.Info) error {
		all = append(all, store.Deletion{Name: i.Name, Written: i.Modified})
		return nil
	})
	if err != nil || len(all) == 0 {
		return time.Time{}, nil, err
	}
	newest := slices.MaxFunc(all, func(a, b store.Deletion) int {
		return cmp.Or(a.Written.Compare(b.Written), cmp.Compare(a.Name, b.Name))
	})
	if newest.Deleted.IsZero() {
		return newest.Written, nil, nil
	}
	return newest.Written, []store.Deletion{newest}, nil
}

// sourceLosses returns losses of the source in a directory, and its newest root if that exists.
func (b pastBackup) sourceLosses(ctx context.Context, dir string) (*Root, []store.Deletion, error) {
	_, losses, err := b.lostNewest(ctx, dir+rootDir+"0")
	if err != nil || len(losses) > 0 {
		return nil, losses, err
	}
	source := store.Below(b.decrypted, dir)
	root, err := ReadRoot(ctx, source)
	if errors.Is(err, ErrNoRoot) {
		return nil, nil, nil
	}
	if err != nil {
		return nil, nil, err
	}
	contents, err := readOwnContents(ctx, source, root)
	if err != nil {
		return nil, nil, err
	}
	var deleted []store.Deletion
	for _, kind := range []string{layersDir, manifestsDir, walDir} {
		more, err := b.history.ListDeleted(ctx, dir+kind)
		if err != nil {
			return nil, nil, err
		}
		deleted = append(deleted, more...)
	}
	losses, err = neededDeletions(contents, dir, deleted)
	return root, losses, err
}

// neededDeletions returns the deletions of what the source in a directory needs: its layers and manifests, and the WAL
// that a recovery replays on main. It fails if only damage remains that no deletion explains, such as an expired version.
func neededDeletions(contents *Contents, dir string, deleted []store.Deletion) ([]store.Deletion, error) {
	reach, err := contents.Reach()
	if err != nil {
		return nil, err
	}
	var damage error
	needed := map[string]bool{}
	for _, n := range reach.Needs {
		needed[n.Object] = true
		damage = cmp.Or(damage, n.Damage)
	}
	present := slices.Sorted(maps.Keys(contents.Objects))
	// The deletions are undone from the last one back, so that a lost segment still accounts for its pieces.
	slices.SortFunc(deleted, func(x, y store.Deletion) int { return y.Deleted.Compare(x.Deleted) })
	var losses []store.Deletion
	for _, d := range deleted {
		name := strings.TrimPrefix(d.Name, dir)
		replayed := slices.ContainsFunc(reach.Replays, func(r Replay) bool {
			return damage == nil && r.Branch == reach.Main && r.Archive.Lacks(present, name, r.History.Timeline, r.From)
		})
		if needed[name] || replayed {
			losses = append(losses, d)
			at, _ := slices.BinarySearch(present, name)
			present = slices.Insert(present, at, name)
		}
	}
	if len(losses) == 0 {
		return nil, damage
	}
	return losses, nil
}
