package overlay

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

const (
	hydrateAtOnce = 4    // files
	hydrateBatch  = 512  // files whose ends are made durable together
	hydrateSync   = 8192 // pages of a file after which it is synced, so that neither a crash nor a checkpoint meets more
)

// Hydrate fetches all remote pages, which turns the overlay into an ordinary data directory that needs no page server.
// A server may be running on it, and the ranges in which it misses pages come first. Eviction ends.
//
// progress is called serially with the bytes processed. A file that cannot be fetched does not keep the others remote,
// and work completed before an error is kept. If only lost pages are left, the error is a *LostError.
func (d *Dir) Hydrate(ctx context.Context, progress func(done, total int64)) error {
	if err := d.StopEvicting(); err != nil {
		return err
	}
	d.hydrating.Store(true)
	d.cache.setCapacity(0) // it would store the same pages again
	todo := d.remoteFiles()
	var total, done int64
	for _, s := range todo {
		blocks, _ := d.rels.blocks(s)
		total += int64(blocks) * pg.BlockSize
	}
	var mu sync.Mutex
	count := func(n int64) {
		mu.Lock()
		defer mu.Unlock()
		done = min(done+n, total)
		if progress != nil {
			progress(done, total)
		}
	}
	var failure error
	lost := &datadir.Losses{}
	for batch := range slices.Chunk(todo, hydrateBatch) {
		err := d.hydrate(ctx, batch, lost, count)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		failure = cmp.Or(failure, err)
	}
	if failure != nil {
		return failure
	}
	if lost.Pages() > 0 {
		return &LostError{lost, d.origin.Major}
	}
	d.cache.close()
	return d.finish()
}

func (d *Dir) hydrate(ctx context.Context, batch []segment, lost *datadir.Losses, count func(int64)) error {
	files := make([]*File, len(batch))
	var g errgroup.Group
	g.SetLimit(hydrateAtOnce)
	for i, s := range batch {
		g.Go(func() (err error) {
			files[i], err = d.complete(ctx, s, lost, func(bytes int64) {
				count(bytes)
				d.fetchMissed(ctx)
			})
			if errors.Is(err, errLeftRemote) {
				return nil
			}
			return err
		})
	}
	err := g.Wait()
	files = slices.DeleteFunc(files, func(f *File) bool { return f == nil })
	return errors.Join(err, d.detach(files))
}

// complete makes all pages of a file local and durable, and returns it for detach. It is nil if there is no such file.
// fetched is called after each range. lost is as in fetchIntact.
func (d *Dir) complete(ctx context.Context, s segment, lost *datadir.Losses, fetched func(bytes int64)) (*File, error) {
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	f, err := d.lookupFile(s)
	if f == nil {
		return nil, err
	}
	err = f.with(func() error { return f.complete(ctx, lost, fetched) })
	if err != nil && !f.isGone() {
		d.Release(f)
		return nil, err
	}
	return f, nil
}

func (f *File) complete(ctx context.Context, lost *datadir.Losses, fetched func(bytes int64)) error {
	f.mu.Lock()
	if f.pages == nil {
		f.mu.Unlock()
		return nil
	}
	blocks := pg.BlockNumber(len(f.pages.state))
	err := f.make()
	f.mu.Unlock()
	if err != nil {
		return err
	}
	var incomplete error
	for first := pg.BlockNumber(0); first < blocks && !f.isGone(); first += rangePages {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		n := min(rangePages, blocks-first)
		all, err := f.fetchIntact(ctx, first, n, lost)
		if err != nil {
			return err
		}
		if !all {
			incomplete = errLeftRemote
		}
		if (first+n)%hydrateSync == 0 {
			if err := f.syncMap(); err != nil {
				return err
			}
		}
		fetched(int64(n) * pg.BlockSize)
	}
	if err := f.syncAll(true); err != nil {
		return err
	}
	return incomplete
}

// detach records that files whose pages are all local and durable no longer need the page servers, and releases them.
func (d *Dir) detach(files []*File) error {
	defer func() {
		for _, f := range files {
			d.Release(f)
		}
	}()
	if err := d.recordWhole(files); err != nil {
		return err
	}
	for _, f := range files {
		if err := f.dropMap(); err != nil {
			return err
		}
	}
	return nil
}

func (d *Dir) recordWhole(files []*File) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	var over []segment
	for _, f := range files {
		if s, _, lives := d.lives(f.path); lives && !f.gone {
			over = append(over, s)
		}
	}
	if len(over) > 0 {
		if err := d.ends.add(whole, over...); err != nil {
			return err
		}
	}
	return d.ends.sync()
}

// dropMap discards the map of a file that is recorded as whole. It waits for a Sync that is about to write the map.
func (f *File) dropMap() error {
	f.syncing.Lock()
	defer f.syncing.Unlock()
	f.dir.mu.Lock()
	defer f.dir.mu.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.pages == nil || f.gone {
		return nil
	}
	f.pages, f.durable, f.dirty = nil, nil, false
	return f.dir.dropMap(f.seg)
}

// localize makes a file independent of the page servers, if there is one.
func (d *Dir) localize(p string) error {
	s, ok := d.rels.segmentOf(p)
	if !ok {
		return nil
	}
	f, err := d.complete(d.ctx, s, nil, func(int64) {})
	if f == nil {
		return err
	}
	return d.detach([]*File{f})
}

// finish puts pg_control in its place: from now on a server may start on the directory itself.
func (d *Dir) finish() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.settle(); err != nil || !d.hidden.Load() {
		return err
	}
	if f := d.files[datadir.ControlPath]; f != nil { // it is not to be opened halfway
		f.mu.Lock()
		defer f.mu.Unlock()
	}
	if _, err := d.disk.lstat(controlFile); errors.Is(err, fs.ErrNotExist) { // the directory was emptied
		d.hidden.Store(false)
		return nil
	}
	if err := d.disk.rename(controlFile, datadir.ControlPath); err != nil {
		return err
	}
	d.hidden.Store(false)
	return errors.Join(syncParent(d.disk, datadir.ControlPath), syncParent(d.disk, controlFile))
}
