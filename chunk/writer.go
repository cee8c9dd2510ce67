package chunk

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"everpage/chunk/format"
	"everpage/chunk/internal/blocklist"
	"everpage/chunk/internal/notable"
	"everpage/chunk/memtable"

	"everpage/cluster/placement"
	"everpage/redo"
	"everpage/wal/pg"
)

// This file implements Writer. Replaying WAL must produce the same versions, so all state is looked up as of the
// current record. One coverage applies to a whole record. A writer holds no lock between calls; it takes Store.mu to
// insert batches and to commit, and branchState.mu to update the size cache.

// Writer adds versions to a lineage. Calls must be in WAL order: each lsn is the end of a record, and never decreases.
// Arguments are copied. A Writer is not safe for concurrent use.
//
// After an error, close the writer, open a new one and replay the WAL from Progress.Resume.
type Writer struct {
	s      *Store
	b      *branchState
	err    error
	lsn    pg.LSN // of the last change
	high   pg.LSN // branchState.high when the writer was opened
	closed bool
	cover  *cover // as of the record at lsn
	recent [16]recentChunk

	// replay caches fork sizes as of lsn while stored WAL is being replayed. It is nil once lsn is beyond high; the
	// writer then uses branchState.sizes, which readers share.
	replay map[pg.RelFork]sizeEntry
	memo   sizeMemo
	groups map[pageGroup]*cachedGroup // see noteReplaced

	maxTime    pg.Timestamp // the running maximum of commit times
	hasMaxTime bool
	lastCommit Commit // the lineage's own last commit or abort; zero if none

	// Sizes and metadata objects are staged until the end of their record, which may change one several times. During
	// replay the LSN is already readable, and readers must not see intermediate values.
	held    []stagedValue
	heldAt  map[format.Prefix]int
	heldBuf []byte

	listed  blocklist.Builder
	counted counters
	batches
}

type stagedValue struct {
	p      format.Prefix
	kind   uint8
	off, n int // of Writer.heldBuf
}

// maxSearched is the largest number of staged values that is searched linearly.
const maxSearched = 8

// maxSizes limits the number of entries in the size cache.
const maxSizes = 1 << 18

// Writer opens a lineage for writing; the first commit creates it if necessary. It fails with ErrBusy if the lineage
// already has a writer. The caller may start at any record at or before Progress.Resume, and must then write all
// records in order.
func (s *Store) Writer(branch uint32) (*Writer, error) {
	b := s.branch(branch)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return nil, ErrClosed
	}
	if b.writing || b.dropped {
		return nil, fmt.Errorf("lineage %d is %w", branch, ErrBusy)
	}
	b.writing = true
	s.early = s.earlyLimit
	if b.mem == s.active {
		s.active.resumed = true
	}
	return &Writer{
		s:       s,
		b:       b,
		listed:  blocklist.Builder{Step: cmp.Or(s.opt.testListStep, blocklist.Step)},
		heldAt:  map[format.Prefix]int{},
		cover:   b.cover.Load(),
		high:    b.high,
		counted: b.counters(),
		batches: batches{full: cmp.Or(s.opt.testBatch, batchVersions)},
	}, nil
}

// Close releases the lineage without committing. Uncommitted changes stay invisible and must be written again. Close is
// idempotent.
func (w *Writer) Close() {
	if w.closed {
		return
	}
	w.closed = true
	w.end()
	// A partly written record will be replayed, and replay does not update the shared size cache.
	w.b.mu.Lock()
	w.b.sizes = map[pg.RelFork]sizeEntry{}
	w.b.mu.Unlock()
	w.s.mu.Lock()
	w.b.writing = false
	w.s.mu.Unlock()
	if w.err == nil {
		w.err = ErrClosed
	}
}

// forget removes p from the size cache if it is a fork's size. branchState.mu must be held.
func (w *Writer) forget(p *format.Prefix) {
	if p.Class() == format.ClassSize {
		delete(w.b.sizes, p.PageKey().RelFork)
	}
}

// at moves the writer to a record's end LSN.
func (w *Writer) at(lsn pg.LSN) error {
	if w.err != nil {
		return w.err
	}
	if lsn == w.lsn && lsn != 0 {
		return nil
	}
	if p := w.b.current(); p != nil && p.Fork != 0 && lsn <= p.Fork {
		return w.fail(fmt.Errorf("lineage %d: change at %s precedes its fork from lineage %d at %s", w.b.num, lsn, p.Parent, p.Fork))
	}
	if lsn < w.lsn || lsn == 0 {
		return w.fail(fmt.Errorf("lineage %d: change at %s follows one at %s: changes must be written in WAL order", w.b.num, lsn, w.lsn))
	}
	if err := w.flushStaged(); err != nil {
		return err
	}
	w.lsn = lsn
	w.b.at.Store(uint64(lsn)) // must precede loading the coverage; see Store.own
	w.cover = w.b.cover.Load()
	if lsn <= w.high {
		if w.replay == nil {
			w.replay = map[pg.RelFork]sizeEntry{}
			w.memo.clear()
		}
	} else if w.replay != nil {
		w.replay = nil
		w.memo.clear()
	}
	if len(w.replay) > maxSizes {
		clear(w.replay)
		w.memo.clear()
	} else if len(w.b.sizes) > maxSizes {
		w.b.mu.Lock()
		clear(w.b.sizes)
		w.b.mu.Unlock()
		w.memo.clear()
	}
	if w.listed.Due(lsn) {
		if list := w.listed.Next(lsn); list != nil {
			return w.Meta(blocklist.MetaKind, blocklist.ID(lsn), lsn, list)
		}
	}
	return nil
}

func (w *Writer) fail(err error) error {
	if w.err == nil {
		w.err = err
	}
	return err
}

// stage buffers a metadata value until the end of the record, and returns n bytes for its content.
func (w *Writer) stage(p *format.Prefix, kind uint8, n int) []byte {
	h := stagedValue{p: *p, kind: kind, off: len(w.heldBuf), n: n}
	if i := w.stagedAt(p); i >= 0 {
		w.held[i] = h
	} else {
		w.held = append(w.held, h)
	}
	w.heldBuf = append(w.heldBuf, make([]byte, n)...)
	return w.heldBuf[h.off:]
}

// stagedAt returns the index of an object's staged value, or -1. Most records stage one or two, which need no map.
func (w *Writer) stagedAt(p *format.Prefix) int {
	if len(w.held) <= maxSearched {
		return slices.IndexFunc(w.held, func(h stagedValue) bool { return h.p == *p })
	}
	for i := len(w.heldAt); i < len(w.held); i++ {
		w.heldAt[w.held[i].p] = i
	}
	if i, ok := w.heldAt[*p]; ok {
		return i
	}
	return -1
}

// flushStaged moves the staged values to the batch.
func (w *Writer) flushStaged() error {
	if len(w.held) == 0 {
		return nil
	}
	for i := range w.held {
		h := &w.held[i]
		if err := w.put(&h.p, h.kind, Origin{}, h.n, func(b []byte) { copy(b, w.heldBuf[h.off:]) }); err != nil {
			return err
		}
	}
	w.held, w.heldBuf = w.held[:0], w.heldBuf[:0]
	if len(w.heldAt) > 0 {
		clear(w.heldAt)
	}
	return nil
}

// put stores one version; fill writes its content.
func (w *Writer) put(p *format.Prefix, kind uint8, origin Origin, n int, fill func(b []byte)) error {
	if n > memtable.MaxValue-format.ValueOver {
		return w.fail(fmt.Errorf("lineage %d: %s at %s has %d bytes, more than the page store's limit", w.b.num, p.String(), w.lsn, n)) // passing p would make it escape
	}
	if _, content := w.batch().add(p, kind, origin, w.lsn, n); fill != nil {
		fill(content)
	}
	return w.handIfFull()
}

// Keeps advances the writer to lsn, and reports whether that record's version of the page will be stored. If not, Image
// or Delta must still be called to maintain the metadata, but the content is ignored.
func (w *Writer) Keeps(key pg.PageKey, lsn pg.LSN) (bool, error) {
	if err := w.at(lsn); err != nil {
		return false, err
	}
	return w.chunkOf(&key).kept, nil
}

// recentChunk caches a chunk's key prefix and ownership. Most WAL touches few chunks.
type recentChunk struct {
	cover  *cover // from which kept was computed
	kept   bool
	fork   pg.RelFork
	first  pg.BlockNumber
	blocks uint32
	prefix format.Prefix // of one of its pages
	shard  placement.Shard
	writes uint64 // not yet added to Store.shardWrites
}

// chunkOf finds a page's chunk. The result is valid until the next call.
func (w *Writer) chunkOf(key *pg.PageKey) *recentChunk {
	c := &w.recent[(key.Rel+uint32(key.Fork)*5)%uint32(len(w.recent))]
	if c.cover == w.cover && sameFork(&c.fork, &key.RelFork) && key.Block >= c.first && key.Block-c.first < c.blocks {
		return c
	}
	chunk, blocks := placement.ChunkOf(*key, w.s.opt.SegmentBlocks), w.s.opt.SegmentBlocks
	if _, slru := key.SLRU(); slru {
		blocks = pg.SLRUPagesPerSegment
	}
	shard := placement.ShardOf(chunk, w.s.opt.Shards)
	kept := w.cover.rest.Owned
	if w.cover.shards != nil {
		kept = w.cover.shard(shard).Owned || w.cover.chunks[chunk].Owned
	}
	w.publishWrites(c)
	*c = recentChunk{w.cover, kept, key.RelFork, chunk.Segment * blocks, blocks, format.PagePrefix(w.b.num, shard, *key), shard, 0}
	return c
}

// sameFork compares field by field, because a wide load of recently written fields stalls store forwarding.
func sameFork(a, b *pg.RelFork) bool {
	return a.Rel == b.Rel && a.Spc == b.Spc && a.Fork == b.Fork && a.DB == b.DB
}

// page stores a version with content b if the page is owned. For an image, b is the raw page. A suspect page is added
// to the damage index whether it is owned or not.
func (w *Writer) page(key *pg.PageKey, kind VersionKind, origin Origin, b []byte, suspect bool) error {
	if suspect {
		if err := mark(w, *key, origin); err != nil {
			return err
		}
	}
	if key.Fork == pg.MainFork && key.Spc != 0 {
		w.listed.Add(key.Rel, key.Block)
	}
	c := w.chunkOf(key)
	c.countWrite(kind)
	if !c.kept {
		return nil
	}
	if len(b) > batchBytes { // put enforces the size limit
		p := w.s.pagePrefix(w.b.num, *key)
		return w.put(&p, uint8(kind), origin, len(b), func(v []byte) { copy(v, b) })
	}
	p, content := w.batch().add(&c.prefix, uint8(kind), origin, w.lsn, len(b))
	p.SetBlock(key.Block)
	copy(content, b)
	return w.handIfFull()
}

func (w *Writer) checkKey(key pg.PageKey) error {
	if key.Block == pg.InvalidBlock {
		return w.fail(fmt.Errorf("lineage %d: change of %s at %s: invalid block number", w.b.num, key, w.lsn))
	}
	if key.Spc == 0 && (key.Rel != 0 || key.Fork != 0) {
		return w.fail(fmt.Errorf("lineage %d: change of %s at %s: invalid tablespace 0", w.b.num, key, w.lsn))
	}
	return nil
}

// Image stores a full image of a page, and extends the fork if needed.
func (w *Writer) Image(key pg.PageKey, lsn pg.LSN, origin Origin, page pg.Page) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	if w.chunkOf(&key).kept && len(page) != pg.BlockSize {
		return w.fail(fmt.Errorf("lineage %d: image of %s at %s has %d bytes, expected %d", w.b.num, key, lsn, len(page), pg.BlockSize))
	}
	if err := w.checkKey(key); err != nil {
		return err
	}
	if err := w.grow(key); err != nil {
		return err
	}
	if err := w.noteReplaced(key); err != nil {
		return err
	}
	return w.page(&key, KindImage, origin, page, false)
}

// Delta stores a change that the Redoer applies when the page is read. base determines how a missing page is treated.
func (w *Writer) Delta(key pg.PageKey, lsn pg.LSN, origin Origin, base Base, delta []byte) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	if base == BaseRequired && w.memo.holds(&key) { // the common case
		return w.page(&key, KindDelta, origin, delta, false)
	}
	suspect := base&Suspect != 0
	base &^= Suspect
	if err := w.checkKey(key); err != nil {
		return err
	}
	kind := KindDelta
	switch {
	case base == BaseInit:
		kind = KindInit
		if err := w.noteReplaced(key); err != nil {
			return err
		}
	case base == BaseZeroed || key.Spc == 0:
		kind = KindZeroed
	case base == BaseOptional:
		kind = KindOptional
	}
	if kind == KindInit || kind == KindZeroed {
		if err := w.grow(key); err != nil {
			return err
		}
		return w.page(&key, kind, origin, delta, suspect)
	}
	e, err := w.size(key.RelFork)
	if err != nil {
		return err
	}
	if e.exists && key.Block < e.blocks {
		return w.page(&key, kind, origin, delta, suspect)
	}
	if kind == KindOptional {
		return nil
	}
	// An invalid-page reference. The fork does not grow, and a later truncation or drop cuts off the marker.
	if !e.exists {
		if err := w.setSize(key.RelFork, sizeEntry{op: sizeAbsent, link: e.lastShrink()}); err != nil {
			return err
		}
	}
	return w.page(&key, KindMissing, origin, nil, true)
}

// Damaged marks the page's content as unknown from lsn until its next base version, and extends the fork if needed.
func (w *Writer) Damaged(key pg.PageKey, lsn pg.LSN, origin Origin, reason string) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	if err := w.checkKey(key); err != nil {
		return err
	}
	if err := w.grow(key); err != nil {
		return err
	}
	return w.page(&key, KindDamaged, origin, []byte(reason), true)
}

// mark adds a page to the damage index.
func mark(w *Writer, key pg.PageKey, origin Origin) error {
	p := format.DamagePrefix(w.b.num, key)
	return w.put(&p, 1, origin, 0, nil)
}

// Meta stores a version of a metadata object. A nil value deletes the object; an empty one does not.
func (w *Writer) Meta(kind redo.MetaKind, id [2]uint32, lsn pg.LSN, value []byte) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	p := metaPrefix(w.b.num, kind, id)
	k := uint8(metaSet)
	if value == nil {
		k = metaGone
	}
	if len(value) > memtable.MaxValue-format.ValueOver {
		return w.fail(fmt.Errorf("lineage %d: %s at %s has %d bytes, more than the page store's limit", w.b.num, p, lsn, len(value)))
	}
	if kind == notable.MetaKind { // written once for each record, so it needs no staging
		_, content := w.batch().add(&p, k, Origin{}, lsn, len(value))
		copy(content, value)
		return w.handIfFull()
	}
	copy(w.stage(&p, k, len(value)), value)
	return nil
}

// Transaction adds a commit or an abort to the commit index. start and lsn are the record's start and end.
func (w *Writer) Transaction(end redo.TransactionEnd, start, lsn pg.LSN) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	p := format.CommitPrefix(w.b.num)
	if !w.hasMaxTime {
		if err := w.gathered(); err != nil {
			return err
		}
		r, err := w.s.reader()
		if err != nil {
			return w.fail(err)
		}
		v, ok, err := r.newest(&p, lsn-1)
		w.maxTime = minTimestamp
		if err == nil && ok {
			var e commitEntry
			if e, err = getCommit(v.lsn, v.value); err == nil {
				w.maxTime = e.maxTime
			}
			if e.End > r.ancestry[w.b.num].at {
				w.lastCommit = e.Commit
			}
		}
		r.release()
		if err != nil {
			return w.fail(err)
		}
		w.hasMaxTime = true
	}
	w.maxTime = max(w.maxTime, end.Time)
	e := commitEntry{Commit: Commit{TransactionEnd: end, Start: start, End: lsn}, maxTime: w.maxTime}
	_, entry := w.batch().add(&p, commitKind, Origin{}, lsn, commitBody)
	e.put(entry)
	if w.lastCommit.End == 0 || !sameXIDSpan(&w.lastCommit, &e.Commit) {
		p = format.XIDPrefix(w.b.num, end.XID)
		_, again := w.batch().add(&p, commitKind, Origin{}, lsn, commitBody)
		copy(again, entry)
	}
	w.lastCommit = e.Commit
	return w.handIfFull()
}

// RestorePoint stores a named restore point. start and lsn are the record's start and end.
func (w *Writer) RestorePoint(name string, time pg.Timestamp, start, lsn pg.LSN) error {
	if err := w.at(lsn); err != nil {
		return err
	}
	p := restorePrefix(w.b.num, name)
	return w.put(&p, restoreKind, Origin{}, restoreBody+len(name), func(b []byte) {
		binary.LittleEndian.PutUint64(b, uint64(time))
		binary.LittleEndian.PutUint64(b[8:], uint64(start))
		copy(b[restoreBody:], name)
	})
}

// Commit makes all changes up to p.Readable visible. They become durable with the next flush. It blocks while the
// memtables are full, and fails with ErrFull if they cannot be flushed.
//
// Start, Readable and Resume never decrease, and Consistent and Unproven keep their first nonzero values. For an
// existing lineage, Parent, Fork, Unsharded, Horizon, Pins and Copied are ignored. The store retains p.Tracker and
// p.Unredone, which must not be modified afterwards.
func (w *Writer) Commit(p Progress) error {
	if w.err != nil {
		return w.err
	}
	if err := w.flushStaged(); err != nil {
		return err
	}
	if err := w.gathered(); err != nil {
		return err
	}
	for i := range w.recent {
		w.publishWrites(&w.recent[i])
	}
	if err := w.s.commit(w.b, p, &w.counted); err != nil {
		return w.fail(err)
	}
	return nil
}
