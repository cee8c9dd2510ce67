package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// avoidPause is how long merges avoid a layer that failed without proven damage, or a base that is too large.
const avoidPause = time.Hour

// merges rewrites the layers that an Uploader has uploaded.
type merges struct {
	u       *Uploader
	avoided map[layerKey]time.Time // layers that could not be merged, and when
}

// run merges the layers of this node's shards as the policy says. It stops early once interrupted returns true.
func (x *merges) run(ctx context.Context, interrupted func() bool) (err error) {
	maps.DeleteFunc(x.avoided, func(_ layerKey, at time.Time) bool { return time.Since(at) >= avoidPause })
	for _, branch := range x.u.opt.History.Branches() {
		shards := x.u.tended(branch)
		if x.u.opt.Registry.Leads() && !slices.Contains(shards, placement.Metadata) {
			shards = append(shards, placement.Metadata)
		}
		// A shard may need several merges, and each needs the manifest of the one before.
		for len(shards) > 0 && ctx.Err() == nil && !isUnavailable(err) {
			var failed error
			shards, failed = x.mergeOnce(ctx, branch, shards, interrupted)
			err = errors.Join(failed, err)
		}
	}
	return err
}

// tended lists the shards whose layers this node merges: its own, and those that it has just uploaded for another node.
func (u *Uploader) tended(branch uint32) []placement.Shard {
	shards := slices.Concat(u.opt.Registry.Mine(branch), u.extended[branch])
	slices.Sort(shards)
	return slices.Compact(shards)
}

// mergeOnce does at most one merge for each shard, and returns the shards that may need another.
func (x *merges) mergeOnce(ctx context.Context, branch uint32, shards []placement.Shard, interrupted func() bool) (again []placement.Shard, failed error) {
	g := &gathering{u: x.u, branch: branch}
	defer g.close()
	for _, shard := range shards {
		if interrupted() {
			break
		}
		c, fewer, err := x.mergeShard(ctx, g, shardKey{branch, shard})
		if err != nil {
			failed = fmt.Errorf("shard %d of lineage %d: %w", shard, branch, err)
			if ctx.Err() != nil || isUnavailable(err) {
				return nil, failed
			}
		}
		if c != nil {
			if err := g.add(ctx, c); err != nil {
				return nil, err
			}
		}
		if fewer {
			again = append(again, shard)
		}
	}
	if err := g.finish(ctx); err != nil {
		return nil, err
	}
	return again, failed
}

// mergeShard writes the layer of a shard's next merge; nil if none is due. fewer says that it replaces several.
func (x *merges) mergeShard(ctx context.Context, g *gathering, key shardKey) (c *change, fewer bool, err error) {
	old := x.u.opt.Registry.Current(key.branch, key.shard)
	if old.Ref == "" {
		return nil, false, nil
	}
	m, err := x.u.manifest(ctx, key, old.Ref)
	if err != nil {
		return nil, false, err
	}
	s, size, ok := x.plan(ctx, m)
	if !ok {
		return nil, false, nil
	}
	room := cmp.Or(basePacks*x.u.opt.PackBytes, math.MaxInt64)
	tooLarge := func() error {
		x.avoided[m.Layers[0].key()] = time.Now()
		return fmt.Errorf("its expired history stays, because a new base layer needs more than %s of disk, half of --disk-budget", pg.FormatSize(uint64(room)))
	}
	if s.from == 0 && size > room {
		return nil, false, tooLarge()
	}
	// Objects that wait for their manifests must not grow old meanwhile.
	inputs := bytesOf(m.Layers[s.from:s.to])
	if inputs >= slowUpload {
		if err := g.publish(ctx); err != nil {
			return nil, false, err
		}
	}
	if inputs >= largeMerge {
		if err := x.u.opt.Shared.beginMerge(ctx, g.publish); err != nil {
			return nil, false, err
		}
		defer x.u.opt.Shared.endMerge()
	}
	if key.shard != placement.Metadata {
		layers := m.Layers[s.from:s.to]
		merge := func(w *pack) (chunk.Layer, error) {
			return mergeLayers(ctx, x.u.opt.Store, x.u.opt.History, layers, chunk.MergeSpec{Forks: x.u.forks(m.Branch)}, bounded{w, room})
		}
		err = x.u.opt.Damage.download(ctx, x.u.opt.Store, key, layers, func() (err error) {
			c, err = x.u.replace(ctx, old, m, s, merge)
			return err
		})
		switch {
		case isDamage(err):
			c, err = x.repair(ctx, old, m, s, err)
		case errors.Is(err, errTooLarge):
			err = tooLarge()
		}
	} else {
		c, err = x.reexport(ctx, old, m, s)
	}
	return c, c != nil && len(c.manifest.Layers) < len(m.Layers), err
}

// plan chooses the layers of a manifest that are merged next, and estimates the size of the result.
func (x *merges) plan(ctx context.Context, m *Manifest) (s span, size int64, ok bool) {
	avoided := func(l Layer) bool { return !x.avoided[l.key()].IsZero() || x.u.opt.Damage.Err(l) != nil }
	p, ok := x.u.opt.History.Progress(m.Branch)
	if !ok || p.Readable < m.Hi { // another node uploaded it, and this one has yet to catch up
		return s, 0, false
	}
	if p.Horizon != 0 {
		r := retained{p.Horizon, p.Pins, x.u.shardBlocks(ctx, m.Branch, m.Shard), x.u.released(ctx, shardKey{m.Branch, m.Shard})}
		if s, ok := x.u.policy.rebase(m, r, time.Now()); ok && !slices.ContainsFunc(m.Layers[:s.to], avoided) {
			return s, bytesOf(m.Layers[:s.to]) - m.garbage(s.to, r), true
		}
	}
	s, ok = x.u.policy.compact(m, avoided)
	return s, bytesOf(m.Layers[s.from:s.to]), ok
}

// mergeLayers reads consecutive layers from the object store, and writes one that replaces them.
func mergeLayers(ctx context.Context, objects store.Store, history merger, layers []Layer, spec chunk.MergeSpec, w io.Writer) (l chunk.Layer, err error) {
	src := NewSource(objects, nil) // with a cache of its own, so that the merge evicts nothing that reads need
	var prefetching sync.WaitGroup
	defer prefetching.Wait()
	prefetch, stop := context.WithCancel(ctx)
	defer stop()
	prefetching.Go(func() { src.extents.readAhead(prefetch) })

	inputs := &Manifest{Layers: layers, Hi: layers[len(layers)-1].Hi}
	files := make([]*chunk.LayerFile, len(layers))
	for i, in := range layers {
		if files[i], err = src.open(inputs, in); err != nil {
			return l, inputError(ctx, in, err)
		}
		defer files[i].Close()
	}
	l, err = history.MergeLayers(ctx, files, spec, w)
	if input, ok := errors.AsType[*chunk.MergeInputError](err); ok {
		err = inputError(ctx, layers[input.Index], err)
	}
	return l, err
}

// inputError is err as a damagedLayer, unless the fault is not with the layer's object.
func inputError(ctx context.Context, l Layer, err error) error {
	if ctx.Err() != nil || isUnavailable(err) {
		return err
	}
	return &damagedLayer{l, err}
}

// isUnavailable reports whether the object store failed in a way that concerns all objects.
func isUnavailable(err error) bool {
	e, ok := errors.AsType[*store.Error](err)
	return ok && store.Temporary(e) && !errors.Is(e, store.ErrTruncated)
}

func isDamage(err error) bool {
	_, ok := errors.AsType[*damagedLayer](err)
	return ok
}

// repair replaces a span in which a layer is damaged or missing from the page store. If that does not have the versions, the
// layer stays as it is: its intact parts may be the only copy.
func (x *merges) repair(ctx context.Context, old Current, m *Manifest, s span, cause error) (*change, error) {
	c, err := x.reexport(ctx, old, m, s)
	if err != nil {
		if damaged, ok := errors.AsType[*damagedLayer](cause); ok && !isProven(cause) {
			x.avoided[damaged.layer.key()] = time.Now()
		}
		return nil, errors.Join(cause, err)
	}
	x.u.opt.Log.Warn("could not read a layer in the object store; uploading its versions again", "branch", m.Branch, "shard", m.Shard, "error", cause)
	return c, nil
}

// reexport replaces a span from the page store. That has no deltas below its horizon, so such a span grows to all layers.
func (x *merges) reexport(ctx context.Context, old Current, m *Manifest, s span) (*change, error) {
	if p, _ := x.u.opt.History.Progress(m.Branch); s.from == 0 || m.Layers[s.from].Lo < p.Horizon {
		s = span{0, len(m.Layers)}
	}
	return x.u.replace(ctx, old, m, s, func(w *pack) (chunk.Layer, error) { return x.u.export(ctx, m, s.from, m.Layers[s.to-1].Hi, w) })
}

// shardBlocks is how many blocks a shard's relations have at the horizon; -1 if that is unknown. It counts once for each
// branch and round. For the metadata it counts files.
func (u *Uploader) shardBlocks(ctx context.Context, branch uint32, shard placement.Shard) int64 {
	if shard == placement.Metadata {
		return u.countFiles(ctx, branch)
	}
	if u.released(ctx, shardKey{branch, shard}).Readers != 0 { // the relations of an expired lineage no longer change
		return -1
	}
	blocks, counted := u.blocks[branch]
	if !counted {
		p, _ := u.opt.History.Progress(branch)
		blocks = countBlocks(ctx, u.opt.History, branch, oldestOwn(p), u.opt.History.Shards(), u.opt.History.SegmentBlocks())
		u.blocks[branch] = blocks
	}
	if blocks == nil {
		return -1
	}
	return blocks[shard]
}

// fileBytes estimates what the sizes of one file take in a metadata layer.
const fileBytes = 64

// countFiles is how many files have a size in the page store, including dropped ones that it has yet to forget; -1 if
// that is unknown.
func (u *Uploader) countFiles(ctx context.Context, branch uint32) int64 {
	files, counted := u.files[branch]
	if counted {
		return files
	}
	p, _ := u.opt.History.Progress(branch)
	err := u.opt.History.Forks(ctx, branch, p.Readable, func(chunk.ForkState) error {
		files++
		return nil
	})
	if err != nil {
		return -1
	}
	u.files[branch] = files
	return files
}

// countBlocks is how many blocks the relations of each shard have at an LSN; nil if that is unknown, as when the horizon has
// just moved.
func countBlocks(ctx context.Context, history merger, branch uint32, at pg.LSN, shards, segmentBlocks uint32) []int64 {
	blocks, segment := make([]int64, shards), int64(segmentBlocks)
	if err := history.Relations(ctx, branch, at, pg.RelFork{}, func(fork pg.RelFork, n uint32) error {
		for first := int64(0); first < int64(n); first += segment {
			blocks[placement.ShardOf(placement.Chunk{RelFork: fork, Segment: uint32(first / segment)}, shards)] += min(int64(n)-first, segment)
		}
		return nil
	}); err != nil {
		return nil
	}
	return blocks
}

// baseStats describes a new base layer of so many bytes for a manifest.
func (u *Uploader) baseStats(ctx context.Context, m *Manifest, l chunk.Layer, bytes int64) BaseStats {
	p, _ := u.opt.History.Progress(m.Branch)
	stats := BaseStats{Written: time.Now().UTC().Truncate(time.Second), From: min(max(l.Lo, p.Fork), l.Hi)}
	stats.Pruned.Released = u.released(ctx, shardKey{m.Branch, m.Shard})
	if l.Metadata {
		if stats.From = min(oldestOwn(p), l.Hi); stats.From < l.Hi {
			stats.History = bytes / 2 // a guess: sizes and control files stay, the indexes of commits expire
		}
		stats.Blocks = max(u.shardBlocks(ctx, m.Branch, m.Shard), 0)
		stats.Pages = min(bytes, stats.Blocks*fileBytes)
		return stats
	}
	if l.Usage == nil || l.Usage.Total == 0 {
		return stats
	}
	scale := func(n int64) int64 { return int64(float64(bytes) * float64(n) / float64(l.Usage.Total)) }
	stats.History, stats.Pages = scale(l.Usage.History), scale(l.Usage.Moments[l.Lo])
	stats.Pruned.InheritedPages = l.Usage.InheritedPages
	stats.Pruned.Inherited = scale(l.Usage.Inherited)
	stats.Blocks = max(u.shardBlocks(ctx, m.Branch, m.Shard), 0)
	if l.Hi < p.Horizon { // it still has what was dropped between its end and the horizon
		stats.Blocks = max(stats.Blocks, m.Base.Blocks)
	}
	for _, at := range l.Leased {
		stats.Pins = append(stats.Pins, PinSize{at, scale(l.Usage.Moments[at])})
	}
	return stats
}
