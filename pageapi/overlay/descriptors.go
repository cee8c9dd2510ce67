package overlay

import (
	"errors"
	"io/fs"
	"os"
	"sync"
)

// hold keeps the overlay's file open until let, if there is one.
func (f *File) hold() error {
	f.users.Add(1)
	f.mu.RLock()
	open := f.local != nil || !f.made
	f.mu.RUnlock()
	if open {
		return nil
	}
	err := f.reopen()
	if err != nil {
		f.let()
	}
	return err
}

func (f *File) let() { f.users.Add(-1) }

func (f *File) reopen() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.local != nil {
		return nil
	}
	if f.gone {
		return &fs.PathError{Op: "open", Path: f.path, Err: fs.ErrNotExist}
	}
	local, err := f.dir.disk.open(f.dir.place(f.path), os.O_RDWR, 0)
	if errors.Is(err, fs.ErrPermission) {
		local, err = f.dir.disk.open(f.dir.place(f.path), os.O_RDONLY, 0)
	}
	if err != nil {
		return err
	}
	f.local = local
	f.dir.opened.add(f)
	return nil
}

// rest closes the overlay's file if nobody uses it just now. One without a name stays open until the File is not needed any more: it could not be found again.
func (f *File) rest(needed bool) (closed bool) {
	if !f.mu.TryLock() {
		return false
	}
	defer f.mu.Unlock()
	switch {
	case f.local == nil:
	case f.users.Load() > 0, f.gone && needed:
		return false
	default:
		_ = f.local.Close() // what matters was synced
		f.local = nil
	}
	return true
}

// opened are the files that are open, those first that are so for longest.
type opened struct {
	mu   sync.Mutex
	list []*File
}

const (
	mostOpened = 500
	mostTried  = 8 // to be closed for another one
)

// add notes an open file. If there are too many, another one is closed.
func (o *opened) add(f *File) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.list = append(o.list, f)
	for range mostTried {
		if len(o.list) <= mostOpened {
			return
		}
		oldest := o.list[0]
		o.list = o.list[1:]
		if !oldest.rest(true) {
			o.list = append(o.list, oldest)
		}
	}
}

// ErrNotLocal indicates that a file has remote pages, or may get some.
var ErrNotLocal = errors.New("the file is not permanently local")

// Share calls fn with the descriptor of the local file, which others may read and write directly from then on. Before they
// write, they must call WillWrite. It fails with ErrNotLocal if the overlay needs to see all reads and writes.
func (f *File) Share(fn func(descriptor uintptr) error) error {
	f.mu.RLock()
	mapped := f.pages != nil
	f.mu.RUnlock()
	sharedWAL := f.dir.sharesWAL.Load() && isWAL(f.Path())
	if mapped || (f.dir.evicts() && !sharedWAL) {
		return ErrNotLocal
	}
	return f.with(func() error {
		f.mu.RLock()
		defer f.mu.RUnlock()
		if f.pages != nil { // by the last eviction
			return ErrNotLocal
		}
		return fn(f.local.Fd())
	})
}

// ShareWAL sets whether Share accepts the files in pg_wal although the overlay evicts.
func (d *Dir) ShareWAL(share bool) { d.sharesWAL.Store(share) }

// WillWrite announces writes to a shared file.
func (f *File) WillWrite() {
	f.mu.RLock()
	defer f.mu.RUnlock()
	f.modify()
}
