package chunk

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"everpage/chunk/format"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file imports layers. Each table is spooled and verified without a lock. It is then ingested atomically with the
// coverage that it completes, under Store.covering and Store.tables. An import fails if versions of its shard were
// removed since it began; see branchState.shrunk.

// Import fills an owned shard or chunk from a base layer and the delta layers that follow it. Call Add for each layer,
// and then Finish. An Import is not safe for concurrent use. Abandoning it is safe, and leaves the coverage correct.
//
// Local versions are kept, and only those at or below Coverage.From are imported. Once the layers reach that LSN,
// chunks become complete as their tables arrive, and the whole shard does at Finish.
//
// The base layer must not start after incomplete local versions do. Otherwise the store may have a delta where the
// layer has an image, and neither has the versions that the delta needs. Such a shard or chunk must be dropped and
// owned again.
type Import struct {
	s      *Store
	b      *branchState
	l      Layer  // the target, and the LSN range added so far
	shrunk uint64 // branchState.shrunk of the shard at the start

	resume pg.LSN // durable Progress.Resume at the start
	after  pg.LSN // for an unsharded lineage: versions up to here are not imported
	parts  int
	last   format.Prefix // last object seen in the current layer

	brings   Coverage  // the coverage once the layers reach the local versions
	base     *Progress // metadata only: from the first layer
	progress *Progress // metadata only: from the last layer
	noted    pg.LSN    // metadata only: Progress.Noted of all layers together
	err      error
}

// Import starts an import into a shard, or into chunk if that is not nil. It fails with ErrNotHere if the target is not
// owned, and with ErrBusy during a drop or eviction in the shard.
func (s *Store) Import(branch uint32, shard placement.Shard, chunk *placement.Chunk) (*Import, error) {
	if chunk != nil {
		shard = placement.ShardOf(*chunk, s.opt.Shards)
	}
	if err := s.checkShards([]placement.Shard{shard}); err != nil {
		return nil, err
	}
	im := &Import{s: s, b: s.branch(branch), l: Layer{Branch: branch, Shard: shard, Chunk: chunk}}
	if err := im.begin(); err != nil {
		return nil, fmt.Errorf("import of %s: %w", im.l.what(), err)
	}
	// Flush the coverage that Own set, or a later flush would overwrite the coverage that the import writes.
	if err := s.flush(true); err != nil {
		return nil, err
	}
	if !im.have(im.b.cover.Load()).Owned {
		return nil, fmt.Errorf("import of %s: %w: this node must own it first", im.l.what(), ErrNotHere)
	}
	durable, _ := s.Durable(branch)
	im.resume = durable.Resume
	return im, nil
}

// Attempt returns an import without layers that counts as begun when im was. It is for trying several sets of layers that
// were chosen at that time: a later Store.Import would accept them even if their files have been forgotten since.
func (im *Import) Attempt() *Import {
	target := Layer{Branch: im.l.Branch, Shard: im.l.Shard, Chunk: im.l.Chunk}
	return &Import{s: im.s, b: im.b, l: target, shrunk: im.shrunk, resume: im.resume}
}

// begin checks that no removal is in progress, and records the shard's removal count.
func (im *Import) begin() error {
	s := im.s
	s.covering.Lock()
	defer s.covering.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	im.shrunk = im.b.shrunk[im.l.Shard]
	switch {
	case s.closing:
		return ErrClosed
	case im.b.current() == nil:
		return ErrNoBranch
	case s.dropping[shardOf{im.l.Branch, im.l.Shard}]:
		return fmt.Errorf("part of its shard is being dropped: %w", ErrBusy)
	}
	return nil
}

// have returns the coverage of the import's target.
func (im *Import) have(c *cover) Coverage {
	if im.l.Chunk != nil {
		return c.chunk(*im.l.Chunk, im.l.Shard)
	}
	return c.shard(im.l.Shard)
}

// ImportLayer runs a complete Import of one base layer, which must reach the local versions.
func (s *Store) ImportLayer(ctx context.Context, r io.Reader) (Layer, error) {
	in := bufio.NewReaderSize(r, 64<<10)
	l, err := readLayer(in)
	if err != nil {
		return l, err
	}
	if l.Metadata {
		return l, fmt.Errorf("import of %s: not a shard layer", l.what())
	}
	im, err := s.Import(l.Branch, l.Shard, l.Chunk)
	if err != nil {
		return l, err
	}
	// Whatever is forgotten after this check invalidates the import.
	if err := s.checkNotForgotten(l); err != nil {
		return l, err
	}
	if err := im.add(ctx, l, in); err != nil {
		return l, err
	}
	return l, im.Finish()
}

// ImportMetadata durably creates a lineage from layers that ExportMetadata wrote: a base layer, followed by delta
// layers. The lineage must not exist, and its parent, if any, must have reached the fork point. The store initially
// owns none of its shards. After an error the lineage does not exist.
func (s *Store) ImportMetadata(ctx context.Context, branch uint32, parts ...io.Reader) (p Progress, err error) {
	im := &Import{s: s, b: s.branch(branch), l: Layer{Branch: branch, Metadata: true}}
	s.mu.Lock()
	switch {
	case s.closing:
		err = ErrClosed
	case im.b.current() != nil:
		err = fmt.Errorf("import of %s: the lineage already exists", im.l.what())
	case im.b.writing || im.b.dropped:
		err = fmt.Errorf("import of %s: it is %w", im.l.what(), ErrBusy)
	default:
		im.b.writing = true
	}
	s.mu.Unlock()
	if err != nil {
		return p, err
	}
	defer func() {
		s.mu.Lock()
		im.b.writing = false
		s.mu.Unlock()
	}()
	if err := s.dropBranch(branch); err != nil { // remove the remains of an interrupted import
		return p, err
	}
	for _, r := range parts {
		if _, err := im.Add(ctx, r); err != nil {
			return p, errors.Join(err, s.dropBranch(branch)) // leave no data without progress
		}
	}
	if err := im.finishMetadata(); err != nil {
		return p, errors.Join(fmt.Errorf("import of %s: %w", im.l.what(), err), s.dropBranch(branch))
	}
	return *im.progress, nil
}

// Add imports the next layer: first the base layer, then delta layers that each start at or before the end of the
// previous ones. After an error, start a new Import.
func (im *Import) Add(ctx context.Context, r io.Reader) (Layer, error) {
	in := bufio.NewReaderSize(r, 64<<10)
	l, err := readLayer(in)
	if err != nil {
		return l, err
	}
	return l, im.add(ctx, l, in)
}

func (im *Import) add(ctx context.Context, l Layer, in *bufio.Reader) error {
	if im.err != nil {
		return im.err
	}
	err := im.accept(l)
	if err == nil {
		im.last = format.Prefix{}
		im.parts++
		im.l.Hi = max(im.l.Hi, l.Hi)
		err = im.tables(ctx, l, in)
	}
	if err != nil {
		im.err = fmt.Errorf("import of %s: %w", im.l.what(), err)
	}
	return im.err
}

// AddEmpty is equivalent to Add for a delta layer that has no version in (lo, hi].
func (im *Import) AddEmpty(lo, hi pg.LSN) error {
	l := im.l
	l.Delta, l.Lo, l.Hi, l.Shards, l.SegmentBlocks = true, lo, hi, im.s.opt.Shards, im.s.opt.SegmentBlocks
	if im.err == nil {
		im.err = im.accept(l)
	}
	if im.err == nil {
		im.l.Hi = max(im.l.Hi, hi)
	}
	return im.err
}

// accept checks that a layer belongs to the import and continues it, and records its header.
func (im *Import) accept(l Layer) error {
	sameChunk := im.l.Chunk == nil && l.Chunk == nil || im.l.Chunk != nil && l.Chunk != nil && *im.l.Chunk == *l.Chunk
	switch {
	case l.Shards != im.s.opt.Shards || l.SegmentBlocks != im.s.opt.SegmentBlocks:
		return fmt.Errorf("the layer is for %d shards and chunks of %d blocks, but this page store has %d and %d", l.Shards, l.SegmentBlocks, im.s.opt.Shards,
			im.s.opt.SegmentBlocks)
	case l.Branch != im.l.Branch || l.Metadata != im.l.Metadata || l.Unsharded || l.Shard != im.l.Shard || !sameChunk:
		return fmt.Errorf("the layer belongs to %s", l.what())
	case im.parts == 0 && l.Delta:
		return fmt.Errorf("the first layer is a delta from %s on", l.Lo)
	case im.parts > 0 && (!l.Delta || l.Lo > im.l.Hi):
		return fmt.Errorf("a layer that starts at %s cannot follow one that ends at %s", l.Lo, im.l.Hi)
	case l.Metadata && l.Progress == nil:
		return errors.New("the layer has no progress record for the lineage")
	}
	if im.parts == 0 {
		im.l.Lo, im.l.Pins = l.Lo, l.Pins
		im.brings, im.base = Coverage{Owned: true, Complete: true, From: l.Lo, pins: pinSetOf(l.Leased)}, l.Progress
	}
	if l.Metadata { // an earlier layer may come from a node that had fewer notes than the one that wrote the last
		im.noted = max(im.noted, l.Progress.NotedAfter())
	}
	im.progress = l.Progress
	return nil
}

func (im *Import) tables(ctx context.Context, l Layer, in *bufio.Reader) error {
	tables, versions := 0, uint64(0)
	for {
		tag, err := in.ReadByte()
		if err != nil {
			return truncated(err)
		}
		switch tag {
		case tagTable:
			n, err := im.table(ctx, l, in)
			if err != nil {
				return err
			}
			tables++
			versions += n
		case tagEnd:
			var want layerEnd
			if err := readJSON(in, &want); err != nil {
				return err
			}
			foot := make([]byte, 4+len(layerFoot))
			if _, err := io.ReadFull(in, foot); err != nil {
				return truncated(err)
			}
			if len(want.Tables) != tables || want.Versions != versions || string(foot[4:]) != layerFoot {
				return fmt.Errorf("%w: the layer has %d versions in %d tables, but its footer records %d in %d", format.ErrShape, versions, tables, want.Versions, len(want.Tables))
			}
			return nil
		default:
			return fmt.Errorf("%w: tag %#x", format.ErrShape, tag)
		}
	}
}

// AddFile is like Add, but imports one chunk from a layer of its whole shard. It reads only the tables that may contain
// the chunk. read must return the given byte range of the layer; AddFile closes the result.
func (im *Import) AddFile(ctx context.Context, f *LayerFile, read func(offset, length int64) io.ReadCloser) error {
	if im.err != nil {
		return im.err
	}
	l := f.Layer
	err := errors.New("the import is not for a chunk, or the layer is not a shard layer")
	if im.l.Chunk != nil && l.Chunk == nil {
		l.Chunk = im.l.Chunk
		err = im.accept(l)
	}
	if err == nil {
		im.last = format.Prefix{}
		im.parts++
		im.l.Hi = max(im.l.Hi, l.Hi)
		lo, hi := im.s.chunkRange(im.l.Branch, *im.l.Chunk)
		for _, p := range f.partsOf(*im.l.Chunk) {
			in := read(p.Offset, p.Length)
			_, err = im.take(ctx, &trimmer{im: im, l: l, lo: lo[:], hi: hi[:]}, p.Length, in, func() error { return nil })
			if err = errors.Join(err, in.Close()); err != nil {
				break
			}
		}
	}
	if err != nil {
		im.err = fmt.Errorf("import of %s: %w", im.l.what(), err)
	}
	return im.err
}

// partsOf returns the tables that may contain a chunk.
func (f *LayerFile) partsOf(chunk placement.Chunk) (list []layerPart) {
	lo, hi := chunks{f.SegmentBlocks, f.Shards}.chunkRange(f.Branch, chunk)
	for _, p := range f.parts {
		if bytes.Compare(p.Last, lo[:]) >= 0 && bytes.Compare(p.First, hi[:]) < 0 {
			list = append(list, p)
		}
	}
	return list
}

// ChunkBytes returns the number of bytes that Import.AddFile reads for a chunk.
func (f *LayerFile) ChunkBytes(chunk placement.Chunk) (n int64) {
	for _, p := range f.partsOf(chunk) {
		n += p.Length
	}
	return n
}

// table imports the next table of a layer's stream.
func (im *Import) table(ctx context.Context, l Layer, in *bufio.Reader) (versions uint64, err error) {
	n, err := readLength(in, maxTableBytes)
	if err != nil {
		return 0, err
	}
	t := &trimmer{im: im, l: l}
	return im.take(ctx, t, int64(n), in, func() error {
		tag, err := in.ReadByte()
		t.whole = tag == tagWhole
		return truncated(err)
	})
}

// take imports a table of size bytes. It calls read after it has consumed them.
func (im *Import) take(ctx context.Context, t *trimmer, size int64, in io.Reader, read func() error) (versions uint64, err error) {
	s := im.s
	name := s.fs.PathJoin(s.opt.Dir, ingestDir, fmt.Sprintf("layer-%d", s.imports.Add(1)))
	defer func() { err = errors.Join(err, s.discard(name+".in"), s.discard(name+".sst")) }()
	t.asIs = t.lo == nil && im.lacksAll(t.l)
	if err := s.spool(ctx, name+".in", in, size, t.asIs); err != nil {
		return 0, err
	}
	if err := read(); err != nil {
		return 0, err
	}
	if err := s.ballast.Room(2 * size); err != nil {
		return 0, fmt.Errorf("%w: %w", ErrFull, err)
	}
	if err := t.run(ctx, name+".in", name+".sst"); err != nil {
		return t.versions, err
	}
	if err := s.awaitCompactions(); err != nil {
		return t.versions, err
	}
	path := name + ".sst"
	if t.asIs {
		path = name + ".in"
	}
	return t.versions, im.commit(path, t.kept, func(n *cover, changed map[format.CoverKey]bool) {
		for _, k := range t.chunks {
			im.complete(n, changed, k)
		}
	})
}

// lacksAll reports whether the store needs every version in the layer. Its tables can then be ingested unchanged;
// rewriting them would double the cost of the import.
func (im *Import) lacksAll(l Layer) bool {
	c := im.b.cover.Load()
	lacks := func(have Coverage) bool { return l.Hi <= have.From && im.meets(have) }
	if l.Metadata {
		return l.Lo >= im.after // after is 0 for a new lineage
	}
	if im.l.Chunk != nil || !lacks(c.shard(im.l.Shard)) {
		return false
	}
	for k, have := range c.chunks {
		if placement.ShardOf(k, im.s.opt.Shards) == im.l.Shard && !lacks(have) {
			return false
		}
	}
	return true
}

// spool writes a table to a file.
func (s *Store) spool(ctx context.Context, path string, in io.Reader, size int64, durable bool) (err error) {
	f, err := s.fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	for size > 0 {
		if err := ctx.Err(); err != nil {
			return err
		}
		k, err := io.CopyN(f, in, min(1<<20, size))
		if size -= k; err != nil {
			return truncated(err)
		}
	}
	if durable {
		return f.Sync()
	}
	return nil
}

// meets reports whether the layers can be joined to the local versions. If those are incomplete, the layers must start
// no later than they do, and no later than WAL replay would after a crash.
func (im *Import) meets(have Coverage) bool {
	return have.Complete || min(have.From, im.resume) >= im.l.Lo
}

// complete marks a chunk as complete from the base layer's Lo, if the layers reach its local versions.
func (im *Import) complete(n *cover, changed map[format.CoverKey]bool, k placement.Chunk) {
	shard := n.shard(im.l.Shard)
	have := n.chunk(k, im.l.Shard)
	if im.l.Hi < have.From || !im.meets(have) || have.Complete && have.From <= im.l.Lo {
		return
	}
	if shard.Complete && im.brings.includes(shard) {
		delete(n.chunks, k)
	} else {
		n.chunks[k] = im.brings
	}
	changed[format.CoverKey{One: true, Chunk: k}] = true
}

// Finish durably extends the coverage of the shard or chunk back to the start of the base layer. It fails with
// ErrNotHere if the layers do not join the local versions, or if versions were removed during the import.
func (im *Import) Finish() error {
	if im.err != nil {
		return im.err
	}
	im.err = errors.New("the import has already finished")
	err := im.commit("", 0, func(n *cover, changed map[format.CoverKey]bool) {
		if im.l.Chunk != nil {
			im.complete(n, changed, *im.l.Chunk)
			return
		}
		have := n.shard(im.l.Shard)
		if have.From > im.l.Hi || !im.meets(have) {
			return
		}
		if !have.Complete || have.From > im.l.Lo {
			have = im.brings
			n.shards[im.l.Shard] = have
			changed[format.CoverKey{Shard: im.l.Shard}] = true
		}
		for k, c := range n.chunks {
			if placement.ShardOf(k, im.s.opt.Shards) != im.l.Shard || c.From > im.l.Hi || !im.meets(c) {
				continue
			}
			if im.brings.includes(have) || c.includes(have) {
				delete(n.chunks, k)
			} else if !c.Complete || c.From > im.l.Lo { // evicted, and the layers cover less than the shard does
				n.chunks[k] = im.brings
			}
			changed[format.CoverKey{One: true, Chunk: k}] = true
		}
	})
	if err != nil {
		return fmt.Errorf("import of %s: %w", im.l.what(), err)
	}
	have := im.s.Coverage(im.l.Branch, im.l.Shard)
	if im.l.Chunk != nil {
		have = im.s.ChunkCoverage(im.l.Branch, *im.l.Chunk)
	}
	if !im.meets(have) {
		return fmt.Errorf("import of %s: %w: the layers start at %s, after the local versions start at %s; drop the local data and own it again", im.l.what(), ErrNotHere,
			im.l.Lo, have.From)
	}
	if !have.answers(max(im.l.Lo, have.From)) {
		return fmt.Errorf("import of %s: %w: the layers extend only to %s, but local versions start after %s", im.l.what(), ErrNotHere, im.l.Hi, have.From)
	}
	return nil
}

// commit ingests a table atomically with the change of coverage, and then publishes that coverage.
func (im *Import) commit(path string, versions uint64, change func(n *cover, changed map[format.CoverKey]bool)) error {
	s, b := im.s, im.b
	s.covering.Lock()
	defer s.covering.Unlock()
	s.tables.Lock()
	defer s.tables.Unlock()
	var paths []string
	if versions > 0 {
		paths = append(paths, path)
	}
	old := b.cover.Load()
	var n *cover
	if !im.l.Metadata {
		for _, at := range s.ancestry().children(im.l.Branch) {
			if at < im.l.Lo && !slices.Contains(im.l.Pins, at) {
				return fmt.Errorf("%w: the layer lacks versions required by the lineage that forked at %s", ErrNotHere, at)
			}
		}
		if !im.have(old).Owned || b.shrunk[im.l.Shard] != im.shrunk || b.current() == nil {
			return fmt.Errorf("%w: shards or chunks were dropped during the import; import it again", ErrNotHere)
		}
		changed := map[format.CoverKey]bool{}
		c := old.clone(s.opt.Shards)
		change(c, changed)
		if len(changed) > 0 {
			n = c
			cover := s.fs.PathJoin(s.opt.Dir, ingestDir, "cover.sst")
			if err := s.writePairs(cover, c.sortedPairs(im.l.Branch, changed)); err != nil {
				return err
			}
			defer s.discard(cover)
			paths = append(paths, cover)
		}
	}
	if len(paths) == 0 {
		return nil
	}
	if err := s.ingest(paths...); err != nil {
		return fmt.Errorf("ingest table: %w", err)
	}
	s.changed()
	if n != nil {
		s.mu.Lock()
		b.cover.Store(n)
		b.reached(im.l.Lo)
		s.mu.Unlock()
	}
	return nil
}

// writePairs writes a table of a few pairs.
func (s *Store) writePairs(path string, list []pair) error {
	f, err := s.fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	w := newTable(s, &tableFile{f: f})
	pairs := format.PairWriter{Set: w.Set}
	for i := range list {
		if err == nil {
			err = pairs.Add(&list[i].p, 0, list[i].value)
		}
	}
	if err == nil {
		err = pairs.Finish()
	}
	if cerr := w.Close(); err == nil && cerr != nil {
		err = cerr
	}
	return err
}

// finishMetadata persists and publishes the progress, which creates the lineage.
func (im *Import) finishMetadata() error {
	s, b := im.s, im.b
	if im.progress == nil {
		return errors.New("no layer was added")
	}
	if p := im.progress; p.Fork != 0 {
		if parent := s.branch(p.Parent).current(); parent == nil || parent.Readable < p.Fork {
			return fmt.Errorf("%w: its parent, lineage %d, must reach %s first", ErrNoBranch, p.Parent, p.Fork)
		}
	}
	p := *im.progress
	p.Note, p.Copied, p.Noted = slices.Clone(p.Note), p.Resume, im.noted
	p.Forgotten = max(p.Forgotten, im.base.Forgotten)
	// The last layer may come from a node that still listed a pin that the base layer has dropped.
	p.Pins = slices.DeleteFunc(slices.Clone(p.Pins), func(at pg.LSN) bool { return !im.base.Retains(at) })
	bp := branchProgress{b: b, p: &p, high: p.Readable}
	v, err := bp.encode()
	if err != nil {
		return err
	}
	n := &cover{chunks: map[placement.Chunk]Coverage{}}
	list := []pair{{format.ProgressPrefix(im.l.Branch), v}, n.pair(im.l.Branch, format.CoverKey{Rest: true})}
	s.covering.Lock()
	defer s.covering.Unlock()
	if p.Fork != 0 { // the parent's reduced coverage must be durable before the child exists
		parent := s.branch(p.Parent)
		s.mu.Lock()
		parent.cutCoverage(p.Fork, s.opt.Shards)
		s.mu.Unlock()
		if err := s.flush(true); err != nil {
			return err
		}
	}
	s.tables.Lock()
	defer s.tables.Unlock()
	path := s.fs.PathJoin(s.opt.Dir, ingestDir, "cover.sst")
	if err := s.writePairs(path, list); err != nil {
		return err
	}
	defer s.discard(path)
	if err := s.ingest(path); err != nil {
		return err
	}
	s.changed()
	s.mu.Lock()
	defer s.mu.Unlock()
	b.mu.Lock()
	clear(b.sizes)
	b.mu.Unlock()
	b.cover.Store(n)
	b.high = p.Readable
	b.durable = &p
	s.rebuildAncestry(im.l.Branch, &p)
	b.progress.Store(&p)
	b.wake(false)
	im.progress = &p
	return nil
}
