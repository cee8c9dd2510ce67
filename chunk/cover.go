package chunk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	"everpage/chunk/format"

	"everpage/cluster/placement"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file tracks coverage. A store keeps all metadata of a lineage, but only the pages of the shards that it owns.
// Coverage is recorded for each shard, and for each chunk that differs from its shard.
//
// Coverage never claims more than is stored: it grows after the data is added, and shrinks, durably, before the data is
// deleted. Changes hold Store.covering and Store.mu. Reads validate it without a lock; see Store.view.

// Coverage describes which versions of a shard or chunk are stored locally. The zero value means none.
type Coverage struct {
	Owned bool // new versions are stored as WAL is ingested
	// If Complete is set, the store has all versions that reads at or after From need. Otherwise it has only the
	// versions after From.
	Complete bool
	From     pg.LSN
	pins     pinSet // LSNs below From at which reads are also complete
}

// answers reports whether local versions suffice for reads at an LSN.
func (c Coverage) answers(at pg.LSN) bool {
	return c.Owned && c.Complete && (at >= c.From || c.pins.has(at))
}

// limit returns the LSN at or below which a read must not use local versions, or 0 if it may use all of them.
func (c Coverage) limit(at pg.LSN) pg.LSN {
	if c.answers(at) {
		return 0
	}
	if !c.Owned {
		return at
	}
	return min(at, c.From)
}

// cover is the coverage of a lineage. It is immutable once published, so comparing pointers detects a change.
type cover struct {
	rest   Coverage   // applies to all shards if shards is nil
	shards []Coverage // by shard
	chunks map[placement.Chunk]Coverage
}

// everything is the default coverage: all shards are owned and complete.
var everything = &cover{rest: Coverage{Owned: true, Complete: true}}

func (c *cover) shard(s placement.Shard) Coverage {
	if c.shards == nil {
		return c.rest
	}
	return c.shards[s]
}

func (c *cover) chunk(chunk placement.Chunk, s placement.Shard) Coverage {
	if len(c.chunks) > 0 {
		if k, ok := c.chunks[chunk]; ok {
			return k
		}
	}
	return c.shard(s)
}

func (c *cover) clone(shards uint32) *cover {
	n := &cover{rest: c.rest, shards: slices.Clone(c.shards), chunks: maps.Clone(c.chunks)}
	if n.shards == nil {
		n.shards = slices.Repeat([]Coverage{c.rest}, int(shards))
	}
	if n.chunks == nil {
		n.chunks = map[placement.Chunk]Coverage{}
	}
	return n
}

// forget removes the entries for individual chunks of a shard, and adds their keys to changed.
func (c *cover) forget(s placement.Shard, shards uint32, changed map[format.CoverKey]bool) {
	for k := range c.chunks {
		if placement.ShardOf(k, shards) == s {
			delete(c.chunks, k)
			changed[format.CoverKey{Chunk: k, One: true}] = true
		}
	}
}

// NotHereError reports that a read needs versions that are not stored locally.
type NotHereError struct {
	Branch uint32
	Key    pg.PageKey
	Shard  placement.Shard
	At     pg.LSN
	Have   Coverage // of the page's chunk
}

// Error describes the page, its shard, the LSN and the local coverage.
func (e *NotHereError) Error() string {
	what := "this node has no replica of that shard"
	switch {
	case e.Have.Owned && e.Have.Complete:
		what = fmt.Sprintf("this node has its versions only from %s on", e.Have.From)
	case e.Have.Owned:
		what = fmt.Sprintf("this node has only its changes after %s so far", e.Have.From)
	}
	return fmt.Sprintf("lineage %d at %s: %s of shard %d: %v: %s", e.Branch, e.At, e.Key, e.Shard, ErrNotHere, what)
}

// Is reports whether target is ErrNotHere.
func (e *NotHereError) Is(target error) bool { return target == ErrNotHere }

// Coverage returns the coverage of a shard. Individual chunks may differ; see ChunkCoverage and Since.
func (s *Store) Coverage(branch uint32, shard placement.Shard) Coverage {
	if uint32(shard) >= s.opt.Shards {
		return Coverage{}
	}
	if b, ok := s.branches.Load(branch); ok {
		return b.(*branchState).cover.Load().shard(shard)
	}
	return Coverage{}
}

// ChunkCoverage returns the coverage of one chunk.
func (s *Store) ChunkCoverage(branch uint32, chunk placement.Chunk) Coverage {
	if b, ok := s.branches.Load(branch); ok {
		return b.(*branchState).cover.Load().chunk(chunk, placement.ShardOf(chunk, s.opt.Shards))
	}
	return Coverage{}
}

func (s *Store) checkShards(shards []placement.Shard) error {
	for _, k := range shards {
		if uint32(k) >= s.opt.Shards {
			return fmt.Errorf("shard %d does not exist: there are %d shards", k, s.opt.Shards)
		}
	}
	return nil
}

// Own starts storing new versions of the given shards, and returns the highest Coverage.From among them. Older versions
// must be supplied by an Import. Shards that are already owned are unchanged. It fails with ErrBusy if a shard is being
// dropped.
//
// The change becomes durable with the next flush, so the call may have to be repeated after a crash.
func (s *Store) Own(branch uint32, shards ...placement.Shard) (from pg.LSN, err error) {
	if err := s.checkShards(shards); err != nil {
		return 0, err
	}
	keys := make([]format.CoverKey, len(shards))
	for i, k := range shards {
		keys[i].Shard = k
	}
	return s.own(branch, keys...)
}

// own implements Own and OwnChunk.
func (s *Store) own(branch uint32, keys ...format.CoverKey) (from pg.LSN, err error) {
	b := s.branch(branch)
	s.covering.Lock()
	defer s.covering.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	p := b.current()
	switch {
	case s.closing:
		return 0, ErrClosed
	case p == nil || b.dropped:
		return 0, fmt.Errorf("lineage %d: %w", branch, ErrNoBranch)
	}
	old := b.cover.Load()
	var fresh []format.CoverKey
	for _, k := range keys {
		shard, have := k.Shard, old.shard(k.Shard)
		if k.One {
			shard = placement.ShardOf(k.Chunk, s.opt.Shards)
			have = old.chunk(k.Chunk, shard)
		}
		if have.Owned {
			from = max(from, have.From)
			continue
		}
		if s.dropping[shardOf{branch, shard}] {
			return 0, fmt.Errorf("lineage %d: shard %d, or a chunk of it, is being dropped: %w", branch, shard, ErrBusy)
		}
		fresh = append(fresh, k)
	}
	if len(fresh) == 0 {
		return from, nil
	}
	// The writer may still be filtering a record by the old coverage. Publish ownership without claiming any version,
	// then load the writer's LSN: all later records see the new coverage.
	set := func(at pg.LSN) {
		n, have := old.clone(s.opt.Shards), Coverage{Owned: true, From: at}
		for _, k := range fresh {
			if k.One {
				n.chunks[k.Chunk] = have
			} else {
				n.shards[k.Shard] = have
			}
			b.coverDirty[k] = true
		}
		b.cover.Store(n)
	}
	set(^pg.LSN(0))
	at := max(b.high, pg.LSN(b.at.Load()), p.Readable, p.Resume)
	b.reached(at)
	if p.onlyHeaderUpTo(at) { // layers end at Resume, and could not complete the shard until more WAL arrives
		at = p.Resume
	}
	set(at)
	b.dirty = true
	return max(from, at), nil
}

// onlyHeaderUpTo reports whether nothing but the header of a WAL page lies between Resume and a later LSN.
func (p *Progress) onlyHeaderUpTo(at pg.LSN) bool {
	return p.Resume%pg.BlockSize == 0 && p.Resume >= max(p.Start, p.Fork, 1) && at == p.Readable && wal.Reaches(p.Resume, at)
}

// reached records that imports may add versions up to at. An import begins with a flush, so the persisted highest LSN
// is never below a stored version, even if the writer has stored nothing that recent. Store.mu must be held.
func (b *branchState) reached(at pg.LSN) {
	if at > b.reach && at != ^pg.LSN(0) {
		b.reach = at
		b.dirty = b.dirty || b.current() != nil
	}
}

// Disown stops storing versions of the given shards and of their individually owned chunks, and stops serving them. The
// change becomes durable with the next flush. DropShard frees the space.
func (s *Store) Disown(branch uint32, shards ...placement.Shard) error {
	if err := s.checkShards(shards); err != nil {
		return err
	}
	b := s.branch(branch)
	s.covering.Lock()
	defer s.covering.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return ErrClosed
	}
	if b.current() == nil || b.dropped {
		return fmt.Errorf("lineage %d: %w", branch, ErrNoBranch)
	}
	n := b.cover.Load().clone(s.opt.Shards)
	for _, k := range shards {
		n.forget(k, s.opt.Shards, b.coverDirty)
		n.shards[k] = Coverage{}
		b.coverDirty[format.CoverKey{Shard: k}] = true
		b.shrink(k)
	}
	b.cover.Store(n)
	b.dirty = true
	return nil
}

type shardOf struct {
	branch uint32
	shard  placement.Shard
}

// DropShard deletes the pages of a shard. It fails if the shard or one of its chunks is owned, and with ErrBusy during
// another drop or eviction in the shard.
func (s *Store) DropShard(branch uint32, shard placement.Shard) error {
	if err := s.checkShards([]placement.Shard{shard}); err != nil {
		return err
	}
	b := s.branch(branch)
	id := shardOf{branch, shard}
	s.mu.Lock()
	switch {
	case s.closing:
		s.mu.Unlock()
		return ErrClosed
	case s.dropping[id]:
		s.mu.Unlock()
		return fmt.Errorf("could not drop shard %d of lineage %d: it is already being dropped: %w", shard, branch, ErrBusy)
	case b.current() != nil && b.cover.Load().shard(shard).Owned:
		s.mu.Unlock()
		return fmt.Errorf("cannot drop shard %d of lineage %d: this node owns it; disown it first", shard, branch)
	}
	if b.current() != nil {
		if k, any := b.cover.Load().ownsOther(shard, s.opt.Shards); any {
			s.mu.Unlock()
			return fmt.Errorf("cannot drop shard %d of lineage %d: this node owns its chunk %s; drop that first", shard, branch, k)
		}
	}
	s.dropping[id] = true
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		delete(s.dropping, id)
		s.mu.Unlock()
	}()
	// Persist the loss of ownership before deleting data, and flush the memtables so that the deletion covers them.
	if err := s.flush(true); err != nil {
		return err
	}
	lo, hi := format.ShardRange(branch, shard)
	if err := s.excise(lo, hi); err != nil {
		return fmt.Errorf("could not drop shard %d of lineage %d: %w", shard, branch, err)
	}
	return nil
}

// Kinds and length of the values of format.ClassCoverage.
const (
	coverGone = 2 // tombstone: the chunk has its shard's coverage again
	coverSet  = 1
	coverBody = 1 + 8 // flags and From; the pins follow
)

// pair is a key of LSN 0 with its sealed value.
type pair struct {
	p     format.Prefix
	value []byte
}

// pair encodes one entry of the coverage.
func (c *cover) pair(branch uint32, k format.CoverKey) pair {
	p := k.Prefix(branch)
	var e Coverage
	kind := byte(coverSet)
	switch {
	case k.Rest:
		e = c.rest
	case k.One:
		var ok bool
		if e, ok = c.chunks[k.Chunk]; !ok {
			kind = coverGone
		}
	default:
		e = c.shard(k.Shard)
	}
	v := make([]byte, format.ValueOver+coverBody+len(e.pins))
	v[0] = kind
	if e.Owned {
		v[format.ValueHead] |= 1
	}
	if e.Complete {
		v[format.ValueHead] |= 2
	}
	binary.LittleEndian.PutUint64(v[format.ValueHead+1:], uint64(e.From))
	copy(v[format.ValueHead+coverBody:], e.pins)
	format.Seal(p.AppendKey(nil, 0), v)
	return pair{p: p, value: v}
}

func getCoverage(v []byte) (c Coverage, gone bool, err error) {
	b := format.Body(v)
	if len(b) < coverBody || (len(b)-coverBody)%pinBytes != 0 || b[0] > 3 || v[0] != coverSet && v[0] != coverGone {
		return c, false, format.ErrShape
	}
	return Coverage{Owned: b[0]&1 != 0, Complete: b[0]&2 != 0, From: pg.LSN(binary.LittleEndian.Uint64(b[1:])), pins: pinSet(b[coverBody:])}, v[0] == coverGone, nil
}

// sortedPairs lists the pairs of changed coverage in key order.
func (c *cover) sortedPairs(branch uint32, changed map[format.CoverKey]bool) []pair {
	out := make([]pair, 0, len(changed))
	for k := range changed {
		out = append(out, c.pair(branch, k))
	}
	slices.SortFunc(out, func(x, y pair) int { return x.p.Compare(&y.p) })
	return out
}

// loadCoverage loads the coverage of all lineages during Open. applyLoadedCoverage must follow.
func (s *Store) loadCoverage(r *reader) error {
	lo, hi := format.MakePrefix(format.ClassCoverage, 0, 0, 0, 0, 0, 0), format.MakePrefix(format.ClassCoverage+1, 0, 0, 0, 0, 0, 0)
	return r.each(lo, hi, 0, func(p *format.Prefix, v version) error {
		e, gone, err := getCoverage(v.value)
		if err != nil {
			return r.corrupt(p, 0, err)
		}
		b := s.branch(p.Branch())
		n := b.cover.Load()
		if n == everything {
			n = n.clone(s.opt.Shards)
			n.shards = nil
			b.cover.Store(n)
		}
		switch k := format.CoverKeyOf(p); { // n has no readers yet
		case gone:
		case k.Rest:
			n.rest = e
		case k.One:
			n.chunks[k.Chunk] = e
		case uint32(k.Shard) < s.opt.Shards:
			if b.loaded == nil {
				b.loaded = map[placement.Shard]Coverage{}
			}
			b.loaded[k.Shard] = e
		default:
			return r.corrupt(p, 0, errors.New("the shard does not exist"))
		}
		return nil
	})
}

// applyLoadedCoverage overlays the loaded entries of individual shards on the lineage's default.
func (b *branchState) applyLoadedCoverage(shards uint32) {
	old := b.cover.Load()
	if len(b.loaded) == 0 && len(old.chunks) == 0 {
		return
	}
	n := old.clone(shards)
	for k, e := range b.loaded {
		n.shards[k] = e
		b.reached(e.From)
	}
	for _, c := range n.chunks {
		b.reached(c.From)
	}
	b.cover.Store(n)
	b.loaded = nil
}
