package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"everpage/backup/internal/objectname"
	"everpage/backup/store"
)

// The default source has its objects at the top of a store. Each other source has a directory below sourcesDir with its
// own WAL, layers, manifests and roots. The claim and the encryption keys are at the top, and hold for all sources.
const sourcesDir = "sources/"

// SourceRecord identifies a source other than the default one.
type SourceRecord struct {
	Name, ID string
	Purging  bool `json:",omitempty"` // its objects are being deleted
}

// Key returns the name of the source's directory.
func (r SourceRecord) Key() string { return r.Name + "." + r.ID }

// Dir returns the prefix of the source's object names.
func (r SourceRecord) Dir() string { return sourcesDir + r.Key() + "/" }

// ListSources finds the sources that have objects in a store. It lists all their objects, so it is only for recovery.
func ListSources(ctx context.Context, s store.Store) (list []SourceRecord, err error) {
	err = s.List(ctx, sourcesDir, func(i store.Info) error {
		key, _, isDir := strings.Cut(strings.TrimPrefix(i.Name, sourcesDir), "/")
		name, id, ok := strings.Cut(key, ".")
		if r := (SourceRecord{Name: name, ID: id}); isDir && ok && (len(list) == 0 || list[len(list)-1] != r) {
			list = append(list, r)
		}
		return nil
	})
	return list, err
}

// Complete reports whether the root has a lineage that can be restored. The layers of a fork are useless without those
// of the base backup.
func (r *Root) Complete() bool {
	return slices.ContainsFunc(r.Branches, func(b BranchRoot) bool { return b.whole(r.Shards) && r.record(b.Branch).Parent == 0 })
}

// ReadSourceRoot is like ReadRoot for a source that may have no complete backup yet; it returns nil if there is no
// root. A source that is recovered without a backup loses its layers to garbage collection, so ReadSourceRoot fails if
// a lost or damaged root may have described one.
func ReadSourceRoot(ctx context.Context, s store.Store) (*Root, error) {
	root, err := ReadRoot(ctx, s)
	if errors.Is(err, ErrNoRoot) {
		return nil, listDeletable(ctx, s, layersDir, func(store.Info) error { return fmt.Errorf("%w: %s has layers, but no root", ErrNoRoot, s) })
	}
	if err != nil || root.Complete() {
		return root, err
	}
	names, err := roots(ctx, s)
	if err != nil {
		return nil, err
	}
	if len(names) > 0 && names[len(names)-1] != root.name() {
		return root, listDeletable(ctx, s, layersDir, func(store.Info) error {
			return fmt.Errorf("the newest root in %s, %s, cannot be read, and the one before has no complete backup", s, names[len(names)-1])
		})
	}
	return root, nil
}

// listDeletable lists a store without the files of other programs.
func listDeletable(ctx context.Context, s store.Store, prefix string, fn func(store.Info) error) error {
	return s.List(ctx, prefix, func(i store.Info) error {
		if !objectname.Deletable(i.Name) {
			return nil
		}
		return fn(i)
	})
}

// DeleteSource deletes all objects of a source, its roots first, so that no root refers to a missing object. owns is
// called before each deletion. After an error it can be called again.
func DeleteSource(ctx context.Context, whole store.Store, source SourceRecord, owns func(context.Context) error) (deleted int, err error) {
	if source.Name == "" || source.ID == "" {
		return 0, fmt.Errorf("invalid source %q", source.Key())
	}
	s := store.Below(whole, source.Dir())
	for {
		before := deleted
		for _, dir := range []string{rootDir, ""} {
			if err := listDeletable(ctx, s, dir, func(i store.Info) error {
				if err := owns(ctx); err != nil {
					return err
				}
				if err := s.Delete(ctx, i.Name); err != nil {
					return err
				}
				deleted++
				return nil
			}); err != nil {
				return deleted, err
			}
		}
		if deleted == before { // else look again: a write may have been under way
			return deleted, nil
		}
	}
}
