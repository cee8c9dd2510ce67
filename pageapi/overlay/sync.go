package overlay

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"

	"everpage/wal/pg"
)

// Sync makes all writes durable: first the pages, then the map that marks them as local. After a failure to persist
// pages, every Sync fails until the overlay is reopened, which restores the state of the last successful one.
func (f *File) Sync(dataOnly bool) error { return f.SyncContext(f.dir.ctx, dataOnly) }

// SyncContext is like Sync, but waits for the nodes only until ctx ends. Only a page that was written in part needs them.
func (f *File) SyncContext(ctx context.Context, dataOnly bool) error {
	if f.pristine.Load() { // a server in recovery syncs every file at its start, and need not wait for hydration
		return nil
	}
	if err := f.completeHead(ctx); err != nil {
		return err
	}
	return f.syncAll(dataOnly)
}

// syncAll is Sync for fetched pages as well.
func (f *File) syncAll(dataOnly bool) error {
	f.syncing.Lock()
	defer f.syncing.Unlock()
	if f.failed != nil {
		return f.failed
	}
	return f.with(func() error { return f.sync(dataOnly) })
}

// syncMap is Sync if the page map has changed. The file is in use.
func (f *File) syncMap() error {
	f.syncing.Lock()
	defer f.syncing.Unlock()
	f.mu.RLock()
	dirty := f.dirty
	f.mu.RUnlock()
	if f.failed != nil || !dirty {
		return f.failed
	}
	return f.sync(true)
}

func (f *File) sync(dataOnly bool) error {
	f.mu.Lock()
	local, name := f.local, f.path
	var now *pageMap
	if f.pages != nil && f.made && !f.gone && (f.dirty || f.durable == nil) {
		now = f.pages.clone()
		f.dirty = false
	}
	f.mu.Unlock()
	if local == nil {
		return nil
	}
	flush := local.Sync
	if dataOnly {
		flush = local.syncData
	}
	if err := flush(); err != nil {
		f.failSyncs(err)
		return f.failed
	}
	if now == nil {
		return nil
	}
	err := f.saveMap(now, name)
	if err == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.gone { // the map was deleted with the file
		return nil
	}
	f.markDirty()
	return err
}

// failSyncs records that the disk has failed to store pages. f.syncing is held.
func (f *File) failSyncs(cause error) {
	f.failed = fmt.Errorf("could not fsync %s, so its contents on disk are unknown until the overlay is mounted again: %w", f.Path(), cause)
	f.mu.Lock()
	f.dirty = true // the File must not be dropped, or reads would return older pages and the next Sync would succeed
	f.mu.Unlock()
	f.dir.fail(f.failed)
}

// WriteBack returns when the disk has taken what was written so far. That makes nothing durable, but leaves little for the
// next Sync. The kernel reports a failure only once, so one that is seen here counts as that of a Sync.
func (f *File) WriteBack() {
	if f.hold() != nil { // the next Sync reports that
		return
	}
	defer f.let()
	f.syncing.Lock()
	defer f.syncing.Unlock()
	local := f.localFile()
	if local == nil || f.failed != nil {
		return
	}
	if err := local.writeBack(); err != nil {
		f.failSyncs(err)
	}
}

// startWriteback sends fetched pages on their way to the disk, so that the server's next fsync does not wait for them. The
// file is in use.
func (f *File) startWriteback(r run) {
	if local := f.localFile(); local != nil {
		local.startWriteback(int64(r.first)*pg.BlockSize, int64(r.n)*pg.BlockSize)
	}
}

// localFile returns the overlay's file, or nil if there is none. It stays open while the file is in use.
func (f *File) localFile() file {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.local
}

// saveMap makes the map durable that tells of synced pages.
func (f *File) saveMap(m *pageMap, name string) error {
	if f.durable == nil {
		if err := syncParent(f.dir.disk, name); err != nil {
			return err
		}
	}
	if err := f.dir.log.saveMap(f.seg, m, f.durable); err != nil {
		return err
	}
	f.durable = m
	return nil
}

// markDirty records that the page map has changed. f.mu is held.
func (f *File) markDirty() {
	if !f.dirty {
		f.dirty = true
		f.dir.unsaved.add(f.seg)
	}
}

// Flush makes all changed page maps and removals durable. The kernel writes ordinary files back by itself, and a mount
// calls Flush periodically to the same end. A map that cannot be saved is tried again by the next call.
func (d *Dir) Flush() error {
	var g errgroup.Group
	g.SetLimit(d.workers)
	for _, s := range d.unsaved.list() {
		g.Go(func() error {
			d.unsaved.remove(s)
			err := d.withFile(s, func(f *File) error { return errors.Join(f.tryCompleteHead(), f.syncMap()) })
			if err != nil {
				d.unsaved.add(s)
			}
			return err
		})
	}
	err := errors.Join(g.Wait(), ignoreFull(d.log.compact()))
	d.mu.Lock()
	defer d.mu.Unlock()
	return errors.Join(err, d.settle())
}
