package chunk

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/cpu"

	"everpage/chunk/activity"
	"everpage/chunk/format"

	"github.com/cockroachdb/pebble/v2"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file keeps the in-memory state of each lineage, and commits, loads and drops lineages. A lineage exists once it
// has a Progress. Data without one is left over from an interrupted operation, and Open deletes it. Changes take
// Store.mu; deleting a lineage's data also takes Store.tables.

// branchState is the in-memory state of one lineage.
type branchState struct {
	num      uint32
	id       uint64                       // page cache key; never reused, even by another store
	progress atomic.Pointer[Progress]     // replaced under Store.mu; nil before the first commit
	cover    atomic.Pointer[cover]        // replaced under Store.covering and Store.mu
	at       atomic.Uint64                // LSN of the writer's current or last record
	shrunk   map[placement.Shard]uint64   // counts removals, which invalidate imports; guarded by Store.covering
	loaded   map[placement.Shard]Coverage // used only during Open

	mu    sync.RWMutex             // guards sizes; the writer, which alone modifies it, reads without the lock
	sizes map[pg.RelFork]sizeEntry // latest sizes of recently written forks

	_ cpu.CacheLinePad // the writer uses the fields above for each record, its batches those below on another core

	// The remaining fields are guarded by Store.mu.
	durable *Progress  // the progress that was flushed last
	high    pg.LSN     // highest LSN that a writer has stored, even if uncommitted
	reach   pg.LSN     // highest LSN up to which versions were or may be imported
	mem     *flushable // memtable that received the last version
	runLSN  pg.LSN     // that version's LSN
	before  pg.LSN     // value of high when mem received its first version of this lineage
	writing bool       // a Writer or an import has exclusive use of the lineage
	dropped bool
	dirty   bool // progress or coverage changed since the last freeze
	waiting []waiter
	demand  demand

	coverDirty map[format.CoverKey]bool // coverage that changed since the last freeze

	minute *activity.Minute // committed statistics of the current minute, or nil
}

type waiter struct {
	lsn  pg.LSN
	done chan struct{}
}

type branchProgress struct {
	b      *branchState
	p      *Progress
	high   pg.LSN
	minute *activity.Unfinished
}

// storedProgress is the persistent form of Progress, encoded as JSON.
type storedProgress struct {
	Progress
	High   pg.LSN
	Minute *activity.Unfinished `json:",omitempty"`
}

func (b *branchState) current() *Progress { return b.progress.Load() }

// branch returns the state of a lineage. For an unknown number it creates one without progress.
func (s *Store) branch(num uint32) *branchState {
	if b, ok := s.branches.Load(num); ok {
		return b.(*branchState)
	}
	fresh := &branchState{num: num, id: s.ids.Add(1)<<32 | uint64(num), sizes: map[pg.RelFork]sizeEntry{}, shrunk: map[placement.Shard]uint64{}, coverDirty: map[format.CoverKey]bool{}}
	fresh.cover.Store(everything)
	b, _ := s.branches.LoadOrStore(num, fresh)
	return b.(*branchState)
}

// Branches returns the sharded lineages in ascending order. See also [Unsharded].
func (s *Store) Branches() []uint32 { return listBranches(s, false) }

func listBranches(s *Store, unsharded bool) []uint32 {
	var out []uint32
	s.branches.Range(func(k, v any) bool {
		if p := v.(*branchState).current(); p != nil && p.Unsharded == unsharded {
			out = append(out, k.(uint32))
		}
		return true
	})
	slices.Sort(out)
	return out
}

// Progress returns the committed progress of a lineage, which after Open equals the durable one. ok is false if the
// lineage does not exist. The caller must not modify the slices and pointers in the result.
func (s *Store) Progress(branch uint32) (p Progress, ok bool) {
	if b, ok := s.branches.Load(branch); ok {
		if p := b.(*branchState).current(); p != nil {
			return *p, true
		}
	}
	return Progress{}, false
}

// Durable returns the progress that would survive a crash. ok is false if the lineage was never flushed.
func (s *Store) Durable(branch uint32) (p Progress, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if b, ok := s.branches.Load(branch); ok && b.(*branchState).durable != nil {
		return *b.(*branchState).durable, true
	}
	return Progress{}, false
}

// Wait blocks until the lineage's Progress.Readable reaches lsn. The lineage need not exist yet. It fails with the
// context's error, or with ErrClosed if the store is closed or the lineage is dropped.
func (s *Store) Wait(ctx context.Context, branch uint32, lsn pg.LSN) error {
	b := s.branch(branch)
	if p := b.current(); p != nil && p.Readable >= lsn {
		return nil
	}
	w := waiter{lsn: lsn, done: make(chan struct{})}
	s.mu.Lock()
	if p := b.current(); p != nil && p.Readable >= lsn {
		s.mu.Unlock()
		return nil
	}
	if s.closing || b.dropped {
		s.mu.Unlock()
		return ErrClosed
	}
	b.waiting = append(b.waiting, w)
	b.demand.raise()
	s.mu.Unlock()
	select {
	case <-w.done:
		if p := b.current(); p != nil && p.Readable >= lsn {
			return nil
		}
		return ErrClosed
	case <-ctx.Done():
		s.mu.Lock()
		b.waiting = slices.DeleteFunc(b.waiting, func(x waiter) bool { return x.done == w.done })
		s.mu.Unlock()
		at := pg.LSN(0)
		if p := b.current(); p != nil {
			at = p.Readable
		}
		return fmt.Errorf("waiting for %s on lineage %d, which has reached %s: %w", lsn, branch, at, ctx.Err())
	}
}

// wake releases the waiters whose LSN is readable, or all of them. Store.mu must be held.
func (b *branchState) wake(all bool) {
	if len(b.waiting) == 0 {
		return
	}
	var reached pg.LSN
	if p := b.current(); p != nil {
		reached = p.Readable
	}
	b.waiting = slices.DeleteFunc(b.waiting, func(w waiter) bool {
		if all || w.lsn <= reached {
			close(w.done)
			return true
		}
		return false
	})
}

// commit advances a lineage's progress and WAL statistics together, and freezes the memtable if it is due.
func (s *Store) commit(b *branchState, p Progress, counted *counters) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return ErrClosed
	}
	if o := b.current(); o != nil {
		p.Start = max(p.Start, o.Start)
		p.Readable = max(p.Readable, o.Readable)
		p.Resume = max(p.Resume, o.Resume)
		if o.Consistent != 0 {
			p.Consistent = o.Consistent
		}
		p.Parent, p.Fork, p.Horizon, p.Pins, p.Copied, p.Unsharded = o.Parent, o.Fork, o.Horizon, o.Pins, o.Copied, o.Unsharded
		p.Forgotten = o.Forgotten
		if o.Unproven != 0 {
			p.Unproven, p.UnprovenReason = o.Unproven, o.UnprovenReason
		}
		if o.Unredone != nil && (o.Unredone.Metadata != 0 || p.Unredone == nil) {
			p.Unredone = o.Unredone
		}
	}
	if o := b.current(); o != nil && bytes.Equal(o.Note, p.Note) {
		p.Note = o.Note // keep sharing the slice with the parent
	} else {
		p.Note = slices.Clone(p.Note)
	}
	b.progress.Store(&p)
	b.dirty = true
	counted.commit(b)
	b.wake(false)
	// The spool retains WAL until the flush, so bytes saved by compression count too: in full with a disk budget.
	size := max(s.active.Size, s.active.saved/savedPerByte)
	if s.opt.DiskBytes != 0 {
		size = s.active.Size + s.active.saved
	}
	if size >= s.opt.MemtableBytes>>s.early || (!s.active.Empty() && s.share.Due(size)) {
		return s.freeze()
	}
	return nil
}

func (p *branchProgress) encode() ([]byte, error) {
	v, err := json.Marshal(storedProgress{*p.p, p.high, p.minute})
	if err != nil {
		return nil, err
	}
	out := make([]byte, format.ValueHead, len(v)+format.ValueOver)
	out[0] = 1
	out = append(append(out, v...), 0, 0, 0, 0)
	key := format.ProgressPrefix(p.b.num)
	format.Seal(key.AppendKey(nil, 0), out)
	return out, nil
}

// loadBranches loads the progress and coverage of all lineages during Open.
func (s *Store) loadBranches() error {
	r, err := s.reader()
	if err != nil {
		return err
	}
	defer r.release()
	lo := format.MakePrefix(format.ClassProgress, 0, 0, 0, 0, 0, 0)
	hi := format.MakePrefix(format.ClassProgress+1, 0, 0, 0, 0, 0, 0)
	var note []byte // the previous lineage's, to be shared: thousands may have inherited the same note
	if err := r.each(lo, hi, ^pg.LSN(0), func(p *format.Prefix, v version) error {
		var sp storedProgress
		if err := json.Unmarshal(format.Body(v.value), &sp); err != nil {
			return r.corrupt(p, v.lsn, err)
		}
		if !bytes.Equal(sp.Note, note) {
			note = sp.Note
		}
		sp.Note = note
		b := s.branch(p.Branch())
		b.progress.Store(&sp.Progress)
		b.durable = &sp.Progress
		b.high = sp.High
		if sp.Minute != nil {
			b.minute = sp.Minute.Minute()
		}
		return nil
	}); err != nil {
		return err
	}
	if err := s.loadCoverage(r); err != nil {
		return err
	}
	s.branches.Range(func(_, v any) bool {
		v.(*branchState).applyLoadedCoverage(s.opt.Shards)
		return true
	})
	s.rebuildAncestry(0, nil)
	return nil
}

// dropOrphans deletes the data of lineages that have no progress. It runs during Open.
func (s *Store) dropOrphans() error {
	it, _, done, err := s.tableIterators(0)
	if err != nil {
		return err
	}
	committed := func(branch uint32) bool {
		b, known := s.branches.Load(branch)
		return known && b.(*branchState).current() != nil
	}
	var orphans []uint32
	for class := uint8(format.ClassPage); class < format.ClassEnd; class++ {
		lo, hi := format.MakePrefix(class, 0, 0, 0, 0, 0, 0), format.MakePrefix(class+1, 0, 0, 0, 0, 0, 0)
		for ok := it.SeekGE(lo[:]); ok; ok = it.SeekGE(lo[:]) {
			p, _, known := format.SplitKey(it.Key())
			if !known || p.Compare(&hi) >= 0 {
				break
			}
			last := p.Branch()
			if !committed(last) && !slices.Contains(orphans, last) {
				orphans = append(orphans, last)
			}
			for last < math.MaxUint32 && committed(last+1) { // a seek for each would fill the block cache
				last++
			}
			if _, lo = branchRange(class, last); lo.Compare(&hi) >= 0 {
				break
			}
		}
	}
	err = it.Error()
	done()
	if err != nil {
		s.log.Warn("could not scan for leftover lineages", "err", err) // reads and Check report the cause
		return nil
	}
	for _, b := range orphans {
		if s.readOnly != nil {
			s.branch(b).dropped = true // no new version may join the remains
			continue
		}
		if err := s.dropBranch(b); err != nil {
			return fmt.Errorf("could not remove the remains of lineage %d: %w", b, err)
		}
		s.branches.Delete(b)
	}
	return nil
}

// DropBranch durably deletes a lineage and all its data. It fails with ErrBusy if the lineage has a writer or a child.
// Concurrent reads of the lineage may fail.
func (s *Store) DropBranch(branch uint32) error {
	b := s.branch(branch)
	s.mu.Lock()
	if s.closing {
		s.mu.Unlock()
		return ErrClosed
	}
	if b.writing || b.dropped {
		s.mu.Unlock()
		return fmt.Errorf("could not drop lineage %d: it is %w", branch, ErrBusy)
	}
	for _, f := range s.ancestry() {
		if f.parent == branch {
			s.mu.Unlock()
			return fmt.Errorf("could not drop lineage %d: %w: a lineage forked from it at %s", branch, ErrBusy, f.at)
		}
	}
	b.dropped = true // rejects new writers; the nil progress rejects new reads
	old := b.progress.Swap(nil)
	b.dirty = false
	b.wake(true)
	s.mu.Unlock()

	err := s.dropBranch(branch)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		b.dropped = false
		b.progress.Store(old)
		return fmt.Errorf("could not drop lineage %d: %w", branch, err)
	}
	s.branches.Delete(branch)
	s.rebuildAncestry(0, nil)
	for shard := range placement.Shard(s.opt.Shards) {
		s.corruptShards.Delete(shardOf{branch, shard})
	}
	return nil
}

func (s *Store) dropBranch(branch uint32) error {
	if err := s.checkWritable(); err != nil {
		return err
	}
	// Flush the memtables first, so that the deletion covers their versions.
	if err := s.flush(true); err != nil {
		return err
	}
	// A concurrent rewrite of a range would restore deleted keys. Also, Pebble would queue a table that is ingested
	// before the deletion is flushed, and would record that ingestion only in memory.
	s.tables.Lock()
	defer s.tables.Unlock()
	batch := database(s).NewBatch()
	for class := uint8(format.ClassPage); class < format.ClassEnd; class++ {
		lo, hi := branchRange(class, branch)
		if err := batch.DeleteRange(lo[:], hi[:], nil); err != nil {
			return err
		}
	}
	if err := batch.Commit(pebble.NoSync); err != nil {
		return err
	}
	if err := database(s).Flush(); err != nil {
		return err
	}
	s.changed()
	return nil
}

// branchRange returns the key range [lo, hi) of a class in a lineage.
func branchRange(class uint8, branch uint32) (lo, hi format.Prefix) {
	lo, hi = format.MakePrefix(class, branch, 0, 0, 0, 0, 0), format.MakePrefix(class, branch+1, 0, 0, 0, 0, 0)
	if branch == ^uint32(0) {
		hi = format.MakePrefix(class+1, 0, 0, 0, 0, 0, 0)
	}
	return lo, hi
}
