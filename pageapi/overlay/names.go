package overlay

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"strings"
	"syscall"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// Name is an entry of a directory.
type Name struct {
	Name string
	Mode uint32 // only the file type bits are meaningful
}

// Lookup returns the attributes of a path. For a regular file it also returns the File, which the caller must release.
func (d *Dir) Lookup(p string) (syscall.Stat_t, *File, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f, err := d.file(p)
	if err != nil {
		return syscall.Stat_t{}, nil, err
	}
	if f == nil {
		st, err := d.disk.lstat(p)
		return st, nil, err
	}
	st, err := f.Stat()
	if err != nil {
		d.drop(f)
		return st, nil, err
	}
	return st, f, nil
}

// file is the File of a path, with a reference; nil if there is something else. d.mu is held.
func (d *Dir) file(p string) (*File, error) {
	if f := d.files[p]; f != nil {
		f.refs++
		return f, nil
	}
	f := &File{dir: d, uses: new(pageUses), refs: 1}
	f.setPath(p)
	if s, blocks, ok := d.lives(p); ok {
		f.seg, f.pages = s, newPageMap(blocks)
		if d.log.has(s) || d.ends.of[s] == mapped {
			if err := f.load(); err != nil {
				return nil, &fs.PathError{Op: "open", Path: p, Err: err}
			}
		}
		f.pristine.Store(!f.made)
		d.files[p] = f
		return f, nil
	}
	if _, left := d.leftover[p]; left || p == metaDir || strings.HasPrefix(p, metaDir+"/") {
		return nil, &fs.PathError{Op: "open", Path: p, Err: fs.ErrNotExist}
	}
	st, err := d.disk.lstat(d.place(p))
	if err != nil || st.Mode&syscall.S_IFMT != syscall.S_IFREG {
		return nil, err
	}
	if same := d.linked[inodeOf(&st)]; same != nil {
		same.refs++
		d.addName(same, p)
		return same, nil
	}
	f.made = true
	d.files[p] = f
	if st.Nlink > 1 {
		d.trackLinks(f, inodeOf(&st))
	}
	return f, nil
}

// load reads the map of a file's pages. What the overlay's file has beyond it was not synced.
func (f *File) load() error {
	m, err := f.dir.log.loadMap(f.seg)
	if err != nil {
		return err
	}
	if len(m.state) < len(f.pages.state) {
		return errors.New("its page map does not match the size of the relation")
	}
	local, err := f.dir.disk.open(f.path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	f.durable = m.clone()
	st, err := local.stat()
	switch {
	case err != nil:
	case st.Size > m.size:
		err = local.Truncate(m.size)
	case st.Size < m.size: // it was cut, which was not synced, and is so from now on
		m.truncate(st.Size)
		err = f.dir.log.saveMap(f.seg, m, f.durable)
		f.durable = m.clone()
	}
	f.pages, f.made = m, true
	return errors.Join(err, local.Close())
}

// Release releases a File that Lookup or Create returned.
func (d *Dir) Release(f *File) {
	d.mu.Lock()
	unused := d.drop(f)
	deleted := f.gone
	d.mu.Unlock()
	if unused {
		f.rest(!deleted) // closing a deleted file frees its blocks, which no lookup should wait for
	}
}

// drop ends a reference, and reports whether that was the last one. A File whose map is not saved stays loaded. d.mu is held.
func (d *Dir) drop(f *File) (unused bool) {
	f.refs--
	if f.refs > 0 {
		return false
	}
	d.dropLinks(f)
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.gone || f.dirty || f.head != nil {
		return true
	}
	delete(d.files, f.path)
	if f.pages != nil && f.made {
		d.unloaded[f.seg] = f.pages.remote()
	}
	return true
}

// ReadDir lists a directory.
func (d *Dir) ReadDir(dir string) ([]Name, error) { return d.List(dir, true) }

// List is like ReadDir, but omits files with remote pages unless remote is set.
func (d *Dir) List(dir string, remote bool) (names []Name, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	entries, err := d.disk.readDir(dir)
	if err != nil {
		return nil, err
	}
	if remote {
		n := len(entries) + 1
		d.rels.within(dir, func(segment) { n++ })
		names = make([]Name, 0, n)
		d.rels.within(dir, func(s segment) {
			if _, over := d.ends.of[s]; !over {
				names = append(names, Name{pg.RelationFileName(s.RelFork, s.number), syscall.S_IFREG})
			}
		})
	}
	for _, e := range entries {
		p := path.Join(dir, e.Name)
		s, _, lives := d.lives(p)
		listed := lives && d.ends.of[s] != mapped
		if _, removed := d.leftover[p]; !listed && !removed && p != metaDir {
			names = append(names, e)
		}
	}
	if d.hidden.Load() && dir == "global" {
		if _, err := d.disk.lstat(controlFile); err == nil {
			names = append(names, Name{"pg_control", syscall.S_IFREG})
		}
	}
	return names, nil
}

// free makes a name free for something new: a file of the page servers that had it must not come back after a crash,
// nor take the new one with it. d.mu is held.
func (d *Dir) free(p string) error {
	s, ok := d.rels.segmentOf(p)
	if !ok || d.ends.of[s] != removed {
		return nil
	}
	return d.freeAll(path.Dir(p), s)
}

// freeAll makes the names of files free that were removed. None of these may come back to the directory either: it would count as something new.
func (d *Dir) freeAll(dir string, list ...segment) error {
	if err := d.settle(); err != nil {
		return err
	}
	if err := d.disk.syncDir(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := d.ends.add(whole, list...); err != nil {
		return err
	}
	return d.ends.sync()
}

// claim prepares a name for something new. It fails if a remote file has that name. d.mu is held.
func (d *Dir) claim(p string) error {
	if _, _, lives := d.lives(p); lives || p == metaDir {
		return &fs.PathError{Op: "create", Path: p, Err: fs.ErrExist}
	}
	return d.free(p)
}

// Create creates a regular file, which must not exist. The caller must release it.
func (d *Dir) Create(p string, mode uint32, uid, gid int) (*File, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.claim(p); err != nil {
		return nil, err
	}
	local, err := d.disk.open(d.place(p), os.O_RDWR|os.O_CREATE|os.O_EXCL, fs.FileMode(mode&0o777))
	if err != nil {
		return nil, err
	}
	if err := give(local, mode, uid, gid); err != nil {
		return nil, errors.Join(err, local.Close(), d.disk.remove(d.place(p)))
	}
	f := &File{dir: d, uses: new(pageUses), refs: 1, local: local, made: true}
	f.setPath(p)
	d.opened.add(f)
	d.files[p] = f
	return f, nil
}

// createOther creates something other than a regular file for an account.
func (d *Dir) createOther(p string, uid, gid int, create func() error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.claim(p); err != nil {
		return err
	}
	if d.place(p) != p {
		return &fs.PathError{Op: "create", Path: p, Err: syscall.EPERM}
	}
	if err := create(); err != nil || os.Geteuid() != 0 {
		return err
	}
	return d.disk.chown(p, uid, gid)
}

// Mkdir creates a directory.
func (d *Dir) Mkdir(p string, mode uint32, uid, gid int) error {
	if err := d.createOther(p, uid, gid, func() error { return d.disk.mkdir(p, 0o700) }); err != nil {
		return err
	}
	return d.Chmod(p, mode)
}

// Mknod creates a socket or a named pipe.
func (d *Dir) Mknod(p string, mode uint32, uid, gid int) error {
	kind := mode & syscall.S_IFMT
	if kind != syscall.S_IFSOCK && kind != syscall.S_IFIFO {
		return &fs.PathError{Op: "mknod", Path: p, Err: syscall.EPERM}
	}
	if err := d.createOther(p, uid, gid, func() error { return d.disk.mknod(p, kind) }); err != nil {
		return err
	}
	return d.Chmod(p, mode)
}

// Symlink creates a symbolic link.
func (d *Dir) Symlink(target, p string, uid, gid int) error {
	return d.createOther(p, uid, gid, func() error { return d.disk.symlink(target, p) })
}

// Readlink reads a symbolic link.
func (d *Dir) Readlink(p string) (string, error) { return d.disk.readlink(p) }

// Remove removes a file or link. An open File remains readable and writable.
func (d *Dir) Remove(p string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	f := d.files[p]
	if f != nil {
		if err := f.hold(); err != nil {
			return err
		}
		defer f.let()
	}
	if s, _, ok := d.lives(p); ok {
		if err := d.ends.add(removed, s); err != nil {
			return err
		}
		// Its file goes when the log is durable: else a crash would bring back the page servers' pages, without what was written since.
		d.leftover[p] = s
	} else if err := d.disk.remove(d.place(p)); err != nil {
		return err
	}
	d.forget(p, f)
	return nil
}

// forget records that a name is gone. Its File, if that is loaded, is in use, so that it is open. d.mu is held.
func (d *Dir) forget(p string, f *File) {
	if s, ok := d.rels.segmentOf(p); ok {
		d.resident.remove(s)
	}
	if f == nil {
		return
	}
	delete(d.files, p)
	f.mu.Lock()
	defer f.mu.Unlock()
	if other, ok := f.links.remove(p); ok {
		f.setPath(other)
		return
	}
	f.gone = true
	f.goneAt = d.Base().LSN
}

// Rmdir removes an empty directory.
func (d *Dir) Rmdir(p string) error {
	d.noteRemovedDirectory(p)
	names, err := d.ReadDir(p)
	if err != nil {
		return err
	}
	if len(names) > 0 {
		return &fs.PathError{Op: "rmdir", Path: p, Err: syscall.ENOTEMPTY}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.settle(); err != nil { // a directory of that name would else have its files again
		return err
	}
	return d.disk.remove(p)
}

// SyncDir makes the names in a directory durable.
func (d *Dir) SyncDir(p string) error {
	d.mu.Lock()
	err := d.settle()
	d.mu.Unlock()
	if err != nil {
		return err
	}
	if d.hidden.Load() && p == path.Dir(datadir.ControlPath) {
		if err := d.disk.syncDir(metaDir); err != nil {
			return err
		}
	}
	return d.disk.syncDir(p)
}
