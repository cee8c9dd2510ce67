package chunk

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"everpage/chunk/format"

	"everpage/redo"
	"everpage/wal/pg"
)

// This file encodes and searches the commit index: one object whose versions are all commits and aborts of a lineage.
// Commit times are not monotonic in WAL order, so each entry also stores their running maximum, which allows a binary
// search by time. Queries see only readable entries, and hold a reader but no lock.

// xidSpan is the granularity of the transaction index, in bytes of WAL. That index has one object for each group of
// transaction IDs and is sparse: an entry means that transactions of the group ended in the same span.
const xidSpan = 256 << 10

// sameXIDSpan reports whether one entry of the transaction index covers both commits.
func sameXIDSpan(a, b *Commit) bool {
	return a.XID/format.XIDsTogether == b.XID/format.XIDsTogether && a.End/xidSpan == b.End/xidSpan
}

// Commit is an entry of the commit index: the commit or abort of a transaction.
type Commit struct {
	redo.TransactionEnd
	Start, End pg.LSN // of the record
}

type commitEntry struct {
	Commit
	maxTime pg.Timestamp
}

const (
	commitKind   = 1
	commitBody   = 1 + 4 + 8 + 2 + 8 + 8
	minTimestamp = pg.Timestamp(math.MinInt64)
)

func (e *commitEntry) put(b []byte) {
	b[0] = 0
	if e.TransactionEnd.Commit {
		b[0] = 1
	}
	binary.LittleEndian.PutUint32(b[1:], e.XID)
	binary.LittleEndian.PutUint64(b[5:], uint64(e.Time))
	binary.LittleEndian.PutUint16(b[13:], e.Origin)
	binary.LittleEndian.PutUint64(b[15:], uint64(e.Start))
	binary.LittleEndian.PutUint64(b[23:], uint64(e.maxTime))
}

func getCommit(lsn pg.LSN, v []byte) (e commitEntry, err error) {
	b := format.Body(v)
	if len(b) != commitBody {
		return e, format.ErrShape
	}
	return commitEntry{
		Commit: Commit{
			TransactionEnd: redo.TransactionEnd{
				Commit: b[0] == 1, XID: binary.LittleEndian.Uint32(b[1:]),
				Time: pg.Timestamp(binary.LittleEndian.Uint64(b[5:])), Origin: binary.LittleEndian.Uint16(b[13:]),
			},
			Start: pg.LSN(binary.LittleEndian.Uint64(b[15:])), End: lsn,
		},
		maxTime: pg.Timestamp(binary.LittleEndian.Uint64(b[23:])),
	}, nil
}

func restorePrefix(branch uint32, name string) format.Prefix {
	h := sha256.Sum256([]byte(name))
	return format.MakePrefix(format.ClassRestore, branch, binary.BigEndian.Uint32(h[0:]), binary.BigEndian.Uint32(h[4:]), binary.BigEndian.Uint32(h[8:]), 0, 0)
}

// readable returns the lineage's Progress.Readable.
func (s *Store) readable(branch uint32) (pg.LSN, error) {
	p := s.branch(branch).current()
	if p == nil {
		return 0, fmt.Errorf("lineage %d: %w", branch, ErrNoBranch)
	}
	return p.Readable, nil
}

// latestReader returns the lineage's Progress.Readable, and a reader that sees all versions up to there.
func (s *Store) latestReader(branch uint32) (*reader, pg.LSN, error) {
	at, err := s.readable(branch)
	if err != nil {
		return nil, 0, err
	}
	r, err := s.reader()
	return r, at, err
}

// commitAt returns the newest entry of the commit index at or below lsn.
func (r *reader) commitAt(branch uint32, lsn pg.LSN) (e commitEntry, ok bool, err error) {
	p := format.CommitPrefix(branch)
	v, ok, err := r.newest(&p, lsn)
	if err != nil || !ok {
		return e, false, err
	}
	if e, err = getCommit(v.lsn, v.value); err != nil {
		return e, false, r.corrupt(&p, v.lsn, err)
	}
	return e, true, nil
}

// FirstCommitAfter returns the first commit or abort, in WAL order, whose time is later than t, or equal to t if
// orEqual is set. ok is false if there is none. Later records may have earlier times. One commit in the future hides
// all that follow it, even after it has expired; see ClockRuns.
func (s *Store) FirstCommitAfter(branch uint32, t pg.Timestamp, orEqual bool) (c Commit, ok bool, err error) {
	return s.firstCommit(branch, func(e *commitEntry) bool { return e.maxTime > t || orEqual && e.maxTime == t })
}

// firstCommit finds the first entry that satisfies a monotonic predicate, by binary search.
func (s *Store) firstCommit(branch uint32, is func(e *commitEntry) bool) (c Commit, ok bool, err error) {
	r, hi, err := s.latestReader(branch)
	if err != nil {
		return c, false, err
	}
	defer r.release()
	// Invariant: no entry at or below lo matches, and c, if ok, is the first match above hi.
	lo := pg.LSN(0)
	for lo < hi {
		mid := lo + (hi-lo+1)/2
		e, any, err := r.commitAt(branch, mid)
		switch {
		case err != nil:
			return c, false, err
		case any && is(&e):
			c, ok = e.Commit, true
			hi = e.End - 1
		default:
			lo = mid
		}
	}
	return c, ok, nil
}

// CommitOfXID returns the newest commit or abort of a transaction. ok is false if the index has none, as for a
// subtransaction that committed with its parent.
func (s *Store) CommitOfXID(branch uint32, xid pg.TransactionID) (c Commit, ok bool, err error) {
	r, hi, err := s.latestReader(branch)
	if err != nil {
		return c, false, err
	}
	defer r.release()
	spans, err := r.spansOf(branch, xid, hi)
	if err != nil {
		return c, false, err
	}
	p := format.CommitPrefix(branch)
	for _, span := range slices.Backward(spans) {
		for r.seek(&p, min(hi, (span+1)*xidSpan-1)); ; {
			v, ok, err := r.next()
			if err != nil {
				return c, false, err
			}
			if !ok || v.lsn/xidSpan != span {
				break
			}
			e, err := getCommit(v.lsn, v.value)
			if err != nil {
				return c, false, r.corrupt(&p, v.lsn, err)
			}
			if e.XID == xid {
				return e.Commit, true, nil
			}
		}
	}
	return c, false, nil
}

// spansOf returns the spans up to hi in which a transaction may have ended, in ascending order. Spans that contain a
// horizon are always included, because their transaction index entries may have been collected.
func (r *reader) spansOf(branch uint32, xid pg.TransactionID, hi pg.LSN) ([]pg.LSN, error) {
	spans := []pg.LSN{r.s.horizon(branch) / xidSpan}
	for f, ok := r.ancestry[branch]; ok; f, ok = r.ancestry[f.parent] {
		spans = append(spans, r.s.horizon(f.parent)/xidSpan)
	}
	p := format.XIDPrefix(branch, xid)
	for r.seek(&p, hi); ; {
		v, ok, err := r.next()
		if err != nil || !ok {
			slices.Sort(spans)
			return slices.Compact(spans), err
		}
		spans = append(spans, v.lsn/xidSpan)
	}
}

// Commits calls fn for each retained commit and abort that ends after the given LSN, newest first.
func (s *Store) Commits(ctx context.Context, branch uint32, beyond pg.LSN, fn func(Commit) error) error {
	r, hi, err := s.latestReader(branch)
	if err != nil {
		return err
	}
	defer r.release()
	p := format.CommitPrefix(branch)
	for r.seek(&p, hi); ; {
		v, ok, err := r.next()
		if err != nil || !ok || v.lsn <= beyond {
			return err
		}
		e, err := getCommit(v.lsn, v.value)
		if err != nil {
			return r.corrupt(&p, v.lsn, err)
		}
		if err := errors.Join(fn(e.Commit), ctx.Err()); err != nil {
			return err
		}
	}
}

// Neighbours returns the last commit or abort that ends at or before lsn, and the first that ends after it. Each is nil
// if there is none.
func (s *Store) Neighbours(branch uint32, lsn pg.LSN) (before, after *Commit, err error) {
	r, hi, err := s.latestReader(branch)
	if err != nil {
		return nil, nil, err
	}
	e, ok, err := r.commitAt(branch, min(lsn, hi))
	r.release()
	if err != nil {
		return nil, nil, err
	}
	if ok {
		before = &e.Commit
	}
	c, ok, err := s.firstCommit(branch, func(e *commitEntry) bool { return e.End > lsn })
	if err != nil {
		return nil, nil, err
	}
	if ok {
		after = &c
	}
	return before, after, nil
}
