package main

import (
	"errors"
	"fmt"
	"path/filepath"

	"everpage/pageapi/datadir"
)

// checkWALDir checks --waldir, and makes it absolute for the link.
func (r *restore) checkWALDir() error {
	if r.walDir == "" {
		return nil
	}
	if r.mount || r.remount || r.unmount {
		return usageError{errors.New("--waldir cannot be used with --mount, --remount or --unmount")}
	}
	data, err := realPath(r.dir)
	if err != nil {
		return err
	}
	wal, err := realPath(r.walDir)
	if err != nil {
		return err
	}
	if isWithin(wal, data) || isWithin(data, wal) {
		return usageError{errors.New("--waldir and the data directory must not contain each other")}
	}
	r.walDir, err = filepath.Abs(r.walDir)
	if err != nil {
		return err
	}
	if err := datadir.CheckUnused(r.walDir); err != nil {
		return fmt.Errorf("--waldir: %w", err)
	}
	return nil
}

// isWithin reports whether a path is a directory, or lies below it.
func isWithin(path, dir string) bool {
	relative, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(relative)
}
