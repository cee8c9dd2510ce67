package store

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sort"
	"strings"
	"syscall"

	"everpage/wal/disk"
)

// File is a store in a directory, such as a mounted file system that several nodes share.
type File struct{ root string }

// temporary is the directory for what is being written.
const temporary = ".new"

// OpenFile opens a directory. The first Put creates it, so that opening an unmounted store leaves no trace.
func OpenFile(dir string) (*File, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	return &File{root: dir}, nil
}

// createTemporary creates a file in the directory for what is being written, and that directory if it is absent.
func (f *File) createTemporary() (*os.File, error) {
	dir := filepath.Join(f.root, temporary)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, err
		}
		if err := syncTo(f.root, filepath.Dir(f.root)); err != nil {
			return nil, err
		}
	}
	return os.OpenFile(filepath.Join(dir, rand.Text()), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
}

func (f *File) String() string { return "file://" + f.root }

func (f *File) path(name string) string { return filepath.Join(f.root, filepath.FromSlash(name)) }

func fileError(op, name string, err error) error {
	e := &Error{Op: op, Name: name, Err: err}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ErrName):
		return &Error{Op: op, Name: name, Kind: ErrName}
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR), errors.Is(err, syscall.EISDIR):
		e.Kind = ErrNotExist
	case errors.Is(err, fs.ErrExist):
		e.Kind = ErrExists
	case lacksHardLinks(err):
		e.Kind = ErrUnsupported
		e.summary = "the directory's file system allows no hard links, which an object store needs"
	case errors.Is(err, syscall.EROFS):
		e.Kind = ErrUnavailable
		e.summary = "the directory is read-only (under systemd, it must be in ReadWritePaths=)"
	case errors.Is(err, fs.ErrPermission):
		e.Kind = ErrAuth
	default:
		e.Kind = ErrUnavailable
	}
	return e
}

// lacksHardLinks recognizes the errors of link(2) on FAT, SMB shares and FUSE file systems without that call.
func lacksHardLinks(err error) bool {
	link, ok := errors.AsType[*os.LinkError](err)
	return ok && (errors.Is(link, errors.ErrUnsupported) || errors.Is(link, syscall.EPERM))
}

// Put implements Store. It writes and fsyncs a temporary file, then links it into place, which fails if the name
// exists.
func (f *File) Put(ctx context.Context, name string, body Body) error {
	return fileError("put", name, f.put(ctx, name, body))
}

func (f *File) put(ctx context.Context, name string, body Body) (err error) {
	if err := CheckName(name); err != nil {
		return err
	}
	if _, err := os.Lstat(f.path(name)); err == nil {
		return f.syncExisting(name)
	}
	w, err := f.createTemporary()
	if err != nil {
		return err
	}
	tmp := w.Name()
	defer os.Remove(tmp)
	_, err = io.Copy(w, &contextReader{ctx: ctx, r: io.NewSectionReader(body, 0, body.Size())})
	if err == nil {
		err = w.Sync()
	}
	if err = errors.Join(err, w.Close()); err != nil {
		return err
	}
	dir := filepath.Dir(f.path(name))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	err = os.Link(tmp, f.path(name))
	if errors.Is(err, fs.ErrExist) {
		return f.syncExisting(name)
	}
	if err != nil {
		return err
	}
	return syncTo(dir, f.root)
}

// syncExisting returns fs.ErrExist once an object's name is durable. Callers rely on the object from then on, and its
// writer may have died before it synced the directory.
func (f *File) syncExisting(name string) error {
	if err := syncTo(filepath.Dir(f.path(name)), f.root); err != nil {
		return err
	}
	return fs.ErrExist
}

// syncTo fsyncs a directory and those above it, up to root.
func syncTo(dir, root string) error {
	for {
		if err := disk.Sync(dir); err != nil {
			return err
		}
		if dir == root || len(dir) <= len(root) {
			return nil
		}
		dir = filepath.Dir(dir)
	}
}

// contextReader ends a long copy when its context does.
type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (c *contextReader) Read(p []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.r.Read(p)
}

// Get implements Store.
func (f *File) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	r, err := f.get(ctx, name, offset, length)
	if err != nil {
		return nil, fileError("get", name, err)
	}
	return r, nil
}

func (f *File) get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	if err := errors.Join(CheckName(name), ctx.Err()); err != nil {
		return nil, err
	}
	if err := checkRange(offset, length); err != nil {
		return nil, err
	}
	r, err := os.Open(f.path(name))
	if err != nil {
		return nil, err
	}
	if info, err := r.Stat(); err != nil || info.IsDir() {
		return nil, errors.Join(err, r.Close(), fs.ErrNotExist)
	}
	if _, err := r.Seek(offset, io.SeekStart); err != nil {
		return nil, errors.Join(err, r.Close())
	}
	body := readCloser{&contextReader{ctx: ctx, r: r}, r}
	return &exactly{ReadCloser: body, name: name, length: length, wrap: func(err error) error { return fileError("get", name, err) }}, nil
}

// Stat implements Store.
func (f *File) Stat(ctx context.Context, name string) (Info, error) {
	if err := errors.Join(CheckName(name), ctx.Err()); err != nil {
		return Info{}, fileError("stat", name, err)
	}
	i, err := os.Stat(f.path(name))
	if err == nil && i.IsDir() {
		err = fs.ErrNotExist
	}
	if err != nil {
		return Info{}, fileError("stat", name, err)
	}
	return Info{Name: name, Size: i.Size(), Modified: i.ModTime()}, nil
}

// Delete implements Store.
func (f *File) Delete(ctx context.Context, name string) error {
	err := errors.Join(CheckName(name), ctx.Err())
	if err == nil {
		if err = os.Remove(f.path(name)); errors.Is(err, fs.ErrNotExist) {
			return nil
		}
	}
	return fileError("delete", name, err)
}

// RemoveEmpty removes the directories that the deletion of all objects below dir has left. It never removes a file.
func (f *File) RemoveEmpty(dir string) {
	entries, _ := os.ReadDir(f.path(dir))
	for _, e := range entries {
		if e.IsDir() {
			f.RemoveEmpty(dir + e.Name() + "/")
		}
	}
	_ = syscall.Rmdir(f.path(dir)) // an empty directory does no harm
}

// List implements Store.
func (f *File) List(ctx context.Context, prefix string, fn func(Info) error) error {
	// The walk begins at the deepest directory that the prefix names: all others hold nothing of it.
	dir := f.root
	if i := strings.LastIndexByte(prefix, '/'); i > 0 {
		dir = f.path(prefix[:i])
	}
	var found []Info
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // deleted meanwhile, or nothing has that prefix
		}
		if err := errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		if d.IsDir() {
			if d.Name() == temporary {
				return fs.SkipDir
			}
			return nil
		}
		rel, err := filepath.Rel(f.root, path)
		if err != nil {
			return err
		}
		name := filepath.ToSlash(rel)
		if !strings.HasPrefix(name, prefix) {
			return nil
		}
		i, err := d.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		found = append(found, Info{Name: name, Size: i.Size(), Modified: i.ModTime()})
		return nil
	})
	if err != nil {
		return fileError("list", prefix, err)
	}
	sort.Slice(found, func(i, j int) bool { return found[i].Name < found[j].Name })
	return each(found, fn)
}
