package freespace

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"everpage/wal/disk"
)

const (
	// maxAge is how long a Store serves maps. Their primary may have left its mount, and an insert reads every page that
	// an outdated map proposes.
	maxAge = 7 * 24 * time.Hour
	// maxStored leaves room for a primary, its predecessor, and successors that were given back.
	maxStored = 4
)

// Store is a node's directory with one file for each of the latest primaries of a source. It may be deleted at any time.
type Store struct {
	Dir string

	mu sync.Mutex
}

func (s *Store) path(name string) string { return filepath.Join(s.Dir, name) }

// Put replaces the file of a primary.
func (s *Store) Put(name string, packed []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := os.Mkdir(s.Dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if err := disk.Replace(s.path(name), packed); err != nil {
		return err
	}
	return s.prune()
}

// prune deletes all but the newest files.
func (s *Store) prune() error {
	entries, err := os.ReadDir(s.Dir)
	if err != nil {
		return err
	}
	var files []fs.FileInfo
	for _, entry := range entries {
		info, err := entry.Info()
		if err != nil {
			return err
		}
		files = append(files, info)
	}
	slices.SortFunc(files, func(a, b fs.FileInfo) int { return b.ModTime().Compare(a.ModTime()) })
	for _, old := range files[min(len(files), maxStored):] {
		if err := os.Remove(filepath.Join(s.Dir, old.Name())); err != nil {
			return err
		}
	}
	return nil
}

// Get returns the file of a primary with its age, or nil. It waits for a Put in progress.
func (s *Store) Get(name string) (packed []byte, age time.Duration, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	info, err := os.Stat(s.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, 0, nil
	}
	if err != nil {
		return nil, 0, err
	}
	age = time.Since(info.ModTime())
	if age > maxAge {
		return nil, 0, nil
	}
	packed, err = os.ReadFile(s.path(name))
	return packed, age, err
}
