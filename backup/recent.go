package backup

import (
	"cmp"
	"context"
	"io"
	"slices"

	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// A node that keeps only recent history is filled with one base layer that starts there. That layer is merged from the
// shard's layers as they are downloaded, so the older versions never reach the disk.

// recent tells where the history of a branch is to start in the target; 0 if all of it is wanted.
func (f *ShardRestorer) recent(branch uint32, crowded bool) pg.LSN {
	if f.Start == nil {
		return 0
	}
	return f.Start(branch, crowded)
}

// oldestFilled is the oldest LSN at which a fill from a manifest can start. start is the result of recent.
func (f *ShardRestorer) oldestFilled(m *Manifest, start pg.LSN) pg.LSN {
	if start == 0 {
		return m.Lo()
	}
	p, _ := f.Target.Progress(m.Branch)
	return max(m.Lo(), p.Horizon)
}

// imageAttempts is how many image layers a fill tries before it merges all layers.
const imageAttempts = 2

// fillRecent fills a shard, or one chunk of it, with its history from start on. The target has the versions above have.
func (f *ShardRestorer) fillRecent(ctx context.Context, m *Manifest, k *placement.Chunk, start, have pg.LSN) error {
	im, err := f.beginImport(ctx, m, k)
	if err != nil {
		return err
	}
	spec := chunk.MergeSpec{From: min(start, have), Chunk: k, WithoutPins: true}
	layers := m.Layers
	if last := slices.IndexFunc(layers, func(l Layer) bool { return l.Hi >= have }); last >= 0 {
		layers = layers[:last+1]
	}
	fill := func(layers []Layer) error {
		return f.download(ctx, m, layers, func() error { return f.importMerged(ctx, im.Attempt(), layers, spec) })
	}
	// An image layer spares reading nearly all history. It may start later than is wanted, be damaged, or lack a newer fork.
	images := slices.DeleteFunc(slices.Clone(m.Images()), func(l Layer) bool { return l.Hi > have || l.Hi < m.Layers[0].Hi })
	for _, image := range slices.Backward(images[max(0, len(images)-imageAttempts):]) {
		deltas := slices.DeleteFunc(slices.Clone(layers), func(l Layer) bool { return l.Hi <= image.Hi })
		err := fill(append([]Layer{image}, deltas...))
		if err == nil || ctx.Err() != nil || isUnavailable(err) {
			return err
		}
		f.Log.Info("could not fill a shard from an image layer; reading older layers", "branch", m.Branch, "shard", m.Shard, "error", err)
	}
	return fill(layers)
}

func (f *ShardRestorer) importMerged(ctx context.Context, im *chunk.Import, layers []Layer, spec chunk.MergeSpec) error {
	r, w := io.Pipe()
	merged := make(chan error, 1)
	go func() {
		_, err := mergeLayers(ctx, f.Store, f.Target, layers, spec, w)
		w.CloseWithError(err)
		merged <- err
	}()
	_, err := im.Add(ctx, yielding{ctx, r, f.Source})
	r.CloseWithError(err)
	mergeErr := <-merged
	if isDamage(mergeErr) { // it names the layer
		return mergeErr
	}
	if err := cmp.Or(err, mergeErr); err != nil {
		return err
	}
	return im.Finish()
}

// sizer returns a function that estimates how many bytes the fill of a shard brings; 0 if its manifest cannot be read.
func (f *ShardRestorer) sizer(ctx context.Context, crowded bool) func(shardKey) int64 {
	blocks := map[uint32][]int64{}
	return func(key shardKey) int64 {
		m, err := f.Source.manifest(ctx, key)
		if err != nil {
			return 0
		}
		start := f.recent(key.branch, crowded)
		if start == 0 {
			return m.Bytes()
		}
		if _, counted := blocks[key.branch]; !counted {
			blocks[key.branch] = countBlocks(ctx, f.Target, key.branch, start, m.Shards, m.SegmentBlocks)
		}
		bytes := bytesOf(m.path(m.Hi, true))
		if n := blocks[key.branch]; n != nil {
			bytes = min(bytes, n[key.shard]*pg.BlockSize+m.BytesBetween(start, m.Hi))
		}
		return bytes
	}
}

// recentChunkBytes bounds how many bytes a chunk's pages take at an LSN.
func recentChunkBytes(t Target, m *Manifest, k placement.Chunk, at pg.LSN) int64 {
	blocks := int64(m.SegmentBlocks)
	if n, ok, err := t.Size(m.Branch, k.RelFork, at); err == nil && ok && k.Spc != 0 {
		blocks = min(blocks, max(int64(n)-int64(k.Segment)*blocks, 1))
	}
	return blocks * pg.BlockSize
}
