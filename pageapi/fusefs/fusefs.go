//go:build linux

package fusefs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"everpage/cluster/mountmode"
	"everpage/pageapi/datadir"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// FS is a mounted overlay.
type FS struct {
	dir         *overlay.Dir
	o           Options
	tag         uint32      // see inodeNumber
	passthrough atomic.Bool // is worth trying
	synced      atomic.Bool // the server has synced a file
	callers     *callers
	wal         WALDisk        // nil unless the overlay is disposable
	keeper      Keeper         // likewise
	served      sync.WaitGroup // the servers of all mount points, and the functions of Go

	wanted  *period // ends when the data directory should be unmounted
	mounted *period // ends when it and its tablespaces have been, and their last file is closed

	trees *treeSet // that are being served

	starting sync.Mutex // keeps Go from adding to served during Wait
	closing  sync.Once
	err      error // of closing the overlay
}

// period is a context with the function that ends it.
type period struct {
	context.Context
	end context.CancelFunc
}

func newPeriod(parent context.Context) *period {
	ctx, end := context.WithCancel(parent)
	return &period{ctx, end}
}

// Mount serves the overlay at the mount point, and its tablespaces at their locations, until one of them is unmounted or
// ctx is done. It is ready when Mount returns.
func Mount(ctx context.Context, pages datadir.BlockReader, o Options) (*FS, error) {
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	trees := new(treeSet)
	d, err := overlay.Open(o.Overlay, pages, overlay.Options{
		UID: o.Owner, GID: o.Group, Wait: o.Wait, Log: o.Log, Remote: o.Remote, DropHints: o.DropHints, Cache: trees,
	})
	if err != nil {
		return nil, err
	}
	var walDisk WALDisk
	var keeper Keeper
	if d.Mode() == mountmode.Disposable {
		walDisk, keeper, err = o.OpenDisposable(d)
		if err != nil {
			return nil, errors.Join(err, d.Close())
		}
	}
	f := &FS{
		dir: d, o: o, wal: walDisk, keeper: keeper, tag: tagOf(o.Label),
		trees: trees, wanted: newPeriod(ctx), mounted: newPeriod(context.WithoutCancel(ctx)),
		callers: &callers{waiting: map[*caller]bool{}},
	}
	f.passthrough.Store(os.Geteuid() == 0)
	if err := f.serveAll(); err != nil {
		f.detach()
		f.wanted.end()
		f.mounted.end()
		return nil, errors.Join(err, f.Wait())
	}
	f.Go(f.flush)
	f.Go(f.callers.releaseKilled)
	f.Go(f.unmountWhenWanted)
	context.AfterFunc(f.mounted, func() { _ = f.Wait() }) // it closes the overlay, and keeps the error
	return f, nil
}

// serveAll mounts the data directory last, so that no server starts without its tablespaces.
func (f *FS) serveAll() error {
	for oid, location := range f.dir.Tablespaces() {
		if err := f.serve(newTree(f, overlay.TablespaceRoot(oid), oid), location); err != nil {
			return err
		}
	}
	if f.dir.Mode() == mountmode.Disposable {
		if err := f.serve(newTree(f, walDir, walTablespace), WALPoint(f.o.Mountpoint)); err != nil {
			return err
		}
	}
	return f.serve(newTree(f, ".", pg.DefaultTablespace), f.o.Mountpoint)
}

// adoptTablespace mounts a tablespace that a process is creating, if the overlay takes it. A server in a container might
// write beneath the new mount, and a location within a mount is stored in an overlay anyway.
func (f *FS) adoptTablespace(oid pg.Oid, location string, pid uint32) error {
	if !f.o.Restore || f.o.Limiter == nil || !sharesMounts(pid) || !filepath.IsAbs(location) || isWithinMount(location) {
		return nil
	}
	adopted, err := f.dir.AdoptTablespace(oid, location)
	if !adopted {
		return err
	}
	if err := f.serve(newTree(f, overlay.TablespaceRoot(oid), oid), location); err != nil {
		f.wanted.end() // the next process mounts it, or else nothing
		return err
	}
	return nil
}

// serve mounts one tree.
func (f *FS) serve(t *tree, point string) error {
	point, err := filepath.Abs(point)
	if err == nil {
		point, err = filepath.EvalSymlinks(point) // as the kernel will name it
	}
	if err != nil {
		return err
	}
	t.point = point
	server, err := newServer(t, point, f.o)
	if err != nil {
		return fmt.Errorf("could not mount %s: %s: %w", point, mountRequirements(), err)
	}
	if err := readAhead(point); err != nil { // a file keeps the one that it was opened with
		f.o.Log.Warn("could not set the read-ahead size; sequential scans will be slower", "error", err)
	}
	f.trees.add(t)
	f.served.Go(func() {
		server.Serve()
		f.ended(t)
	})
	if err := errors.Join(closeOnExec(), server.WaitMount()); err != nil {
		return errors.Join(fmt.Errorf("could not mount %s: %w", point, err), Abort(point))
	}
	return nil
}

// flushEvery bounds the age of the writes that are lost if the process dies before they are synced. The kernel does not pass
// sync and syncfs on to a mount.
const flushEvery = 3 * time.Second

func (f *FS) flush(ctx context.Context) {
	failing := false
	for retry.Sleep(ctx, flushEvery) == nil {
		err := f.dir.Flush()
		if err != nil && !failing {
			f.o.Log.Warn("could not save the page maps; retrying", "error", err)
		}
		failing = err != nil
	}
}

// Wait blocks until the overlay is unmounted and all writes to it are durable.
func (f *FS) Wait() error {
	<-f.mounted.Done()
	f.starting.Lock()
	defer f.starting.Unlock()
	f.served.Wait()
	f.closing.Do(func() { f.err = f.dir.Close() })
	return f.err
}

// Dir returns the overlay, for use by the functions of Go.
func (f *FS) Dir() *overlay.Dir { return f.dir }

// Go runs background work, whose context ends when the overlay is unmounted. The overlay stays open until the work
// has returned. It does nothing after the unmount.
func (f *FS) Go(work func(context.Context)) {
	f.starting.Lock()
	defer f.starting.Unlock()
	if f.mounted.Err() == nil {
		f.served.Go(func() { work(f.mounted) })
	}
}
