package overlay

import (
	"context"
	"errors"
	"io/fs"
	"sync"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

const (
	hydrateAtOnce = 4   // files
	hydratePages  = 128 // read by one call: a mebibyte
	hydrateBatch  = 512 // files whose ends are made durable together
)

// Hydrate fetches all remote pages, which turns the overlay into an ordinary data directory that needs no page server.
// A server may be running on it. progress is called serially with the bytes processed. Work completed before an error
// is kept.
func (d *Dir) Hydrate(ctx context.Context, progress func(done, total int64)) error {
	var todo []segment
	var total, done int64
	d.mu.Lock()
	for _, rel := range d.rels.list {
		for n := uint32(0); ; n++ {
			blocks, ok := segmentBlocks(rel.Blocks, n)
			if !ok {
				break
			}
			if s := (segment{rel.RelFork, n}); d.ends.of[s] == 0 {
				todo = append(todo, s)
				total += int64(blocks) * pg.BlockSize
			}
		}
	}
	d.mu.Unlock()
	var mu sync.Mutex
	count := func(n int64) {
		mu.Lock()
		defer mu.Unlock()
		if done += n; progress != nil {
			progress(done, total)
		}
	}
	for len(todo) > 0 {
		batch := todo[:min(len(todo), hydrateBatch)]
		todo = todo[len(batch):]
		if err := d.hydrate(ctx, batch, count); err != nil {
			return err
		}
	}
	d.kept.close() // nobody needs them any more
	return d.finish()
}

func (d *Dir) hydrate(ctx context.Context, batch []segment, count func(int64)) error {
	files := make([]*File, len(batch))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(hydrateAtOnce)
	for i, s := range batch {
		g.Go(func() (err error) {
			files[i], err = d.complete(ctx, d.rels.path(s), count)
			return err
		})
	}
	err := g.Wait()
	if err == nil {
		err = d.detach(files)
	}
	for _, f := range files {
		if f != nil {
			d.Release(f)
		}
	}
	return err
}

// complete makes all pages of a file local and durable. It returns the File if it is one that needs the page servers no more, to be released.
func (d *Dir) complete(ctx context.Context, p string, count func(int64)) (*File, error) {
	_, f, err := d.Lookup(p)
	if errors.Is(err, fs.ErrNotExist) || err == nil && f == nil {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	err = f.with(func() error {
		f.mu.Lock()
		err, pages := error(nil), f.pages
		if pages != nil {
			err = f.make()
		}
		f.mu.Unlock()
		if err != nil || pages == nil {
			return err
		}
		for first := pg.BlockNumber(0); int(first) < len(pages.state); first += hydratePages {
			n := min(hydratePages, pg.BlockNumber(len(pages.state))-first)
			if err := context.Cause(ctx); err != nil {
				return err
			}
			if err := f.fetch(first, n); err != nil {
				return err
			}
			count(int64(n) * pg.BlockSize)
		}
		return f.Sync(true)
	})
	return f, err
}

// detach notes that files whose pages are all local and durable need the page servers no more.
func (d *Dir) detach(files []*File) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	var over []segment
	for _, f := range files {
		if f != nil && f.pages != nil && !f.gone && d.ends.of[f.seg] == 0 {
			over = append(over, f.seg)
		}
	}
	if err := d.ends.add(whole, over...); err != nil {
		return err
	}
	if err := d.ends.sync(); err != nil {
		return err
	}
	for _, f := range files {
		if f == nil {
			continue
		}
		f.mu.Lock()
		f.pages, f.dirty = nil, false
		f.mu.Unlock()
	}
	for _, s := range over {
		if err := d.dropMap(s); err != nil {
			return err
		}
	}
	return nil
}

// localize makes a file independent of the page servers, if there is one.
func (d *Dir) localize(p string) error {
	d.mu.Lock()
	_, _, ok := d.lives(p)
	d.mu.Unlock()
	if !ok {
		return nil
	}
	f, err := d.complete(d.ctx, p, func(int64) {})
	if f == nil {
		return err
	}
	defer d.Release(f)
	if err != nil {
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
	if err := d.disk.rename(controlFile, datadir.ControlPath); err != nil {
		return err
	}
	d.hidden.Store(false)
	return errors.Join(syncParent(d.disk, datadir.ControlPath), syncParent(d.disk, controlFile))
}
