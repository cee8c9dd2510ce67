package datadir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/wal/disk"
)

// WriteOptions configures [Write].
type WriteOptions struct {
	// Workers is the number of 2 MiB parts of large files that are read concurrently. The same number of workers write
	// small files. The default is 4.
	Workers int
	// Progress is called periodically and at the end, never concurrently.
	Progress func(Progress)
	// Every is the minimum interval between calls of Progress. The default is one second.
	Every time.Duration
	// Owner owns the created files; nil means the current user. Only root may specify another.
	Owner *Owner
	// Unsynced skips fsync. The caller must make the directory durable before it is relied on.
	Unsynced bool
	// Sparse reserves no disk space for the unused part of a WAL segment.
	Sparse bool
}

// IncompleteError indicates that a directory was only partly written. It has no pg_control, so no server starts on it.
type IncompleteError struct {
	Dir string
	Err error
}

func (e *IncompleteError) Error() string {
	return fmt.Sprintf("%v; %s is incomplete and no server starts on it: remove it and the directories that its pg_tblspc or pg_wal links to", e.Err, e.Dir)
}

func (e *IncompleteError) Unwrap() error { return e.Err }

// Progress reports how much of a directory has been written.
type Progress struct {
	Files, TotalFiles int
	Bytes, TotalBytes int64
}

const (
	writeBuffer  = 2 << 20  // read and written at once
	diskStretch  = 8 << 20  // of a large file that the disk begins with at once
	flushStretch = 16 << 20 // of a direct file, after which the disk's cache is flushed
	writeBehind  = 20       // buffers that may wait for the disk while reading goes on
	partsAtOnce  = 128      // small files that a worker takes at once
	readsAtOnce  = 16       // of which so many are read side by side
)

// Write writes a tree to dir and to the targets of its links, all of which must pass CheckUnused. The result is
// durable on return unless o.Unsynced is set. pg_control is written last, so no server can start on the directory after
// an error or cancellation. The error is an *IncompleteError if anything was written.
func Write(ctx context.Context, t *Tree, dir string, o WriteOptions) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	if err := Prepare(t, dir, o.Owner); err != nil {
		return err
	}
	w := &writer{tree: t, dir: dir, o: o}
	if w.o.Workers <= 0 {
		w.o.Workers = 4
	}
	if w.o.Every <= 0 {
		w.o.Every = time.Second
	}
	if err := o.Owner.Do(func() error { return w.write(ctx) }); err != nil {
		return &IncompleteError{dir, err}
	}
	return nil
}

// Prepare is the first step of Write. It checks the locations of a tree and their free space, and creates them empty.
func Prepare(t *Tree, dir string, owner *Owner) error {
	if err := CheckUnused(dir); err != nil && !t.rest {
		return err
	}
	for _, e := range t.Entries() {
		if e.Mode.Type() == fs.ModeSymlink {
			if err := CheckUnused(e.Link); err != nil {
				return fmt.Errorf("%s: %w", placeName(e), err)
			}
		}
	}
	if err := CheckSpace(t, dir, 0); err != nil {
		return err
	}
	if err := makePlaces(t, dir, owner); err != nil {
		return &IncompleteError{dir, err}
	}
	return nil
}

type writer struct {
	tree     *Tree
	dir      string
	o        WriteOptions
	together bool // files are synced in the end, all at once

	mu       sync.Mutex
	files    int
	bytes    int64
	reported time.Time
}

func (w *writer) path(e *Entry) string { return filepath.Join(w.dir, filepath.FromSlash(e.Path)) }

// makePlaces makes the directory and those of tablespaces.
func makePlaces(t *Tree, dir string, owner *Owner) error {
	if !t.rest {
		if err := owner.Claim(dir); err != nil {
			return err
		}
	}
	for _, e := range t.Entries() {
		if e.Mode.Type() == fs.ModeSymlink {
			if err := owner.Claim(e.Link); err != nil {
				return fmt.Errorf("%s: %w", placeName(e), err)
			}
		}
	}
	return nil
}

// write fills them. It has the owner's rights.
func (w *writer) write(ctx context.Context) error {
	var control *Entry
	var small, large []*Entry
	dirs, roots := []string{w.dir}, []string{w.dir} // roots may lie on file systems of their own
	for _, e := range w.tree.Entries() {
		switch e.Mode.Type() {
		case fs.ModeDir:
			if err := os.Mkdir(w.path(e), e.Mode.Perm()); err != nil {
				return err
			}
			dirs = append(dirs, w.path(e))
		case fs.ModeSymlink:
			if err := os.Symlink(e.Link, w.path(e)); err != nil {
				return err
			}
			dirs, roots = append(dirs, e.Link, filepath.Dir(e.Link)), append(roots, e.Link)
		case 0:
			switch {
			case e.Path == ControlPath:
				control = e
			case e.Size < diskStretch:
				small = append(small, e)
			default:
				large = append(large, e)
			}
		default:
			return fmt.Errorf("%s: file mode %v is not allowed in a data directory", e.Path, e.Mode)
		}
	}
	if control == nil && !w.tree.part {
		return fmt.Errorf("the tree has no %s", ControlPath)
	}
	barriers, err := w.barriers(roots)
	if err != nil {
		return err
	}
	defer barriers.Close()
	w.together = barriers != nil
	// Small files cost requests and system calls, and large ones the disk's time. So both kinds are written side by side.
	g, both := errgroup.WithContext(ctx)
	g.Go(func() error { return w.parallel(both, small) })
	g.Go(func() error { return w.parallel(both, large) })
	if err := g.Wait(); err != nil {
		return err
	}
	if w.together {
		err = barriers.Sync() // directories, too
	} else {
		err = w.sync(dirs...)
	}
	if err != nil {
		return err
	}
	w.together = false
	if control != nil {
		if err := w.parallel(ctx, []*Entry{control}); err != nil {
			return err
		}
	}
	w.report(true)
	return w.sync(filepath.Join(w.dir, "global"), filepath.Dir(w.dir))
}

// barriers are those by which all files below some directories can be synced at once; nil where each must be synced by itself.
func (w *writer) barriers(roots []string) (disk.Barriers, error) {
	if w.o.Unsynced {
		return nil, nil
	}
	return disk.OpenBarriers(roots...)
}

func (w *writer) sync(dirs ...string) error {
	if w.o.Unsynced {
		return nil
	}
	for _, d := range dirs {
		if err := syncDir(d); err != nil {
			return err
		}
	}
	return nil
}

// output is a file that is being written.
type output struct {
	*os.File
	e      *Entry
	direct bool         // writes bypass the page cache
	left   atomic.Int32 // parts of it that are not written yet
}

// part is what is read and written at once: of one file, or the whole of it.
type part struct {
	f      *output
	offset int64
	n      int
}

// parallel writes files with several workers, until the first error. What a worker takes at once is a part of a large file, or many small files.
func (w *writer) parallel(ctx context.Context, files []*Entry) error {
	if len(files) == 0 {
		return nil
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	work := make(chan []part)
	var wg sync.WaitGroup
	var direct []byte
	workers, reading := w.o.Workers, make(chan struct{}, w.o.Workers)
	if slices.ContainsFunc(files, wantsDirect) {
		workers += writeBehind
		direct = disk.DirectBuffer(workers * writeBuffer)
	}
	for i := range workers {
		wg.Go(func() {
			var buf []byte
			if direct != nil {
				buf = direct[i*writeBuffer:][:writeBuffer]
			}
			for parts := range work {
				n := 0
				for _, p := range parts {
					n += p.n
				}
				if len(buf) < n {
					buf = make([]byte, min(2*n, writeBuffer))
				}
				reading <- struct{}{}
				err := readParts(ctx, parts, buf)
				<-reading
				if err := w.writeParts(parts, buf, err); err != nil {
					cancel(err)
				}
			}
		})
	}
	// Only who makes a file needs the owner's rights, and a thread of its own.
	err := w.o.Owner.Do(func() error { return w.make(ctx, files, work) })
	close(work)
	wg.Wait()
	return cmp.Or(context.Cause(ctx), err)
}

// wantsDirect tells whether a file should bypass the page cache.
func wantsDirect(e *Entry) bool {
	return e.hasPages() && e.Size >= diskStretch
}

// make makes files, and hands out what is to be written to them.
func (w *writer) make(ctx context.Context, files []*Entry, work chan<- []part) error {
	var parts []part
	bytes := 0
	hand := func() {
		if len(parts) > 0 {
			work <- parts // a worker takes it, whatever has failed: it closes the files
		}
		parts, bytes = nil, 0
	}
	defer hand()
	for _, e := range files {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		f, err := os.OpenFile(w.path(e), os.O_WRONLY|os.O_CREATE|os.O_EXCL, e.Mode.Perm())
		if err != nil {
			return err
		}
		out := &output{File: f, e: e}
		end := e.Size
		if p, ok := e.content.(padded); ok && w.extend(f, e.Size) == nil { // else the zeros behind it are written, too
			end = int64(len(p))
			w.count(e.Size-end, 0)
		}
		if wantsDirect(e) { // each of its parts is the first in a buffer
			out.direct = disk.Direct(f, e.Size)
		}
		out.left.Store(int32(max(1, (end+writeBuffer-1)/writeBuffer)))
		for offset := int64(0); offset == 0 || offset < end; offset += writeBuffer {
			n := int(min(writeBuffer, end-offset))
			if bytes+n > writeBuffer || len(parts) == partsAtOnce {
				hand()
			}
			parts, bytes = append(parts, part{out, offset, n}), bytes+n
		}
	}
	return nil
}

// extend gives a new file its size without writing to it.
func (w *writer) extend(f *os.File, size int64) error {
	if w.o.Sparse {
		return f.Truncate(size)
	}
	return disk.Allocate(f, 0, size, false)
}

// readParts reads what one worker has taken.
func readParts(ctx context.Context, parts []part, buf []byte) error {
	var g errgroup.Group
	g.SetLimit(readsAtOnce)
	n := 0
	for _, p := range parts {
		b := buf[n : n+p.n]
		n += p.n
		g.Go(func() error {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			_, err := p.f.e.ReadAt(ctx, b, p.offset)
			if errors.Is(err, io.EOF) {
				err = nil
			}
			return err
		})
	}
	return g.Wait()
}

// writeParts writes what was read, unless err says that it was not. It finishes the files of which that was the last.
func (w *writer) writeParts(parts []part, buf []byte, err error) error {
	n := 0
	for _, p := range parts {
		if err == nil {
			_, err = p.f.WriteAt(buf[n:n+p.n], p.offset)
		}
		n += p.n
		err = w.written(p, err)
	}
	return err
}

// written has the disk begin with a stretch of a large file, and with a file that is complete, which it makes durable where that is not done for all files at once. It also
// closes the file of a part that failed.
func (w *writer) written(p part, err error) error {
	durable := err == nil && !w.o.Unsynced
	// Before the part counts as written: the worker with the last one closes the file.
	if end := p.offset + int64(p.n); durable && !p.f.direct && end > 0 && end%diskStretch == 0 {
		disk.StartWriteback(p.f.File, end-diskStretch, diskStretch)
	}
	if end := p.offset + int64(p.n); durable && p.f.direct && end%flushStretch == 0 {
		err = disk.SyncData(p.f.File) // else the disk's own cache keeps it until the end
	}
	done := 0
	if p.f.left.Add(-1) == 0 {
		done = 1
		switch {
		case durable && w.together:
			disk.StartWriteback(p.f.File, 0, 0) // all of it
		case durable && err == nil:
			err = p.f.Sync()
		}
		err = errors.Join(err, p.f.Close())
	}
	w.count(int64(p.n), done)
	return err
}

func (w *writer) count(bytes int64, files int) {
	w.mu.Lock()
	w.bytes += bytes
	w.files += files
	w.mu.Unlock()
	w.report(false)
}

// report calls Progress if it is time, or at the end.
func (w *writer) report(end bool) {
	if w.o.Progress == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	if !end && now.Sub(w.reported) < w.o.Every {
		return
	}
	w.reported = now
	w.o.Progress(Progress{Files: w.files, TotalFiles: w.tree.Files, Bytes: w.bytes, TotalBytes: w.tree.Bytes})
}
