package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"slices"

	"golang.org/x/sync/errgroup"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Target is the page store that is filled from the backup: *chunk.Store.
type Target interface {
	merger
	Progress(branch uint32) (chunk.Progress, bool)
	Size(branch uint32, fork pg.RelFork, at pg.LSN) (blocks uint32, ok bool, err error)
	ImportMetadata(ctx context.Context, branch uint32, parts ...io.Reader) (chunk.Progress, error)
	Own(branch uint32, shards ...placement.Shard) (pg.LSN, error)
	Import(branch uint32, shard placement.Shard, chunk *placement.Chunk) (*chunk.Import, error)
	Coverage(branch uint32, shard placement.Shard) chunk.Coverage
	ChunkCoverage(branch uint32, k placement.Chunk) chunk.Coverage
	Evict(ctx context.Context, branch uint32, list ...chunk.Eviction) error
	EvictShards(ctx context.Context, branch uint32, first placement.Shard, upTo []pg.LSN) error
	Branches() []uint32
	Shards() uint32
	SegmentBlocks() uint32
}

// layerReader reads one layer's stream and holds it against its checksum. It gives the end only where all was right.
type layerReader struct {
	ctx   context.Context
	store store.Store
	l     Layer
	body  io.ReadCloser
	read  int64
	sum   hash.Hash32
	part  bool // of a layer, which has no checksum of its own
}

func newLayerReader(ctx context.Context, s store.Store, l Layer) *layerReader {
	return &layerReader{ctx: ctx, store: s, l: l, sum: crc32.New(castagnoli)}
}

const layerRetries = 5

func (r *layerReader) Read(p []byte) (int, error) {
	if r.read == r.l.Length {
		return 0, io.EOF
	}
	var failed error
	for range layerRetries {
		if r.body == nil {
			// An attempt goes on where the last one broke off: large layers over bad lines come to their end.
			body, err := r.store.Get(r.ctx, r.l.Object, r.l.Offset+r.read, r.l.Length-r.read)
			if err != nil {
				if failed = err; !store.Temporary(err) || r.ctx.Err() != nil {
					return 0, err
				}
				continue
			}
			r.body = body
		}
		n, err := r.body.Read(p)
		r.read += int64(n)
		r.sum.Write(p[:n])
		if err != nil && (!errors.Is(err, io.EOF) || r.read < r.l.Length) {
			failed = err
			r.close()
			if n == 0 {
				continue
			}
			err = nil
		}
		if r.read == r.l.Length && !r.part && r.sum.Sum32() != r.l.CRC {
			return 0, &store.Error{Op: "get", Name: r.l.Object, Kind: store.ErrCorrupt, Err: fmt.Errorf("the layer at %d has a wrong checksum", r.l.Offset)}
		}
		if errors.Is(err, io.EOF) {
			err = nil
		}
		return n, err
	}
	return 0, failed
}

func (r *layerReader) close() {
	if r.body != nil {
		r.body.Close()
		r.body = nil
	}
}

// Close implements io.Closer.
func (r *layerReader) Close() error {
	r.close()
	return nil
}

// RestoreMetadata creates the lineages of a root in an empty page store, with their metadata but no pages. The shards
// are marked as owned, for a ShardRestorer to fill. It returns where ingest resumes on each lineage.
func RestoreMetadata(ctx context.Context, s store.Store, t Target, root *Root) (resume map[uint32]chunk.Progress, err error) {
	if t.Shards() != root.Shards || t.SegmentBlocks() != root.SegmentBlocks {
		return nil, fmt.Errorf("the backup has %d shards and chunks of %d blocks, but this node has %d and %d", root.Shards, root.SegmentBlocks, t.Shards(), t.SegmentBlocks())
	}
	resume = map[uint32]chunk.Progress{}
	for _, b := range root.Branches {
		if !b.whole(root.Shards) {
			continue // its import was not yet uploaded: nothing of it could be read
		}
		i := slices.IndexFunc(b.Manifests, func(m ManifestRoot) bool { return m.Shard == placement.Metadata })
		if l := root.record(b.Branch); l.Parent != 0 && resume[l.Parent].Readable < l.Fork {
			continue // its parent does not reach the fork: it is made anew out of WAL
		}
		m, err := ReadManifest(ctx, s, b.Manifests[i].Ref)
		if err != nil {
			return nil, err
		}
		for _, shard := range b.Manifests {
			if shard.LSN < m.Hi {
				return nil, fmt.Errorf("the backup of lineage %d is incomplete: shard %d ends at %s, but the metadata ends at %s", b.Branch, shard.Shard, shard.LSN, m.Hi)
			}
		}
		p, err := importMetadata(ctx, s, t, b.Branch, m.Layers)
		if err != nil {
			return nil, err
		}
		if _, err := t.Own(b.Branch, allShards(root.Shards)...); err != nil {
			return nil, err
		}
		resume[b.Branch] = p
	}
	if len(resume) == 0 {
		return nil, fmt.Errorf("%w that is complete: its base backup has not been uploaded", ErrNoRoot)
	}
	return resume, nil
}

// importMetadata requests the beginnings of all layers at once, since most of them are small.
func importMetadata(ctx context.Context, s store.Store, t Target, branch uint32, layers []Layer) (chunk.Progress, error) {
	parts := make([]io.Reader, len(layers))
	var g errgroup.Group
	g.SetLimit(readers)
	for i, l := range layers {
		r := newLayerReader(ctx, s, l)
		defer r.close()
		start := make([]byte, min(l.Length, wholeLayer))
		parts[i] = io.MultiReader(bytes.NewReader(start), r)
		g.Go(func() error {
			_, err := io.ReadFull(r, start)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return chunk.Progress{}, err
	}
	return t.ImportMetadata(ctx, branch, parts...)
}

func allShards(n uint32) []placement.Shard {
	list := make([]placement.Shard, n)
	for i := range list {
		list[i] = placement.Shard(i)
	}
	return list
}
