package archive

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"everpage/backup/store"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Spool provides an Archiver with durable WAL.
type Spool interface {
	First() pg.LSN
	Durable() pg.LSN
	DurableWAL() wal.Source
	WaitDurable(ctx context.Context, at pg.LSN) error
}

// Options configures an Archiver. Log and the functions are optional.
type Options struct {
	Store   store.Store
	ID      ID
	History wal.History   // of the timeline that is archived
	Every   time.Duration // maximum delay before new WAL is archived
	Dir     string        // temporary directory for compression
	Log     *slog.Logger
	// HeldBack is how long WAL may have waited before it reached the spool. That counts toward Every.
	HeldBack time.Duration
	// Advance is called when the end of the contiguous archived WAL advances. If it fails, the error is reported and
	// the call is repeated at the next advance.
	Advance func(ctx context.Context, end pg.LSN) error
	// FromPeers returns a sequential source for a range of WAL that is in neither the store nor this spool. done
	// releases the source. It returns ErrNowhere if no node can have the WAL.
	FromPeers func(ctx context.Context, from, to pg.LSN) (src wal.Source, done func(), err error)
	// Helpers lists the nodes that take turns at whole segments, always in the same order. A node that is listed
	// several times gets as many turns. It requires Delegate.
	Helpers func() []string
	// Delegate calls Help on one of them.
	Delegate func(ctx context.Context, helper string, start pg.LSN, await func() error) (uploaded int64, err error)
}

// ErrNowhere indicates that missing WAL is permanently lost.
var ErrNowhere = errors.New("no other node can have the WAL")

// gapPatience is how long others are asked for WAL until it is given up for lost and archiving goes on behind it.
const gapPatience = 10 * time.Minute

// Status is the progress of an Archiver.
type Status struct {
	Begin, End pg.LSN // the newest contiguous range of archived WAL; 0: not known yet
	PieceEnd   pg.LSN // the last End within a segment; a record ends there, which it need not at the end of a segment
	Durable    pg.LSN // of the spool
	Gaps       []Gap  // what is missing before Begin
	Segments   uint64 // uploaded since the start
	Pieces     uint64
	Err        error // why nothing is uploaded now
	Moved      time.Time
}

// Lag returns how many bytes of durable WAL the store does not have.
func (s Status) Lag() uint64 {
	if s.Durable < s.End {
		return 0
	}
	return uint64(s.Durable - s.End)
}

// Archiver uploads one timeline's WAL out of a spool. Any number of them, on any nodes, may archive the same WAL: they
// write the same objects.
type Archiver struct {
	opt   Options
	mu    sync.Mutex
	st    Status
	spool Spool     // while Run runs
	since time.Time // of WAL being looked for elsewhere
	hurry chan struct{}

	failures     helperFailures
	helperDelay  atomic.Int64  // nanoseconds by which helpers bring the next upload forward
	helperDelays time.Duration // spent on helpers since the archive was last less than a segment behind
	caughtUp     time.Time     // when the archive last had all of the spool's WAL
}

// New creates an Archiver.
func New(opt Options) *Archiver {
	if opt.Log == nil {
		opt.Log = slog.New(slog.DiscardHandler)
	}
	if opt.Advance == nil {
		opt.Advance = func(context.Context, pg.LSN) error { return nil }
	}
	if opt.FromPeers == nil {
		opt.FromPeers = func(context.Context, pg.LSN, pg.LSN) (wal.Source, func(), error) { return nil, nil, ErrNowhere }
	}
	a := &Archiver{opt: opt, hurry: make(chan struct{}, 1)}
	a.failures.of = map[string]helperFailure{}
	return a
}

// Hurry requests immediate archiving of all durable WAL. It does not block.
func (a *Archiver) Hurry() {
	select {
	case a.hurry <- struct{}{}:
	default:
	}
}

// Status returns the current progress.
func (a *Archiver) Status() Status {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.spool != nil {
		a.st.Durable = a.spool.Durable() // the lag must be true above all while nothing can be uploaded
	}
	return a.st
}

func (a *Archiver) use(spool Spool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.spool = spool
}

func (a *Archiver) update(fn func(s *Status)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	fn(&a.st)
}

var backoff = retry.Backoff{Min: 200 * time.Millisecond, Max: 15 * time.Second}

// Run archives until ctx is done, the spool fails or the store proves to hold another history (ErrDiverged). Other
// errors are retried indefinitely.
func (a *Archiver) Run(ctx context.Context, spool Spool) error {
	a.use(spool)
	defer a.use(nil)
	a.since = time.Time{}
	if err := a.persist(ctx, func() error { return a.begin(ctx, spool) }); err != nil {
		return err
	}
	for {
		end := a.Status().End
		idle := spool.Durable() <= end
		if err := spool.WaitDurable(ctx, end); err != nil {
			return err
		}
		if idle {
			a.caughtUp = time.Now()
		}
		due, err := a.gather(ctx, spool, end)
		if err != nil {
			return err
		}
		if err := a.persist(ctx, func() error { return a.upload(ctx, spool, due) }); err != nil {
			return err
		}
	}
}

// persist repeats fn until it succeeds or can't.
func (a *Archiver) persist(ctx context.Context, fn func() error) error {
	for failures := 1; ; failures++ {
		err := fn()
		a.update(func(s *Status) { s.Err = err })
		var lost *wal.TrimmedError
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(err, ErrDiverged), errors.Is(err, wal.ErrSpoolClosed), errors.As(err, &lost):
			return err
		}
		wait := backoff.After(failures)
		a.opt.Log.Warn("could not archive WAL", "error", err, "retry_in", wait)
		if err := retry.Sleep(ctx, wait); err != nil {
			return err
		}
	}
}

// begin finds out what the store has already.
func (a *Archiver) begin(ctx context.Context, spool Spool) error {
	id, tli := a.opt.ID, a.opt.History.Timeline
	if err := a.putHistory(ctx); err != nil {
		return err
	}
	if spool.Durable() == 0 {
		// Nothing was received yet: where it begins is not known.
		if err := spool.WaitDurable(ctx, 0); err != nil {
			return err
		}
	}
	inv, err := list(ctx, a.opt.Store, id, id.timelineDir(tli))
	if err != nil {
		return err
	}
	first := spool.First()
	begin, ok := inv.First(tli)
	if !ok {
		begin = first
	}
	filled, err := a.fill(ctx, spool, inv.Gaps(tli, begin))
	if err != nil {
		return err
	}
	if filled {
		if inv, err = list(ctx, a.opt.Store, id, id.timelineDir(tli)); err != nil {
			return err
		}
	}
	// The newest run of WAL without gaps is gone on with. What lies between it and the spool's start can't be had from this spool.
	gaps := inv.Gaps(tli, begin)
	run := begin
	if len(gaps) > 0 {
		run = gaps[len(gaps)-1].End
	}
	end := inv.end(tli, run)
	if end < first && end > begin {
		switch err := a.bridge(ctx, end, first); {
		case err == nil:
			end = first
		case !errors.Is(err, ErrNowhere) && time.Since(a.since) < gapPatience:
			return fmt.Errorf("WAL from %s to %s is not archived, and this node does not have it: %w", end, first, err)
		}
	}
	if end < first {
		if end > begin {
			gaps = append(gaps, Gap{tli, end, first})
			a.opt.Log.Error("WAL is missing, both in the object store and on this node", "gap", gaps[len(gaps)-1].String())
		}
		run, end = first, first
	}
	a.update(func(s *Status) {
		s.Begin, s.Durable, s.Gaps = run, spool.Durable(), gaps
	})
	return a.moved(ctx, end)
}

// fill uploads what is missing between the WAL in the store and is in this spool: whoever gave it up for lost had not.
func (a *Archiver) fill(ctx context.Context, spool Spool, gaps []Gap) (filled bool, err error) {
	for _, g := range gaps {
		from, to := max(g.Begin, spool.First()), min(g.End, spool.Durable())
		if from >= to {
			continue
		}
		a.opt.Log.Info("found WAL that was missing in the object store", "gap", g.String())
		if err := a.copy(ctx, spool.DurableWAL(), from, to); err != nil {
			return filled, err
		}
		filled = true
	}
	return filled, nil
}

// bridge uploads WAL that others have: whoever leads now may have joined when the store was away.
func (a *Archiver) bridge(ctx context.Context, from, to pg.LSN) error {
	if a.since.IsZero() {
		a.since = time.Now()
	}
	src, done, err := a.opt.FromPeers(ctx, from, to)
	if err != nil {
		return err
	}
	defer done()
	return a.copy(ctx, src, from, to)
}

// copy uploads WAL of any number of segments.
func (a *Archiver) copy(ctx context.Context, src wal.Source, from, to pg.LSN) error {
	size := a.opt.ID.SegmentSize
	for at := from; at < to; {
		stop := min(size.Start(size.Number(at)+1), to)
		if err := a.put(ctx, src, at, stop); err != nil {
			return err
		}
		at = stop
	}
	return nil
}

// untilDue returns how long new WAL may still wait. Time that was spent on a helper does not extend that.
func (a *Archiver) untilDue() time.Duration {
	waited := max(time.Since(a.Status().Moved), min(a.opt.HeldBack, a.opt.Every/2))
	return a.opt.Every - waited - time.Duration(a.helperDelay.Load())
}

// gather waits until a segment is whole or the newest WAL is due, and tells whether it is.
func (a *Archiver) gather(ctx context.Context, spool Spool, end pg.LSN) (bool, error) {
	a.update(func(s *Status) { s.Durable = spool.Durable() })
	size := a.opt.ID.SegmentSize
	boundary := size.Start(size.Number(end) + 1)
	if spool.Durable() < boundary {
		a.helperDelays = 0
	}
	if fork, _, _ := a.opt.History.Range(a.opt.History.Timeline); end < fork && fork < boundary {
		return true, nil // the start of the segment comes from the parent timeline, and may be long overdue
	}
	due, cancel := context.WithTimeout(ctx, a.untilDue())
	hurried := false
	watching := make(chan struct{})
	go func() {
		defer close(watching)
		select {
		case <-a.hurry:
			hurried = true
			cancel()
		case <-due.Done():
		}
	}()
	err := spool.WaitDurable(due, boundary-1)
	late := due.Err() != nil
	cancel()
	<-watching
	switch {
	case ctx.Err() != nil:
		return false, context.Cause(ctx)
	case late || hurried: // also where a segment became whole just then: nobody hurries again
		return true, nil
	}
	return false, err
}

// upload brings the store up to what is durable now: whole segments, and the newest WAL behind them where it is due.
func (a *Archiver) upload(ctx context.Context, spool Spool, due bool) error {
	durable := spool.Durable()
	a.update(func(s *Status) { s.Durable = durable })
	if err := a.uploadSegments(ctx, spool, a.opt.ID.SegmentSize.Floor(durable)); err != nil {
		return err
	}
	end := a.Status().End
	if end >= durable || !due {
		return nil
	}
	if err := a.put(ctx, spool.DurableWAL(), end, durable); err != nil {
		return err
	}
	a.helperDelay.Store(0)
	a.helperDelays = 0
	return a.moved(ctx, durable)
}

func (a *Archiver) moved(ctx context.Context, end pg.LSN) error {
	a.update(func(s *Status) {
		s.End, s.Moved = end, time.Now()
		if a.opt.ID.SegmentSize.Offset(end) != 0 {
			s.PieceEnd = end
		}
	})
	if err := a.opt.Advance(ctx, end); err != nil {
		a.opt.Log.Warn("archived WAL, but could not advance the replication slot; the primary still retains that WAL", "to", end, "error", err)
	}
	return nil
}

// put uploads the WAL of one segment between two LSNs: all of it, or a piece.
func (a *Archiver) put(ctx context.Context, src wal.Source, from, to pg.LSN) error {
	return assemble(a.opt.Dir, a.opt.ID, a.opt.History.Timeline, src, from, to, func(h head, body store.Body) error { return a.putObject(ctx, h, body) })
}

func (a *Archiver) putObject(ctx context.Context, h head, body store.Body) error {
	id, tli, from, to := a.opt.ID, h.timeline, h.start, h.start+pg.LSN(h.length)
	number := id.SegmentSize.Number(from)
	whole := to-from == pg.LSN(id.SegmentSize)
	name := id.segmentName(tli, number)
	if !whole {
		name = id.pieceName(tli, number, id.SegmentSize.Offset(from), id.SegmentSize.Offset(from)+uint32(to-from), h.crc)
	}
	if err := a.putOnce(ctx, name, h, body); err != nil {
		return err
	}
	a.update(func(s *Status) {
		if whole {
			s.Segments++
		} else {
			s.Pieces++
		}
	})
	return nil
}

// putOnce stores an object. If it exists, from another node or an attempt whose response was lost, it must have the same
// WAL.
func (a *Archiver) putOnce(ctx context.Context, name string, want head, body store.Body) error {
	if err := a.opt.Store.Put(ctx, name, body); !errors.Is(err, store.ErrExists) {
		return err
	}
	h, err := readHead(ctx, a.opt.Store, name)
	if err != nil {
		return err
	}
	if h != want {
		return fmt.Errorf("%w: %s; use another --store for this cluster", ErrDiverged, name)
	}
	return nil
}

func readHead(ctx context.Context, s store.Store, name string) (head, error) {
	first, err := store.ReadAll(ctx, s, name, 0, headSize)
	if err != nil {
		return head{}, err
	}
	return decodeHead(name, first)
}
