package overlay

import (
	"io/fs"
	"os"
	"syscall"
	"time"

	"everpage/wal/pg"
)

// Backup tools trust attributes: they skip files whose size and time are unchanged, and take a file without blocks for a
// hole. So attributes do not show where the pages are.

// times are the timestamps of a file.
type times struct{ accessed, modified, changed syscall.Timespec }

// statBlock is the unit of Stat_t.Blocks.
const statBlock = 512

// Stat returns the file's attributes. Remote pages count as allocated, and as written when the overlay was created.
func (f *File) Stat() (syscall.Stat_t, error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.stat()
}

func (f *File) stat() (st syscall.Stat_t, err error) {
	switch {
	case f.local != nil:
		st, err = f.local.stat()
	case f.made && !f.gone:
		st, err = f.dir.disk.lstat(f.dir.place(f.path))
	default:
		st = syscall.Stat_t{Mode: syscall.S_IFREG | 0o600, Nlink: 1, Uid: uint32(f.dir.o.UID), Gid: uint32(f.dir.o.GID), Blksize: pg.BlockSize}
		f.dir.created.storeIn(&st)
	}
	if preserved := f.preserved.Load(); preserved != nil {
		preserved.storeIn(&st)
	}
	if f.pages == nil {
		return st, err
	}
	st.Size = f.pages.size
	st.Blocks = max(st.Blocks, (st.Size+statBlock-1)/statBlock)
	if f.gone { // its local file is removed later
		st.Nlink = 0
	}
	return st, err
}

// preserveTimes is called before pages are fetched or evicted, which a reader of the file must not take for a change.
// f.mu is held. The times are preserved only in memory: at worst, a later backup copies an unchanged file again.
func (f *File) preserveTimes() error {
	st, err := f.stat()
	if err != nil {
		return err
	}
	f.preserved.Store(new(timesOf(&st)))
	return nil
}

// modify is called before a user's change of the contents or the times. f.mu is held.
func (f *File) modify() {
	f.pristine.Store(false)
	f.preserved.Store(nil)
	f.noteResident()
}

// permissionBits are the bits of a mode that chmod sets.
const permissionBits = 0o7777

func fileMode(mode uint32) fs.FileMode {
	m := fs.FileMode(mode).Perm()
	if mode&syscall.S_ISUID != 0 {
		m |= fs.ModeSetuid
	}
	if mode&syscall.S_ISGID != 0 {
		m |= fs.ModeSetgid
	}
	if mode&syscall.S_ISVTX != 0 {
		m |= fs.ModeSticky
	}
	return m
}

// Chmod sets the file's permissions.
func (f *File) Chmod(mode uint32) error {
	st, err := f.Stat()
	if err != nil || uint32(st.Mode)&permissionBits == mode&permissionBits {
		return err
	}
	if st.Mode&syscall.S_IWUSR == 0 {
		defer f.rest(true) // it may be open for reading only
	}
	return f.change(func() error { return f.local.Chmod(fileMode(mode)) })
}

// Chown sets the file's owner; -1 leaves one as it is.
func (f *File) Chown(uid, gid int) error {
	st, err := f.Stat()
	if err != nil {
		return err
	}
	if (uid < 0 || int(st.Uid) == uid) && (gid < 0 || int(st.Gid) == gid) {
		return nil
	}
	return f.change(func() error { return f.local.Chown(uid, gid) })
}

// Chtimes sets the file's times; a zero time leaves one as it is.
func (f *File) Chtimes(accessed, modified time.Time) error {
	return f.change(func() error { return f.local.chtimes(accessed, modified) })
}

// change changes attributes. Only a local file has its own, so a remote one gets that first.
func (f *File) change(fn func() error) error {
	return f.with(func() error {
		f.mu.Lock()
		defer f.mu.Unlock()
		if err := f.make(); err != nil {
			return err
		}
		if t := f.preserved.Load(); t != nil {
			if err := f.local.chtimes(time.Unix(t.accessed.Unix()), time.Unix(t.modified.Unix())); err != nil {
				return err
			}
		}
		f.modify()
		return fn()
	})
}

// Lstat returns the attributes of anything but a regular file.
func (d *Dir) Lstat(p string) (syscall.Stat_t, error) { return d.disk.lstat(p) }

// Chmod sets the permissions of a directory or special file.
func (d *Dir) Chmod(p string, mode uint32) error { return d.disk.chmod(p, fileMode(mode)) }

// Chown sets the owner of anything but a regular file; -1 leaves one as it is.
func (d *Dir) Chown(p string, uid, gid int) error { return d.disk.chown(p, uid, gid) }

// Chtimes sets the times of anything but a regular file; a zero time leaves one as it is.
func (d *Dir) Chtimes(p string, accessed, modified time.Time) error {
	return d.disk.chtimes(p, accessed, modified)
}

// give sets the owner of a new file, and its mode regardless of this process's umask.
func give(f file, mode uint32, uid, gid int) error {
	if os.Geteuid() == 0 {
		if err := f.Chown(uid, gid); err != nil {
			return err
		}
	}
	return f.Chmod(fileMode(mode))
}
