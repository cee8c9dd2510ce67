package walsender

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"everpage/deploy/test/randtest"
	"everpage/wal"
	"everpage/wal/live"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/waltest"
)

// This file writes segments as XLogWrite does, and flushes them as the mount does. After each flush that returns, a majority
// must have every record that ends within what was written.

const (
	segmentSize  = wal.SegmentSize(wal.MinSegmentSize)
	firstSegment = 9
	segments     = 4
)

type record struct {
	start, end pg.LSN
	written    pg.LSN // the end of its own bytes, which for a switch precedes end
}

// craft returns WAL with records of all sizes, at the edges of pages, and with switches.
func craft(rng *rand.Rand, segment uint64) (*waltest.Builder, []record) {
	b := waltest.New(waltest.Options{Segment: segment})
	start, end := b.Filler(114) // a directory begins with its checkpoint
	records := []record{{start, end, end}}
	for b.End() < segmentSize.Start(segment+segments-2) {
		var r record
		size := 32 + rng.IntN(400)
		switch dice := rng.IntN(400); {
		case dice == 0:
			size += rng.IntN(int(segmentSize) * 5 / 4)
		case dice < 40:
			size += rng.IntN(3 * pg.BlockSize)
		case dice < 100:
			size = max(32, b.Room()-8*rng.IntN(5))
		}
		if rng.IntN(500) == 0 {
			before := b.Clone()
			r.start, r.end = b.Switch()
			_, r.written = before.Filler(wal.RecordHeaderSize)
		} else {
			main := make([]byte, size-wal.RecordHeaderSize-2)
			for i := range min(len(main), 2000) {
				main[rng.IntN(len(main))] = byte(1 + i%255)
			}
			r.start, r.end = b.AddRecord(wal.RmXLOG, 0x20, 0, nil, main)
			r.written = r.end
		}
		records = append(records, r)
	}
	return b, records
}

// server is a model of PostgreSQL's writes.
type server struct {
	t       *testing.T
	rng     *rand.Rand
	dir     *os.Root
	wal     *waltest.Builder
	records []record
	old     []byte // what the recycled segments had; nil if they are sparse
	written pg.LSN
	// lastPage is the page of written as it is in the file. It is empty at the start of a page.
	lastPage []byte
}

func newServer(t *testing.T, rng *rand.Rand) *server {
	dir, err := os.OpenRoot(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dir.Close() })
	s := &server{t: t, rng: rng, dir: dir}
	s.wal, s.records = craft(rng, firstSegment)
	s.written = s.wal.Base()
	for i := range pg.LSN(segments) {
		s.put(s.wal.Base()+(i+1)*pg.LSN(segmentSize)-1, []byte{0})
	}
	if rng.IntN(2) == 0 {
		old, _ := craft(rng, 1)
		s.old = append(old.Bytes(), make([]byte, segments*int(segmentSize))...)[:segments*int(segmentSize)]
		s.put(s.wal.Base(), s.old)
	}
	return s
}

func (s *server) put(at pg.LSN, p []byte) {
	for len(p) > 0 {
		n := min(len(p), int(uint32(segmentSize)-segmentSize.Offset(at)))
		f, err := s.dir.OpenFile(wal.Segment{Timeline: 1, Number: segmentSize.Number(at)}.Name(segmentSize), os.O_CREATE|os.O_WRONLY, 0o600)
		if err != nil {
			s.t.Fatal(err)
		}
		_, err = f.WriteAt(p[:n], int64(segmentSize.Offset(at)))
		if err := errors.Join(err, f.Close()); err != nil {
			s.t.Fatal(err)
		}
		at, p = at+pg.LSN(n), p[n:]
	}
}

// nextPosition returns the end of a record or of a page, within the present segment.
func (s *server) nextPosition() pg.LSN {
	goal := s.written + 1 + pg.LSN(s.rng.IntN(1<<(6+s.rng.IntN(13))))
	i := slices.IndexFunc(s.records, func(r record) bool { return r.end >= goal })
	if i < 0 {
		goal = s.wal.End()
	} else if s.rng.IntN(3) > 0 {
		goal = s.records[i].end
	} else {
		goal = pageAfter(goal)
	}
	return min(goal, s.wal.End(), segmentSize.Floor(s.written)+pg.LSN(segmentSize))
}

func pageAfter(at pg.LSN) pg.LSN { return (at + pg.BlockSize - 1) &^ (pg.BlockSize - 1) }

// write writes whole pages up to a position. After it, the last page has unfinished insertions.
func (s *server) write(to pg.LSN) {
	from := s.written &^ (pg.BlockSize - 1)
	pages := make([]byte, pageAfter(to)-from)
	copy(pages, s.wal.Bytes()[from-s.wal.Base():])
	unfinished := pages[to-from:]
	for range s.rng.IntN(4) {
		start := s.rng.IntN(len(unfinished) + 1)
		clear(unfinished[start:min(len(unfinished), start+s.rng.IntN(300))])
	}
	clear(unfinished[s.rng.IntN(len(unfinished)+1):])
	for i, b := range s.lastPage { // what was inserted stays
		pages[i] |= b
	}
	s.lastPage = pages[to&^(pg.BlockSize-1)-from:]
	s.put(from, pages)
	s.written = to
}

// lastPageWritten returns the last page that has any part of a record. The zeros after a switch have none.
func (s *server) lastPageWritten() pg.LSN {
	end := s.written
	for _, r := range s.records {
		if r.written < end && end <= r.end {
			end = r.written
		}
	}
	return pageAfter(end) - pg.BlockSize
}

// damage spoils some of the pages that were written since a position, and reports whether there are any. It spares the last
// one, whose loss nothing can tell from the end of the WAL.
func (s *server) damage(since pg.LSN) bool {
	from, to := pageAfter(since), s.lastPageWritten()
	if from >= to {
		return false
	}
	page := from + pg.LSN(s.rng.IntN(int(to-from)/pg.BlockSize))*pg.BlockSize
	run := min(to-page, pg.LSN(1+s.rng.IntN(8))*pg.BlockSize)
	offset := page - s.wal.Base()
	switch s.rng.IntN(4) {
	case 0:
		at := pg.LSN(s.rng.IntN(pg.BlockSize))
		s.put(page+at, []byte{s.wal.Bytes()[offset+at] ^ 1<<s.rng.IntN(8)})
	case 1: // a lost sector, and all pages after it
		at := pg.LSN(512 * s.rng.IntN(pg.BlockSize/512))
		s.put(page+at, make([]byte, run-at))
	case 2: // a lost write
		if s.old != nil {
			s.put(page, s.old[offset:offset+run])
			break
		}
		fallthrough
	case 3:
		s.put(page, make([]byte, run))
	}
	return true
}

// complete returns the end of the last record that was written in full.
func (s *server) complete() (end pg.LSN) {
	for _, r := range s.records {
		if r.written <= s.written {
			end = r.end
		}
	}
	return end
}

// flusher is the fdatasync of a segment.
type flusher func(ctx context.Context, log *live.Log, sender *Sender, segment uint64) error

func flush(ctx context.Context, log *live.Log, sender *Sender, segment uint64) error {
	end, err := log.Flush(segment)
	if err != nil {
		return err
	}
	sender.Offer(end)
	return sender.Await(ctx, end)
}

// outcomes counts what the runs have met.
type outcomes struct{ flushes, refusals int }

// run returns the first violation of the rule.
func run(t *testing.T, rng *rand.Rand, flush flusher, seen *outcomes) error {
	s := newServer(t, rng)
	nodes := newTestNodes(t, s.wal)
	o := s.wal.Options()
	log, err := live.Open(live.Options{
		Dir: s.dir, SegmentSize: segmentSize, Major: o.Major, SystemID: o.SystemID, History: wal.History{Timeline: 1}, Start: s.records[0].start,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { log.Close() })
	s.write(s.records[0].end)
	s.write(s.nextPosition())
	first, err := log.FlushAll()
	if err != nil {
		return err
	}
	sender := nodes.start(log, first)
	damageAt := s.wal.Base() + pg.LSN(rng.IntN(3*len(s.wal.Bytes())/2))
	for s.written < s.wal.End() {
		since := max(s.written, log.End())
		s.write(s.nextPosition())
		isDamaged := s.written >= damageAt && s.damage(since)
		if rng.IntN(3) == 0 {
			sender.Offer(log.Advance())
		}
		if !isDamaged && segmentSize.Offset(s.written) != 0 && rng.IntN(4) == 0 {
			continue
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		err := flush(ctx, log, sender, segmentSize.Number(s.written-1))
		cancel()
		_, isRefused := errors.AsType[*wal.CorruptError](err)
		switch {
		case isDamaged && isRefused:
			seen.refusals++
			return nil
		case err != nil:
			return fmt.Errorf("the flush at %s has failed: %w", s.written, err)
		case nodes.having(s.complete()) < 2:
			return fmt.Errorf("the flush at %s has returned, but %d nodes have the records up to %s", s.written, nodes.having(s.complete()), s.complete())
		case isDamaged: // it has hit no record that is complete yet
			return nil
		}
		seen.flushes++
	}
	return nil
}

// runAll returns the first violation in some rounds.
func runAll(t *testing.T, flush flusher, rounds int) (seen outcomes, violation error) {
	rng := randtest.New(t)
	for i := 0; i < rounds && violation == nil; i++ {
		synctest.Test(t, func(t *testing.T) { violation = run(t, rng, flush, &seen) })
	}
	return seen, violation
}

func TestFlushSendsEveryCompleteRecordOrFails(t *testing.T) {
	rounds := randtest.Rounds(60)
	seen, violation := runAll(t, flush, rounds)
	if violation != nil {
		t.Fatal(violation)
	}
	if seen.flushes < 10*rounds || seen.refusals < rounds/5 {
		t.Errorf("the rounds have met too little: %+v", seen)
	}
}

func TestFaultyFlushesAreCaught(t *testing.T) {
	for name, faulty := range map[string]flusher{
		"it returns once one node has the WAL": func(ctx context.Context, log *live.Log, sender *Sender, segment uint64) error {
			end, err := log.Flush(segment)
			for sender.Offer(end); err == nil && !sender.IsDelivered(); {
				_ = retry.Sleep(ctx, 100*time.Microsecond) // the loop asks again
			}
			return err
		},
		"it omits the last page": func(ctx context.Context, log *live.Log, sender *Sender, _ uint64) error {
			end := log.Advance()
			sender.Offer(end)
			return sender.Await(ctx, end)
		},
		"it takes damage for the end": func(ctx context.Context, log *live.Log, sender *Sender, segment uint64) error {
			_, _ = log.Flush(segment)
			sender.Offer(log.End())
			return sender.Await(ctx, log.End())
		},
	} {
		t.Run(name, func(t *testing.T) {
			if _, violation := runAll(t, faulty, 30); violation == nil {
				t.Error("the fault was not caught")
			}
		})
	}
}

func TestWALOfAMinimalServerIsRefused(t *testing.T) {
	s := newServer(t, randtest.New(t))
	s.wal = waltest.New(waltest.Options{Segment: firstSegment})
	start, _ := s.wal.Filler(100)
	s.wal.AddRecord(wal.RmXLOG, 0x60, 0, nil, make([]byte, 26)) // XLOG_PARAMETER_CHANGE
	s.write(s.wal.End())
	log, err := live.Open(live.Options{Dir: s.dir, SegmentSize: segmentSize, Major: 15, History: wal.History{Timeline: 1}, Start: start})
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	for range 2 {
		if _, err := log.Flush(firstSegment); !errors.Is(err, live.ErrMinimal) {
			t.Errorf("got %v", err)
		}
	}
}
