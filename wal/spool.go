//go:build !everpage_client

package wal

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/wal/pg"
)

// SpoolOptions configures a Spool. FS, From, Reserve, AtLeast and History.Parents are optional.
type SpoolOptions struct {
	FS          vfs.FS // nil: the operating system's file system
	Dir         string // created if absent; spools of other timelines may share it
	SegmentSize SegmentSize
	Major       pg.Major
	SystemID    uint64
	History     History // the spool's timeline and its ancestry, which every page must match

	From    pg.LSN // record boundary from which OpenSpool validates the WAL; 0: the start
	Reserve int64  // bytes of a segment to preallocate at a time; 0: the whole segment
	AtLeast pg.LSN // WAL up to here has been relied on; OpenSpool fails if it is missing
}

// Spool is a node's copy of the WAL of one timeline. Its segment files have the same names and contents as the
// server's, and are fsynced before anything is acknowledged. One goroutine may Append while others read, Sync and Trim.
//
// WAL up to the LSN that Sync returns survives any crash. Each segment is fsynced before the next is created, so only
// the last can be torn; OpenSpool discards everything after the last complete record. A failed fsync poisons the spool:
// every later call fails, because the state of the file in the kernel is unknown.
type Spool struct {
	opts SpoolOptions
	fs   vfs.FS

	appending sync.Mutex // one Append at a time
	syncing   sync.Mutex // one Sync at a time; taken behind appending
	checker   *Reader    // verifies what was fsynced; under syncing, nil while empty
	recent    syncCount  // decides about padding

	first   atomic.Uint64 // start of the oldest segment held
	written atomic.Uint64 // end of the bytes appended, 0: empty
	synced  atomic.Uint64 // end of the bytes fsynced
	durable atomic.Uint64 // end of the last complete record of these

	mu     sync.RWMutex // the fields below; held for reading while a file is read
	files  map[uint64]*spoolFile
	tail   *spoolFile // segment being written
	clock  atomic.Int64
	failed error // why every call fails: poisoned or closed

	waiting sync.Mutex
	waiters map[chan struct{}]pg.LSN // each is closed once Durable is beyond its LSN, or the spool has failed
}

// spoolFile is a segment file held open.
type spoolFile struct {
	vfs.File
	number   uint64
	used     atomic.Int64
	reserved int64 // so much of it has disk space. For who appends
	padded   int64 // end of its padding; guarded by appending
}

// maxSpoolFiles bounds the segment files held open for reading.
const maxSpoolFiles = 16

// TrimmedError indicates that the requested WAL has been trimmed from the spool.
type TrimmedError struct {
	LSN   pg.LSN
	First pg.LSN // start of the remaining WAL
}

func (e *TrimmedError) Error() string {
	return fmt.Sprintf("WAL at %s was trimmed from the spool, which starts at %s", e.LSN, e.First)
}

// GapError indicates that appended WAL is not contiguous with the spool.
type GapError struct {
	Want pg.LSN // 0: the start of any segment
	Got  pg.LSN
}

func (e *GapError) Error() string {
	if e.Want == 0 {
		return fmt.Sprintf("WAL appended to an empty spool starts at %s, not at the start of a segment", e.Got)
	}
	return fmt.Sprintf("WAL appended to the spool starts at %s, but the spool ends at %s", e.Got, e.Want)
}

// DivergedError indicates that appended WAL differs from the spool's at the same LSN, so the sender has a different
// history.
type DivergedError struct{ LSN pg.LSN }

func (e *DivergedError) Error() string {
	return fmt.Sprintf("WAL appended to the spool differs at %s from the WAL received before", e.LSN)
}

// ErrSpoolClosed is returned by operations on a closed spool.
var ErrSpoolClosed = errors.New("the WAL spool is closed")

// Timeline returns the spool's own timeline.
func (s *Spool) Timeline() pg.TimelineID { return s.opts.History.Timeline }

// SegmentSize returns the size of its segments.
func (s *Spool) SegmentSize() SegmentSize { return s.opts.SegmentSize }

// First returns the start of the WAL held, 0 if there is none.
func (s *Spool) First() pg.LSN {
	if s.Written() == 0 {
		return 0
	}
	return pg.LSN(s.first.Load())
}

// Written returns the end of the bytes appended, 0 if there are none. They may end inside a record and may not survive
// a crash.
func (s *Spool) Written() pg.LSN { return pg.LSN(s.written.Load()) }

// Durable returns the end of the last record that is complete, valid and fsynced, or the spool's start if there is none
// yet; 0 if the spool is empty. It never decreases, even across a crash, and is safe to acknowledge.
func (s *Spool) Durable() pg.LSN { return pg.LSN(s.durable.Load()) }

// Err returns the error that makes the spool unusable, or nil.
func (s *Spool) Err() error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.failed
}

// fail makes every later call return err. The first reason stays.
func (s *Spool) fail(err error) error {
	s.mu.Lock()
	if s.failed == nil {
		s.failed = err
	}
	err = s.failed
	s.mu.Unlock()
	s.announce()
	return err
}

// Append writes the WAL p, which starts at the LSN at. Overlapping bytes must match (*DivergedError), and gaps are
// rejected (*GapError). An empty spool must start at a segment boundary. After any other error, such as a full disk,
// the spool ends at Written, and the call can be retried from there.
func (s *Spool) Append(at pg.LSN, p []byte) error {
	s.appending.Lock()
	defer s.appending.Unlock()
	if err := s.Err(); err != nil {
		return err
	}
	end := s.Written()
	if end == 0 && s.opts.SegmentSize.Offset(at) != 0 {
		return &GapError{Got: at}
	}
	if end != 0 && at > end {
		return &GapError{Want: end, Got: at}
	}
	if end != 0 && at < end {
		n := min(int(end-at), len(p))
		if err := s.compare(at, p[:n]); err != nil {
			return err
		}
		at, p = at+pg.LSN(n), p[n:]
	}
	for len(p) > 0 {
		n, err := s.write(at, p)
		if err != nil {
			return err
		}
		at, p = at+pg.LSN(n), p[n:]
	}
	return nil
}

// compare holds p against the same bytes in the spool.
func (s *Spool) compare(at pg.LSN, p []byte) error {
	var b [pg.BlockSize]byte
	for len(p) > 0 {
		n, err := s.ReadWAL(b[:min(len(p), len(b))], at)
		if err != nil {
			return fmt.Errorf("comparing retransmitted WAL: %w", err)
		}
		for i := range n {
			if b[i] != p[i] {
				return &DivergedError{LSN: at + pg.LSN(i)}
			}
		}
		at, p = at+pg.LSN(n), p[n:]
	}
	return nil
}

// write writes the part of p that lies in the segment of at, which is the end of what is held, and makes it readable.
func (s *Spool) write(at pg.LSN, p []byte) (int, error) {
	size := s.opts.SegmentSize
	number, offset := size.Number(at), size.Offset(at)
	if s.tail == nil || s.tail.number != number {
		if err := s.startSegment(number); err != nil {
			return 0, err
		}
	}
	p = p[:min(len(p), int(uint32(size)-offset))]
	if err := s.reserve(s.tail, int64(offset)+int64(len(p))); err != nil {
		return 0, err
	}
	n, err := s.tail.WriteAt(p, int64(offset))
	if err == nil && n != len(p) {
		err = fmt.Errorf("%d of %d bytes written", n, len(p))
	}
	if err != nil {
		return 0, fmt.Errorf("writing WAL at %s to the spool in %s: %w", at, s.opts.Dir, err)
	}
	s.pad(at + pg.LSN(n))
	begins := s.Written() == 0
	if begins {
		s.first.Store(uint64(at))
		s.durable.Store(uint64(at))
		s.synced.Store(uint64(at))
	}
	s.written.Store(uint64(at) + uint64(n))
	if begins {
		s.announce()
	}
	return n, nil
}

// Sync fsyncs and validates the appended WAL, and returns the new Durable. Like a failed fsync, invalid WAL poisons the
// spool, because it must never be acknowledged.
func (s *Spool) Sync() (pg.LSN, error) {
	s.syncing.Lock()
	defer s.syncing.Unlock()
	if err := s.Err(); err != nil {
		return 0, err
	}
	end := s.Written()
	if end == 0 {
		return 0, nil
	}
	if end > pg.LSN(s.synced.Load()) {
		s.mu.RLock()
		tail := s.tail // holds all that is not fsynced: startSegment has synced what came before
		s.mu.RUnlock()
		if err := tail.SyncData(); err != nil {
			return 0, s.fail(fmt.Errorf("fsync of WAL up to %s in %s failed; no more WAL can be acknowledged until the node restarts: %w", end, s.opts.Dir, err))
		}
		s.synced.Store(uint64(end))
		s.recent.syncs.Add(1)
	}
	if err := s.verify(); err != nil {
		return 0, s.fail(err)
	}
	s.announce()
	return s.Durable(), nil
}

// verify decodes the records that were fsynced and moves Durable behind the last complete one.
func (s *Spool) verify() error {
	for {
		rec, err := s.checker.Next()
		if errors.Is(err, ErrMore) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("checking received WAL in %s: %w", s.opts.Dir, err)
		}
		s.durable.Store(uint64(rec.End))
	}
}

// syncedSource shows the checker what was fsynced.
type syncedSource struct{ s *Spool }

func (c syncedSource) ReadWAL(p []byte, at pg.LSN) (int, error) {
	return c.s.readUpTo(p, at, pg.LSN(c.s.synced.Load()))
}

// newChecker makes the reader that verifies what is appended, still to be positioned.
func (s *Spool) newChecker() error {
	history := s.opts.History
	var err error
	s.checker, err = NewReader(syncedSource{s}, ReaderOptions{
		SegmentSize: s.opts.SegmentSize, Major: s.opts.Major, SystemID: s.opts.SystemID, History: &history, Growing: true,
	})
	return err
}

// announce wakes the waiters that are due. The others, such as one for the end of a segment, cost a commit nothing.
func (s *Spool) announce() {
	failed := s.Err() != nil
	s.waiting.Lock()
	defer s.waiting.Unlock()
	for due, at := range s.waiters {
		if failed || s.Durable() > at {
			close(due)
			delete(s.waiters, due)
		}
	}
}

// WaitDurable blocks until Durable is greater than at. It fails if ctx is done, or the spool is poisoned or closed.
func (s *Spool) WaitDurable(ctx context.Context, at pg.LSN) error {
	due := make(chan struct{})
	s.waiting.Lock()
	s.waiters[due] = at // before the checks, so that no change is missed
	s.waiting.Unlock()
	defer func() {
		s.waiting.Lock()
		defer s.waiting.Unlock()
		delete(s.waiters, due)
	}()
	if err := s.Err(); err != nil {
		return err
	}
	if s.Durable() > at {
		return nil
	}
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-due:
		return s.Err()
	}
}
