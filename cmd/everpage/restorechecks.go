package main

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"

	"everpage/cluster/mountmode"
	"everpage/cmd/compute/restore"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/stream"
)

// This file refuses the combinations of restore's flags that make no sense.

func (r *restoreFlags) checkFlags() error {
	if err := cmp.Or(r.checkMountFlags(), r.checkDiskFlags(), r.checkTakeOverFlags(), r.checkSalvage(), r.parseMappings()); err != nil {
		return usageError{err}
	}
	if r.Disk > 0 && (r.InPlace || r.keepLimit) {
		r.Mode = mountmode.Small
	}
	if err := r.checkWALDir(); err != nil {
		return err
	}
	r.Target = r.at.Spec
	target, err := r.at.Parse()
	if err != nil {
		return err
	}
	hasTarget := target != pageapi.Target{}
	switch existing := r.remount || r.unmount; {
	case existing && (hasTarget || r.InPlace || r.Standby):
		return usageError{errors.New("--remount and --unmount cannot be used with a recovery target, --in-place or --standby")}
	case existing:
		return nil
	case r.Standby && (r.InPlace || hasTarget):
		return usageError{errors.New("--standby cannot be used with a recovery target or --in-place: a standby starts at the last checkpoint")}
	case r.Primary != "" && !r.Standby:
		return usageError{errors.New("--primary requires --standby")}
	}
	return nil
}

func (r *restoreFlags) checkDiskFlags() error {
	switch {
	case r.keepLimit && (!r.Standby || !r.Mount || r.Disk == 0):
		return errors.New("--keep-limit requires --standby, --mount and --disk with a size")
	case r.diskText == allPages && !r.remount:
		return errors.New("--disk all requires --remount: without --disk, a new directory gets all pages")
	case r.remount && r.Disk == 0 && r.diskText != "" && r.diskText != allPages:
		return errors.New("--disk must be greater than 0; --disk all ends the limit")
	case r.Disk == 0, r.remount:
		return nil
	case !r.Mount || (!r.Standby && !r.InPlace):
		return errors.New("--disk requires --standby and --mount, or --in-place, --take-over and --mount, or --remount")
	case r.InPlace && !r.TakeOver:
		return errors.New("--disk on a primary requires --take-over, because it can evict pages only if the nodes follow it")
	}
	return nil
}

func (r *restoreFlags) checkReplaceFlags() error {
	switch {
	case r.ComposeService != "" && !r.Replace:
		return errors.New("--compose-service requires --replace")
	case r.Replace && !r.InPlace:
		return errors.New("--replace requires --in-place")
	case r.Replace && (r.Mount || r.TakeOver):
		return errors.New("--replace cannot be used with --mount or --take-over: move the directory away yourself, and omit it")
	}
	return nil
}

func (r *restoreFlags) checkSalvage() error {
	switch {
	case !r.Salvage:
		return nil
	case r.Standby:
		return errors.New("--salvage cannot be used with --standby: a standby's pages must be those of its primary")
	case r.Mount, r.remount:
		return errors.New("--salvage cannot be used with --mount or --remount: a damaged state is mounted without it, and needs it only for --unmount")
	case r.force:
		return errors.New("--salvage keeps what was written to the directory and --force gives it up: use only one of them")
	}
	return nil
}

// checkWALDir checks --waldir, and makes it absolute for the link.
func (r *restoreFlags) checkWALDir() error {
	if r.WALDir == "" {
		return nil
	}
	if r.Mount || r.remount || r.unmount {
		return usageError{errors.New("--waldir cannot be used with --mount, --remount or --unmount")}
	}
	data, err := restore.RealPath(r.Dir)
	if err != nil {
		return err
	}
	wal, err := restore.RealPath(r.WALDir)
	if err != nil {
		return err
	}
	if isWithin(wal, data) || isWithin(data, wal) {
		return usageError{errors.New("--waldir and the data directory must not contain each other")}
	}
	r.WALDir, err = filepath.Abs(r.WALDir)
	if err != nil {
		return err
	}
	if err := datadir.CheckUnused(r.WALDir); err != nil {
		return fmt.Errorf("--waldir: %w", err)
	}
	return nil
}

// isWithin reports whether a path is a directory, or lies below it.
func isWithin(path, dir string) bool {
	relative, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(relative)
}

func (r *restoreFlags) checkMountFlags() error {
	switch {
	case r.Mount && r.remount, r.Mount && r.unmount, r.remount && r.unmount:
		return errors.New("only one of --mount, --remount and --unmount can be used")
	case r.force && !r.unmount:
		return errors.New("--force requires --unmount")
	case r.allowReplaced && !r.remount:
		return errors.New("--allow-replaced requires --remount")
	}
	return nil
}

func (r *restoreFlags) checkTakeOverFlags() (err error) {
	switch {
	case r.TakeOver && !r.InPlace:
		return errors.New("--take-over requires --in-place")
	case r.takeOverCert != "" && !r.TakeOver:
		return errors.New("--take-over-cert requires --take-over")
	case r.Advertise == "":
		return nil
	case !r.TakeOver:
		return errors.New("--advertise requires --take-over")
	}
	r.Advertise, err = stream.ParseAddress(r.Advertise)
	if err != nil {
		return fmt.Errorf("--advertise: %w", err)
	}
	return nil
}

func (r *restoreFlags) parseMappings() error {
	r.Relocations = map[string]string{}
	for _, m := range r.mappings {
		from, to, err := datadir.ParseTablespaceMapping(m)
		if err != nil {
			return err
		}
		r.Relocations[filepath.Clean(from)] = to
	}
	return nil
}
