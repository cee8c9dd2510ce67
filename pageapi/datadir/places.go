package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// This file checks and clears the places of a tree: its directory, and those of its tablespaces and its WAL.

const walDir = "pg_wal"

// ScratchPrefix begins the name of a restore's temporary directory, which may lie in the restored one.
const ScratchPrefix = "everpage-from-store-"

// CheckEmpty checks that a path is absent or an empty directory.
func CheckEmpty(dir string) error {
	return checkEntries(dir, func(fs.DirEntry) bool { return false })
}

// CheckUnused is like CheckEmpty, but accepts the lost+found of a new file system, and a restore's temporary directory.
func CheckUnused(dir string) error {
	return checkEntries(dir, func(e fs.DirEntry) bool {
		return e.IsDir() && (e.Name() == "lost+found" || strings.HasPrefix(e.Name(), ScratchPrefix))
	})
}

func checkEntries(dir string, accepted func(fs.DirEntry) bool) error {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		if !accepted(e) {
			return fmt.Errorf("%s is not empty: specify a directory that is empty or does not exist (it contains %q)", dir, e.Name())
		}
	}
	return nil
}

// placeName describes the target of a link for an error.
func placeName(link *Entry) string {
	if link.Path == walDir {
		return "WAL directory"
	}
	return "tablespace " + filepath.Base(link.Path)
}

// Discard removes what a failed Write has left of a tree, and nothing else. Its places remain, and can be used again.
func Discard(t *Tree, dir string, owner *Owner) error {
	return owner.Do(func() error {
		for _, e := range slices.Backward(t.Entries()) {
			err := os.Remove(filepath.Join(dir, filepath.FromSlash(e.Path)))
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
		return nil
	})
}
