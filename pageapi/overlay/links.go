package overlay

import (
	"io/fs"
	"slices"
	"syscall"
)

// PostgreSQL 14 and 15 install WAL segments by hard links. All names of a file share one File. A page map belongs to a
// single name, so a file with several is entirely local, and is not evicted.

// inodeID identifies a local file.
type inodeID struct{ device, number uint64 }

func inodeOf(st *syscall.Stat_t) inodeID { return inodeID{uint64(st.Dev), st.Ino} }

// links are those names of a File that have been looked up.
type links struct {
	inode inodeID
	names []string
}

// remove deletes a name, and returns another one if there is any. The links may be nil.
func (l *links) remove(name string) (other string, ok bool) {
	if l == nil {
		return "", false
	}
	l.names = slices.DeleteFunc(l.names, func(n string) bool { return n == name })
	if len(l.names) == 0 {
		return "", false
	}
	return l.names[0], true
}

// Link gives a file another name.
func (d *Dir) Link(f *File, p string) error {
	if from := f.Path(); d.holdsPages(from) {
		d.evicting.Lock()
		defer d.evicting.Unlock()
		if err := d.localize(from); err != nil {
			return err
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if f.gone {
		return &fs.PathError{Op: "link", Path: f.path, Err: fs.ErrNotExist}
	}
	if err := d.claim(p); err != nil {
		return err
	}
	st, err := f.Stat()
	if err != nil {
		return err
	}
	if err := d.disk.link(d.place(f.path), d.place(p)); err != nil {
		return err
	}
	if f.links == nil {
		d.trackLinks(f, inodeOf(&st))
	}
	d.addName(f, p)
	return nil
}

// trackLinks lets lookups of a file's other names find its File. d.mu is held, here and below.
func (d *Dir) trackLinks(f *File, inode inodeID) {
	f.links = &links{inode: inode, names: []string{f.path}}
	d.linked[inode] = f
}

// dropLinks undoes trackLinks for a File that nobody uses.
func (d *Dir) dropLinks(f *File) {
	if f.links == nil {
		return
	}
	for _, name := range f.links.names {
		if name != f.path {
			delete(d.files, name)
		}
	}
	delete(d.linked, f.links.inode)
	f.links = nil
}

// addName makes a name the File's path.
func (d *Dir) addName(f *File, p string) {
	d.files[p] = f
	if f.links != nil {
		f.links.names = append(f.links.names, p)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.setPath(p)
	f.gone = false
	f.noteResident()
}

// removeName removes a name that is no longer the File's path.
func (d *Dir) removeName(f *File, p string) {
	delete(d.files, p)
	f.links.remove(p)
}
