package chunk

import (
	"context"

	"everpage/chunk/activity"
	"everpage/chunk/format"

	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file counts WAL by minute during ingest. A finished minute is stored as a version of two metadata objects, at
// the end of the record that begins the next minute, and is replicated and collected like other metadata. The current
// minute is guarded by Store.mu and persisted atomically with the progress, so a record is counted once even if it is
// replayed.

// metaActivity holds the finished minutes: ID {0} by resource manager, {1} by relation. Older releases ignore it.
const metaActivity redo.MetaKind = 129

var (
	activityKinds     = [2]uint32{0}
	activityRelations = [2]uint32{1}
)

// counters holds what a writer has counted since its last commit.
type counters struct {
	from   pg.LSN // records up to this LSN were already counted
	minute activity.Minute
	begun  bool // a new minute began since the last commit, so branchState.minute is obsolete
}

// counters returns the initial counters of a new writer. Store.mu must be held.
func (b *branchState) counters() (c counters) {
	p := b.current()
	if p == nil {
		return c
	}
	if b.minute == nil {
		// All nodes start a lineage at the same LSN. A node that joins later has only part of the current minute.
		begins := p.Copied == 0 && (p.Resume == p.Start || p.Fork != 0 && p.Resume == p.Fork)
		b.minute = &activity.Minute{}
		b.minute.Reset(0, p.Resume, begins)
	}
	c.from = p.Resume
	c.minute.Reset(b.minute.Number, b.minute.End(), b.minute.Whole)
	return c
}

// commit moves the counts to the lineage's current minute. Store.mu must be held.
func (c *counters) commit(b *branchState) {
	m := b.minute
	if m == nil || c.minute.Empty() && !c.begun {
		return
	}
	if c.begun {
		*m, c.minute = c.minute, *m
	} else {
		m.Number = c.minute.Number
		m.Merge(&c.minute)
	}
	c.begun = false
	c.minute.Reset(m.Number, m.End(), m.Whole)
}

// unfinished encodes the current minute for storedProgress. Store.mu must be held.
func (b *branchState) unfinished() *activity.Unfinished {
	if b.minute == nil {
		return nil
	}
	return b.minute.Unfinished()
}

// Count adds a record to the WAL statistics, unless it was already counted. ends are the record's commits and aborts,
// whose timestamps determine the minute.
func (w *Writer) Count(rec *wal.Record, ends []redo.TransactionEnd) error {
	c := &w.counted
	if rec.End <= c.from {
		return nil
	}
	for i := range ends {
		next := activity.NumberOf(ends[i].Time)
		if c.minute.Number == 0 {
			c.minute.Number = next
		}
		if activity.Follows(c.minute.Number, next) {
			if err := c.endMinute(w, next, rec.End); err != nil {
				return err
			}
		}
	}
	c.minute.Record(rec)
	return nil
}

// endMinute stores the current minute at lsn, if all of it was counted, and starts minute next.
func (c *counters) endMinute(w *Writer, next int64, lsn pg.LSN) error {
	m := &c.minute
	if !c.begun {
		w.s.mu.Lock()
		m = w.b.minute.Clone()
		w.s.mu.Unlock()
		m.Merge(&c.minute)
		m.Number = c.minute.Number
	}
	if m.Whole && !m.Empty() {
		if err := w.Meta(metaActivity, activityKinds, lsn, m.AppendKinds(nil)); err != nil {
			return err
		}
		if err := w.Meta(metaActivity, activityRelations, lsn, m.AppendRelations(nil)); err != nil {
			return err
		}
	}
	c.minute.Reset(next, m.End(), true)
	c.begun = true
	return nil
}

// Activity calls fn with the statistics of each minute of WAL up to an LSN, newest first: by relation if relations is
// set, and otherwise by resource manager. The Minute is valid only during the call. Minutes that were counted only in
// part are omitted, except for the current one.
func (s *Store) Activity(ctx context.Context, branch uint32, at pg.LSN, relations bool, fn func(*activity.Minute) error) error {
	b := s.branch(branch)
	s.mu.Lock()
	var open *activity.Minute
	if b.minute != nil && b.minute.End() <= at && !(b.minute.Whole && b.minute.Empty()) {
		open = b.minute.Clone()
	}
	s.mu.Unlock()
	if open != nil {
		if err := fn(open); err != nil {
			return err
		}
	}
	r, err := s.reader()
	if err != nil {
		return err
	}
	defer r.release()
	id := activityKinds
	if relations {
		id = activityRelations
	}
	p := metaPrefix(branch, metaActivity, id)
	var m activity.Minute
	for r.seek(&p, at); ; {
		v, ok, err := r.next()
		if err != nil || !ok {
			return err
		}
		if relations {
			err = m.DecodeRelations(format.Body(v.value))
		} else {
			err = m.DecodeKinds(format.Body(v.value))
		}
		if err != nil {
			continue // the checksum is valid, so this is a later release's encoding
		}
		if err := fn(&m); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}
}
