package overlay

import (
	"io/fs"
	"strings"
	"syscall"
)

// Rename renames a path, replacing an existing target if replace is set. It fails with EXDEV for a directory that
// contains remote files, which must be copied instead.
func (d *Dir) Rename(from, to string, replace bool) error {
	if d.holdsPages(from) || d.holdsPages(to) {
		d.evicting.Lock()
		defer d.evicting.Unlock()
	}
	for _, p := range []string{from, to} {
		if err := d.localize(p); err != nil {
			return err
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	moved, err := d.prepareRename(from, to)
	if err != nil {
		return err
	}
	if _, err := d.disk.lstat(d.place(to)); err == nil && !replace {
		return &fs.PathError{Op: "rename", Path: to, Err: fs.ErrExist}
	}
	for _, p := range append(moved, to) { // an open file does not depend on its name
		if f := d.files[p]; f != nil {
			if err := f.hold(); err != nil {
				return err
			}
			defer f.let()
		}
	}
	if err := d.disk.rename(d.place(from), d.place(to)); err != nil {
		return err
	}
	d.forget(to, d.files[to])
	for _, p := range moved {
		if f := d.files[p]; f != nil {
			d.addName(f, to+strings.TrimPrefix(p, from))
			d.removeName(f, p)
		}
	}
	return nil
}

// prepareRename frees the new names, and returns the paths whose Files must follow. d.mu is held.
func (d *Dir) prepareRename(from, to string) (moved []string, err error) {
	st, err := d.disk.lstat(d.place(from))
	if err != nil {
		return nil, err
	}
	kind := st.Mode & syscall.S_IFMT
	if to == metaDir || (d.place(to) != to && kind != syscall.S_IFREG) {
		return nil, &fs.PathError{Op: "rename", Path: to, Err: syscall.EPERM}
	}
	if err := d.free(to); err != nil {
		return nil, err
	}
	if kind != syscall.S_IFDIR {
		return []string{from}, nil
	}
	for p := range d.files {
		if strings.HasPrefix(p, from+"/") {
			moved = append(moved, p)
		}
	}
	return moved, d.freeBelow(from, to)
}

// holdsPages reports whether a path is that of a relation's file, or of a directory that may contain some.
func (d *Dir) holdsPages(p string) bool {
	if _, ok := d.rels.segmentOf(p); ok {
		return true
	}
	top, _, _ := strings.Cut(p, "/")
	if top != "base" && top != "global" && top != "pg_tblspc" {
		return false
	}
	st, err := d.disk.lstat(p)
	return err == nil && st.Mode&syscall.S_IFMT == syscall.S_IFDIR
}

// freeBelow refuses to rename or replace a directory that has remote files. Otherwise it frees the names that the
// directory will bring. d.mu is held.
func (d *Dir) freeBelow(from, to string) error {
	mustCopy := d.hidden.Load() && (from == "global" || to == "global")
	for _, s := range d.remoteFilesLocked() {
		p := d.rels.path(s)
		if strings.HasPrefix(p, to+"/") {
			return &fs.PathError{Op: "rename", Path: to, Err: syscall.ENOTEMPTY}
		}
		mustCopy = mustCopy || strings.HasPrefix(p, from+"/")
	}
	if mustCopy {
		return &fs.PathError{Op: "rename", Path: from, Err: syscall.EXDEV}
	}
	if err := d.settle(); err != nil { // else removed files would appear under the new name
		return err
	}
	var again []segment
	for s, kind := range d.ends.of {
		if kind == removed && strings.HasPrefix(d.rels.path(s), to+"/") {
			again = append(again, s)
		}
	}
	if len(again) == 0 {
		return nil
	}
	return d.freeAll(to, again...)
}
