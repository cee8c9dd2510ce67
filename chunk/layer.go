package chunk

import (
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"everpage/chunk/format"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file defines the layer format and exports layers. An export contains only durable versions within the coverage.
// It flushes if necessary, and then works on a view without holding a lock.

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A layer is encoded as follows. Lengths and checksums are big-endian uint32, and keys ascend across all tables.
//
//	header: layerMagic, length, Layer as JSON, CRC-32C
//	tables: tagTable, length, sstable, tagWhole or tagPart
//	footer: tagEnd, length, layerEnd as JSON, CRC-32C, the length again, layerFoot
//
// tagPart means that the table's last chunk may continue in the next table. The footer lists the tables for random
// access. Header and footer have checksums because a reader that they misdirect would silently find no versions.
const (
	layerMagic = "everpage layer 4\n"
	plainMagic = "everpage layer 2\n" // of a layer without compressed images
	layerFoot  = "EPL2"
	crcBytes   = 4
	tagTable   = 'T'
	tagWhole   = 'W'
	tagPart    = 'P'
	tagEnd     = 'E'

	layerTable    = 4 << 20  // a table of this size ends at the next chunk boundary
	layerTableMax = 16 << 20 // a table of this size ends at the next object
	maxLayerJSON  = 64 << 20
	maxTableBytes = 1 << 30
)

// Layer describes a layer: a stream that carries the versions of a shard, a chunk or a lineage's metadata between
// stores.
type Layer struct {
	Branch        uint32
	Shard         placement.Shard
	Chunk         *placement.Chunk // if set, the layer has only this chunk of the shard
	Metadata      bool             `json:"Small"`      // the layer has everything except pages
	Unsharded     bool             `json:",omitempty"` // with Metadata: the pages of all shards, too
	Shards        uint32
	SegmentBlocks uint32

	// A base layer has all versions that reads in [Lo, Hi] need. A delta layer has the versions in (Lo, Hi].
	Delta  bool
	Lo, Hi pg.LSN

	Pins   []pg.LSN    `json:",omitempty"` // LSNs below Lo that a base layer also serves: pins and fork points
	Leased []pg.LSN    `json:",omitempty"` // the subset of Pins that stems from Progress.Pins
	Copies []LayerCopy `json:",omitempty"` // LSNs below Lo that it serves for one database directory

	// Only ExportLayer and MergeLayers report these.
	Empty bool       `json:"-"` // a layer of pages has no version
	Usage *BaseUsage `json:"-"` // of a base layer

	Progress *Progress `json:",omitempty"` // as of Hi; only in metadata layers
}

// LayerCopy is the LSN just before a database directory was copied.
type LayerCopy struct {
	Spc, DB uint32
	At      pg.LSN
}

// Serves reports whether l is a base layer that serves reads of the page at an LSN.
func (l *Layer) Serves(key pg.PageKey, at pg.LSN) bool {
	return !l.Delta && at <= l.Hi && (at >= l.Lo || slices.Contains(l.Pins, at) || slices.Contains(l.Copies, LayerCopy{key.Spc, key.DB, at}))
}

// LayerSpec selects the contents of an exported layer.
type LayerSpec struct {
	Branch uint32
	Shard  placement.Shard
	Chunk  *placement.Chunk // if set, export only this chunk and ignore Shard
	From   pg.LSN           // Lo of a delta layer; for a base layer, a lower bound of Lo that may be 0
	To     pg.LSN           // Hi; 0 for the newest readable LSN
	Delta  bool
}

// layerEnd is the footer of a layer.
type layerEnd struct {
	Tables   []layerPart
	Versions uint64
}

// layerPart is one table of a layer.
type layerPart struct {
	Offset, Length int64
	First, Last    []byte // prefixes of its first and last object
}

// ExportLayer writes a layer of a shard or chunk to w, from a consistent snapshot and in bounded memory. It flushes the
// store unless spec.To is already durable. It fails with ErrNotHere if the required versions are not all local, and
// with ErrNotYet if spec.To is not yet readable. After an error, the output must be discarded.
func (s *Store) ExportLayer(ctx context.Context, spec LayerSpec, w io.Writer) (Layer, error) {
	if spec.Chunk != nil {
		spec.Shard = placement.ShardOf(*spec.Chunk, s.opt.Shards)
	}
	l := Layer{
		Branch: spec.Branch, Shard: spec.Shard, Chunk: spec.Chunk, Delta: spec.Delta, Shards: s.opt.Shards, SegmentBlocks: s.opt.SegmentBlocks,
	}
	if err := s.checkShards([]placement.Shard{spec.Shard}); err != nil {
		return l, err
	}
	after := pg.LSN(0)
	if spec.Delta {
		after = spec.From
	}
	x, err := s.export(ctx, spec.Branch, spec.To, after)
	if err != nil {
		return l, fmt.Errorf("export of %s: %w", l.what(), err)
	}
	defer x.close()
	have, err := x.have(spec)
	if err != nil {
		return l, fmt.Errorf("export of %s: %w", l.what(), err)
	}
	// Load the horizon after opening the iterators, so that they contain all that it retains.
	horizon := s.branch(spec.Branch).current()
	if horizon == nil { // dropped meanwhile
		return l, fmt.Errorf("export of %s: %w", l.what(), ErrNoBranch)
	}
	l.Hi, l.Lo = x.hi, max(spec.From, x.progress.Start, horizon.Horizon)
	if have.Complete {
		l.Lo = max(l.Lo, have.From)
	}
	switch {
	case spec.Delta && (spec.From == 0 || l.Lo != spec.From || !have.Owned || have.From > l.Lo):
		return l, fmt.Errorf("export of %s: %w: local versions start after %s, but %s was requested", l.what(), ErrNotHere, max(l.Lo, have.From), spec.From)
	case !spec.Delta && !have.answers(l.Hi):
		return l, fmt.Errorf("export of %s: %w: the local replica is incomplete", l.what(), ErrNotHere)
	case l.Lo > l.Hi:
		return l, fmt.Errorf("export of %s: invalid LSN range %s to %s", l.what(), l.Lo, l.Hi)
	}
	if !spec.Delta {
		if err := x.r.planBase(&l, have, horizon, x.r.ancestry.children(spec.Branch)); err != nil {
			return l, fmt.Errorf("export of %s: %w", l.what(), err)
		}
		x.filter = newBaseFilter(&l, s.newPruner(l.Branch), x.r.shrinks)
	}
	lo, hi := format.ShardRange(spec.Branch, spec.Shard)
	if spec.Chunk != nil {
		lo, hi = s.chunkRange(spec.Branch, *spec.Chunk)
	}
	x.begin(w, &l)
	x.walk(lo, hi)
	err = x.end()
	return l, err
}

func (l *Layer) what() string {
	switch {
	case l.Unsharded:
		return fmt.Sprintf("lineage %d", l.Branch)
	case l.Metadata:
		return fmt.Sprintf("the metadata of lineage %d", l.Branch)
	case l.Chunk != nil:
		return fmt.Sprintf("chunk %s of lineage %d", l.Chunk, l.Branch)
	}
	return fmt.Sprintf("shard %d of lineage %d", l.Shard, l.Branch)
}

// chunkRange returns the key range [lo, hi) of a chunk's pages.
func (c chunks) chunkRange(branch uint32, k placement.Chunk) (lo, hi format.Prefix) {
	blocks := c.segmentBlocks
	if k.Spc == 0 {
		blocks = pg.SLRUPagesPerSegment
	}
	key := pg.PageKey{RelFork: k.RelFork, Block: k.Segment * blocks}
	lo = c.pagePrefix(branch, key)
	key.Block += blocks - 1
	hi = c.pagePrefix(branch, key)
	return lo, hi.Next()
}

// ExportMetadata writes a layer of the lineage's metadata in (from, to] to w. If from is 0, it is a base layer. If to
// is 0, it ends at the newest readable LSN. It fails with ErrBelowHorizon if the layer would end, or a delta layer
// would start, below the horizon. After an error, the output must be discarded.
func (s *Store) ExportMetadata(ctx context.Context, branch uint32, from, to pg.LSN, w io.Writer) (Layer, error) {
	l := Layer{Branch: branch, Metadata: true, Shards: s.opt.Shards, SegmentBlocks: s.opt.SegmentBlocks, Lo: from, Delta: from != 0}
	x, err := s.export(ctx, branch, to, from)
	if err != nil {
		return l, fmt.Errorf("export of %s: %w", l.what(), err)
	}
	defer x.close()
	l.Hi = x.hi
	p := x.progress
	p.Readable, p.Resume = min(p.Readable, l.Hi), min(p.Resume, l.Hi)
	if p.Consistent > l.Hi {
		p.Consistent = 0
	}
	if p.Unproven > l.Hi {
		p.Unproven, p.UnprovenReason = 0, ""
	}
	p.Unredone = p.Unredone.At(l.Hi)
	p.Copied = 0 // meaningful only in this store
	l.Progress = &p
	if l.Lo > l.Hi {
		return l, fmt.Errorf("export of %s: invalid LSN range %s to %s", l.what(), l.Lo, l.Hi)
	}
	if now := s.branch(branch).current(); now == nil || (l.Delta && from < now.Horizon) || l.Hi < now.Horizon {
		return l, fmt.Errorf("export of %s: %w", l.what(), ErrBelowHorizon)
	} else {
		p.Horizon, p.Pins = now.Horizon, now.Pins
		p.Forgotten = now.Forgotten
	}
	x.begin(w, &l)
	for class := uint8(format.ClassSize); class < format.ClassProgress; class++ {
		lo, hi := branchRange(class, branch)
		x.walk(lo, hi)
	}
	return l, x.end()
}

// exporter writes one layer from the page store.
type exporter struct {
	layerWriter
	ctx      context.Context
	r        *reader
	it       iterator // finds the objects; r walks their versions
	cover    *cover
	branch   uint32
	progress Progress
	hi       pg.LSN
	filter   *baseFilter // nil unless the layer is a base layer of pages
}

// export returns an exporter whose tables contain all versions up to to. It may skip objects that have no version newer
// than after.
func (s *Store) export(ctx context.Context, branch uint32, to, after pg.LSN) (*exporter, error) {
	if d, ok := s.Durable(branch); !ok || to == 0 || d.Readable < to {
		if err := s.flush(true); err != nil {
			return nil, err
		}
	}
	p, ok := s.Durable(branch)
	if !ok {
		return nil, fmt.Errorf("lineage %d: %w", branch, ErrNoBranch)
	}
	hi := p.Readable
	if to != 0 {
		if to > hi {
			return nil, fmt.Errorf("lineage %d at %s: %w: the last durable LSN is %s", branch, to, ErrNotYet, hi)
		}
		hi = to
	}
	b := s.branch(branch)
	for {
		r, v, err := s.view(ctx, b)
		if err != nil {
			return nil, err
		}
		it, err := s.iterator(after)
		if err != nil {
			r.release()
			return nil, err
		}
		if b.cover.Load() == v.cover {
			r.scan.on = true
			return &exporter{layerWriter: layerWriter{s: s}, ctx: ctx, r: r, it: it, cover: v.cover, branch: branch, progress: p, hi: hi}, nil
		}
		it.Close()
		r.release()
	}
}

func (x *exporter) close() {
	x.it.Close()
	x.r.release()
}

// have returns the coverage that all requested chunks have in common.
func (x *exporter) have(spec LayerSpec) (Coverage, error) {
	if spec.Chunk != nil {
		return x.cover.chunk(*spec.Chunk, spec.Shard), nil
	}
	have := x.cover.shard(spec.Shard)
	for k, c := range x.cover.chunks {
		if placement.ShardOf(k, x.s.opt.Shards) != spec.Shard {
			continue
		}
		if have.Complete && !c.Complete && !spec.Delta {
			return have, fmt.Errorf("%w: local versions of chunk %s start after %s", ErrNotHere, k, c.From)
		}
		have = have.within(c)
	}
	return have, nil
}

// walk exports the objects with lo <= prefix < hi.
func (x *exporter) walk(lo, hi format.Prefix) {
	// Without an upper bound, the search for a changed object would open the tables of all following shards.
	x.it.SetBounds(lo[:], hi[:])
	for ok := x.it.First(); ok && x.err == nil; ok = x.it.NextPrefix() {
		p, _, known := format.SplitKey(x.it.Key())
		if !known {
			x.err = x.r.corrupt(&lo, 0, format.ErrShape)
			return
		}
		if x.err = x.ctx.Err(); x.err == nil {
			x.object(&p)
		}
	}
	if err := x.it.Error(); err != nil && x.err == nil {
		x.err = x.r.corrupt(&lo, 0, err)
	}
}

func (x *exporter) object(p *format.Prefix) {
	if x.err = x.filter.start(p); x.err != nil {
		return
	}
	for x.r.seek(p, x.hi); x.err == nil && !x.filter.done(); {
		v, ok, err := x.r.next()
		if err != nil {
			x.err = err
			return
		}
		if !ok || (x.l.Delta && v.lsn <= x.l.Lo) || v.lsn <= x.progress.Fork {
			return
		}
		v = x.filter.prune(p, v)
		if x.filter.keeps(v) {
			x.err = x.add(p, v)
		}
	}
}
