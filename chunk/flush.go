package chunk

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"everpage/chunk/internal/badblocks"
	"everpage/wal/pg"
)

// This file freezes and flushes memtables. They are ingested in the order in which they were frozen, each atomically
// with the progress and coverage at its freeze, so durable progress is never ahead of durable data. Store.mu guards the
// queue. The flusher writes tables without a lock, and holds Store.tables to ingest them.

// ingestDir holds tables that are being written.
const ingestDir = "ingest"

// room returns the memtable for a lineage's version at lsn. s.mu must be held, and is released while waiting for a
// flush.
func (s *Store) room(b *branchState, lsn pg.LSN) (*flushable, error) {
	for {
		if s.closing {
			return nil, ErrClosed
		}
		// Normally commit freezes memtables, between records. Freeze here after a large batch or if the LSN decreases.
		a := s.active
		if a.Empty() {
			s.share.Start(&a.Table)
			break
		}
		if limit := s.share.Limit(); a.Size < limit+limit/4 && !a.Full() && (b.mem != a || lsn >= b.runLSN) {
			break
		}
		if err := s.freeze(); err != nil {
			return nil, err
		}
	}
	if b.mem != s.active {
		b.mem, b.before = s.active, b.high
		s.active.addLineage(b.num)
	}
	if lsn <= b.before {
		s.active.overlapping.Store(true)
	}
	b.runLSN = lsn
	b.high = max(b.high, lsn)
	return s.active, nil
}

// freeze queues the active memtable for flushing, with the progress committed so far. It waits while the queue is full,
// and returns ErrFull if a flush fails meanwhile. s.mu must be held, and is released while waiting.
func (s *Store) freeze() error {
	if err := s.await(func() bool { return len(s.frozen) < maxFrozen }); err != nil {
		return err
	}
	s.branches.Range(func(_, v any) bool {
		if b := v.(*branchState); !b.dropped {
			// There may be thousands of unsharded lineages, most of them idle.
			if p := b.current(); p != nil && (!p.Unsharded || b.dirty || b.mem == s.active) {
				s.active.progress = append(s.active.progress, branchProgress{b: b, p: p, high: max(b.high, b.reach), minute: b.unfinished()})
				s.active.cover = append(s.active.cover, b.cover.Load().sortedPairs(b.num, b.coverDirty)...)
				clear(b.coverDirty)
			}
			b.dirty, b.mem = false, nil // an idle lineage must not keep the memtable alive
		}
		return true
	})
	slices.SortFunc(s.active.cover, func(x, y pair) int { return x.p.Compare(&y.p) })
	if s.early > 0 {
		s.early--
	}
	s.share.Count(&s.active.Table)
	s.frozen = append(s.frozen, s.active)
	s.frozenN++
	s.active = &flushable{}
	s.publish()
	s.cond.Broadcast()
	return nil
}

// await waits until ok returns true, a further flush attempt fails, or the store stops. s.mu must be held, and is
// released while waiting.
func (s *Store) await(ok func() bool) error {
	failures := s.failures
	for !ok() {
		if s.failures > failures {
			return fmt.Errorf("%w: %w", ErrFull, s.writeErr)
		}
		if s.stop {
			return ErrClosed
		}
		if s.writeErr != nil {
			select {
			case s.retry <- struct{}{}:
			default:
			}
		}
		s.waiting.Add(1)
		s.cond.Wait()
		s.waiting.Add(-1)
	}
	return nil
}

// Flush makes all committed versions, progress and coverage durable. It fails with ErrFull if the tables cannot be
// written; the store then keeps retrying in the background.
func (s *Store) Flush() error { return s.flush(true) }

func (s *Store) flush(open bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if open && s.closing {
		return ErrClosed
	}
	dirty := !s.active.Empty()
	s.branches.Range(func(_, v any) bool {
		dirty = dirty || v.(*branchState).dirty
		return !dirty
	})
	if dirty {
		if err := s.freeze(); err != nil {
			return err
		}
	}
	want := s.frozenN
	return s.await(func() bool { return s.flushedN >= want })
}

// flushLoop runs the flusher. It retries after a failure as soon as a goroutine waits for a flush, or after retryEvery.
func (s *Store) flushLoop() {
	for {
		err := s.flushInTurn()
		if err == nil {
			return
		}
		s.mu.Lock()
		s.writeErr = err
		s.failures++
		s.cond.Broadcast()
		s.mu.Unlock()
		s.log.Error("could not write a table of the page store", "err", err)
		select {
		case <-time.After(retryEvery):
		case <-s.retry:
		case <-s.quit:
		}
	}
}

// flushInTurn flushes memtables, oldest first, until the store stops or a flush fails. It writes the next memtable
// while the previous one is synced and ingested.
func (s *Store) flushInTurn() error {
	var ingesting sync.WaitGroup
	var failed error // guarded by s.mu while an ingestion runs
	s.mu.Lock()
	for next := s.flushedN; ; next++ {
		for next == s.frozenN && !s.stop && failed == nil {
			s.cond.Wait()
		}
		if s.stop || failed != nil {
			s.mu.Unlock()
			ingesting.Wait()
			return failed
		}
		r := s.frozen[next-s.flushedN]
		s.mu.Unlock()
		u := s.writeTables(r)
		ingesting.Wait()
		if u.err = cmp.Or(failed, u.err); u.err != nil {
			return errors.Join(u.close(), s.discard(u.paths...))
		}
		ingesting.Go(func() {
			if err := s.ingestMemtable(r, u); err != nil {
				err = errors.Join(err, s.discard(u.paths...))
				s.mu.Lock()
				defer s.mu.Unlock()
				failed = err
				s.cond.Broadcast()
			}
		})
		s.mu.Lock()
	}
}

// ingestMemtable replaces the oldest frozen memtable by its tables, atomically with the progress that it carries.
func (s *Store) ingestMemtable(r *flushable, u *unsynced) error {
	if err := u.close(); err != nil {
		return fmt.Errorf("write table: %w", err)
	}
	if err := s.awaitCompactions(); err != nil {
		return err
	}
	s.tables.Lock()
	err := s.ingest(u.paths...)
	s.tables.Unlock()
	if err != nil {
		if pebble.IsCorruptionError(err) || errors.Is(err, badblocks.ErrCorrupt) {
			s.unprobed.Store(true)
			select {
			case s.retry <- struct{}{}:
			default:
			}
		}
		return fmt.Errorf("ingest table: %w", err)
	}
	s.mu.Lock()
	s.writeErr = nil
	s.share.Flushed(&r.Table)
	s.frozen[0] = nil
	s.frozen = s.frozen[1:]
	s.flushedN++
	s.gen++
	for _, p := range r.progress {
		p.b.durable = p.p
	}
	s.publish()
	s.cond.Broadcast()
	s.mu.Unlock()
	s.dropIdle(false)
	return nil
}

func (s *Store) discard(paths ...string) (err error) {
	for _, path := range paths {
		if _, serr := s.fs.Stat(path); serr == nil {
			err = errors.Join(err, s.fs.Remove(path))
		}
	}
	return err
}

// awaitCompactions blocks while L0 has too many sublevels and a compaction is running or queued. The second condition
// avoids waiting forever: Pebble compacts by the overlap at a single key, which stays low if each table overlaps only
// the end of the previous one, however many sublevels that makes.
func (s *Store) awaitCompactions() error {
	for {
		m := database(s).Metrics()
		if m.Levels[0].Sublevels < int32(s.sublevelLimit) || (m.Compact.NumInProgress == 0 && !s.compactions.Queued()) {
			return nil
		}
		select {
		case <-s.compacted:
		case <-time.After(retryEvery):
		case <-s.quit:
			return ErrClosed
		}
	}
}

// idleLoop closes the idle readers after each compaction, so that its input tables can be deleted.
func (s *Store) idleLoop() {
	for {
		select {
		case <-s.replaced:
			s.dropIdle(false)
		case <-s.quit:
			return
		}
	}
}
