// Package hostdir manages the directories of the sources other than the default one. A marker file ties each directory
// to one node and one period of hosting, so that only the cluster that owns it can cause its deletion.
package hostdir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"everpage/cluster/fsm"
	"everpage/wal/disk"
)

const (
	ownerFile   = "host.json"
	trashSuffix = ".deleted"
)

// owner is the content of ownerFile.
type owner struct {
	Cluster string `json:"cluster"` // ID
	Node    string `json:"node"`    // ID
	Since   uint64 `json:"since"`   // see fsm.Host
}

// read returns nil if the directory has no owner.
func read(dir string) (*owner, error) {
	b, err := os.ReadFile(filepath.Join(dir, ownerFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	var o owner
	if err := json.Unmarshal(b, &o); err != nil {
		return nil, fmt.Errorf("%s: %w", filepath.Join(dir, ownerFile), err)
	}
	return &o, nil
}

func (o *owner) is(s *fsm.State, node string) bool {
	return o.Node == node && (o.Cluster == s.ID || slices.Contains(s.Former, o.Cluster))
}

// Claim makes a directory, whose parent must exist, ready for a host's stay. What an earlier stay left is deleted: the
// cluster has removed the host since then, and the WAL to continue from there may be gone.
func Claim(dir string, s *fsm.State, host fsm.Host) error {
	switch o, err := read(dir); {
	case err != nil:
		return err
	case o == nil: // new, or filled by a recovery
	case !o.is(s, host.Node):
		return fmt.Errorf("%s belongs to another cluster or node; move it out of the data directory", dir)
	case o.Since >= host.Since: // if greater, the state is stale
		return nil
	default:
		if err := remove(dir); err != nil {
			return err
		}
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	b, err := json.Marshal(owner{s.ID, host.Node, host.Since})
	if err != nil {
		return err
	}
	return errors.Join(disk.Replace(filepath.Join(dir, ownerFile), b), disk.Sync(filepath.Dir(dir)))
}

// Release deletes a directory if the state says that the node does not host its source, or that the source is purging or
// gone. The caller has passed a read barrier before it took the state.
func Release(dir string, s *fsm.State, node string) (deleted bool, _ error) {
	o, err := read(dir)
	if o == nil {
		return false, err
	}
	source := s.View(SourceID(dir)).Source
	if !o.is(s, node) || s.Whole().Node(node) == nil || s.Index < o.Since || source.Host(node) != nil && !source.Purging() {
		return false, nil
	}
	return true, remove(dir)
}

// remove renames a directory before it deletes it, so that a crash cannot leave part of a page store in its place.
func remove(dir string) error {
	trash := dir + trashSuffix
	if err := os.RemoveAll(trash); err != nil {
		return err
	}
	if err := os.Rename(dir, trash); err != nil {
		return err
	}
	if err := disk.Sync(filepath.Dir(dir)); err != nil {
		return err
	}
	return os.RemoveAll(trash)
}

// SourceID is the ID in the name of a source's directory, NAME.ID.
func SourceID(dir string) string { return strings.TrimPrefix(filepath.Ext(dir), ".") }

// List returns the directories of sources below root, and completes deletions that were interrupted.
func List(root string) (dirs []string, _ error) {
	entries, err := os.ReadDir(root)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if dir := filepath.Join(root, e.Name()); strings.HasSuffix(dir, trashSuffix) {
			err = errors.Join(err, os.RemoveAll(dir))
		} else if e.IsDir() && SourceID(dir) != "" {
			dirs = append(dirs, dir)
		}
	}
	return dirs, err
}
