package backup

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/wal/pg"
)

// lookup asks the layers of a shard for consecutive pages, newest layer first. Asking several at once saves round trips,
// but wastes requests on the layers that turn out to lie below a page's last image.
type lookup struct {
	s     *Source
	m     *Manifest
	first pg.PageKey
	at    pg.LSN
	skip  []bool // for each page, whether it is complete

	layers   []Layer // not asked yet
	current  Layer   // whose answer was examined last
	hits     int     // layers that had versions of the first page
	prepared int     // layers whose filters were last loaded together
}

const (
	waveLayers  = 6  // are asked at once, if more than one is
	serialHits  = 3  // a page that is in so many layers without an image is likely to be in many more
	minPrepared = 4  // layers whose filters are loaded together at first; the number doubles each time
	maxPrepared = 32 // up to this
)

// found is the answer of one layer.
type found struct {
	pages []chunk.LayerVersions
	err   error
}

// run returns the versions of each page. It stops at a layer that fails while a page is incomplete, since the older
// layers would yield an outdated page.
func (l *lookup) run(ctx context.Context) ([][]chunk.PageVersion, error) {
	var bottom pg.LSN
	if len(l.layers) > 0 {
		bottom = l.layers[len(l.layers)-1].Hi
	}
	out := make([][]chunk.PageVersion, len(l.skip))
	for len(l.layers) > 0 {
		wave, answers := l.next(ctx)
		for i, got := range answers {
			l.current = wave[i]
			if got.err != nil {
				return nil, got.err
			}
			if err := l.add(out, got.pages, bottom); err != nil {
				return nil, err
			}
			if !slices.Contains(l.skip, false) {
				return out, nil
			}
		}
	}
	return nil, fmt.Errorf("the layers of shard %d contain no base image of page %s at %s", l.m.Shard, l.first, l.at)
}

// add appends the current layer's versions to those of the incomplete pages. bottom is where the oldest layer ends.
func (l *lookup) add(out [][]chunk.PageVersion, pages []chunk.LayerVersions, bottom pg.LSN) error {
	for i, page := range pages {
		if l.skip[i] {
			continue
		}
		if !page.Based && l.current.Delta && l.current.Lo < bottom { // the image layer has the rest
			page.List = slices.DeleteFunc(page.List, func(v chunk.PageVersion) bool { return v.LSN <= bottom })
		}
		if newer := out[i]; len(newer) > 0 && len(page.List) > 0 && page.List[0].LSN >= newer[len(newer)-1].LSN {
			twice := fmt.Errorf("version %s of the page %d blocks after %s is in two layers", page.List[0].LSN, i, l.first)
			return &store.Error{Op: "get", Name: l.current.Object, Kind: store.ErrCorrupt, Err: twice}
		}
		out[i] = append(out[i], page.List...)
		l.skip[i] = page.Based || (l.at < l.m.Lo() && !l.current.Delta)
	}
	return nil
}

// prepare loads the filter of a layer. If that fails, the layer fails again when it is needed.
func (l *lookup) prepare(ctx context.Context, layer Layer) {
	if f, err := l.s.open(l.m, layer); err == nil {
		_ = f.Prepare(ctx, l.first)
	}
}

// plan tells how many of the next layers to ask, and how many to open meanwhile, including those.
func (l *lookup) plan() (ask, open int) {
	if l.s.extents.wholeChunks() && l.first.Block%l.m.SegmentBlocks < scanPages {
		return maxPrepared, maxPrepared // which begins to read ahead in all layers
	}
	// The layers of a scan are read ahead, and older ones can skip the pages that newer ones have answered.
	scan := (len(l.skip) >= scanPages && l.first.Block > 0) || l.s.extents.wholeChunks()
	switch {
	case !scan && (len(l.skip) > 1 || l.hits >= serialHits):
		return waveLayers, waveLayers
	case l.s.prepared(l.layers[0], l.first):
		// A layer without the page costs no request. The newest one with the page usually has an image of it, because
		// PostgreSQL logs one after each checkpoint.
		return 1, 1
	}
	l.prepared = min(max(2*l.prepared, minPrepared), maxPrepared)
	return 1, l.prepared
}

// next asks the next wave of layers.
func (l *lookup) next(ctx context.Context) (wave []Layer, answers []found) {
	ask, open := l.plan()
	layers := l.layers[:min(open, len(l.layers))]
	answers = make([]found, min(ask, len(layers)))
	visit := func(i int) {
		if i >= len(answers) {
			l.prepare(ctx, layers[i])
			return
		}
		if l.s.extents.wholeChunks() && len(l.skip) > 1 {
			l.s.readChunkAhead(ctx, l.m, layers[i], l.first)
		}
		answers[i].err = l.s.readLayer(ctx, l.m, layers[i], func(f *chunk.LayerFile) (err error) {
			answers[i].pages, err = f.PageVersions(ctx, l.first, l.skip, l.at)
			return err
		})
	}
	var wg sync.WaitGroup
	for i := 1; i < len(layers); i++ {
		wg.Go(func() { visit(i) })
	}
	visit(0)
	wg.Wait()
	for _, a := range answers {
		if a.err == nil && len(a.pages[0].List) > 0 {
			l.hits++
		}
	}
	l.layers = l.layers[len(answers):]
	return layers[:len(answers)], answers
}
