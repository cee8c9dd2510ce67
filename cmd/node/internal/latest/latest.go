// Package latest waits until a node has every commit that has returned on the primary.
//
// The primary's flush position covers the synchronous commits. Its insert position covers all, but an idle primary can
// leave the WAL before it unflushed for many seconds. So if the two differ, the node asks which of the transactions
// that it sees in progress have committed, and waits only for those.
package latest

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"everpage/chunk"
	"everpage/cluster/fsm"
	"everpage/cmd/compute/inquiry"
	"everpage/wal"
	"everpage/wal/heap"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

const (
	askTimeout      = 3 * time.Second        // for each question to the primary
	lostTimeout     = 500 * time.Millisecond // for a connection to a primary that is presumed lost
	lostFor         = 5 * time.Second        // for which such a failure stands
	maxSessions     = 2                      // on the primary at a time
	maxInProgress   = 10_000                 // transactions in one question
	compareInterval = 250 * time.Millisecond
	pollInterval    = 2 * time.Millisecond
)

// The errors of Wait. Every user of the SQL endpoint may see them, so they name neither a server nor a role.
var (
	errDetached   = errors.New("no primary is attached")
	errImported   = errors.New("the history was imported, and no server is attached")
	errArchive    = errors.New("WAL comes from an archive")
	errNewHistory = errors.New("the base backup of a new history is still being imported")
	errFenced     = errors.New("the primary is fenced by a pending take-over")
	errNoAnswer   = errors.New("the primary could not be asked for its latest commit")
	errSetBack    = errors.New("the primary has less WAL than the history")
)

// ErrBehind is the error of Wait if the primary has answered.
var ErrBehind = errors.New("the node did not catch up with the primary within the timeout")

// RecordEnd lowers an LSN that the node has received, but that lies within an incomplete record, to the record's start.
type RecordEnd func(branch uint32, lsn pg.LSN) pg.LSN

// Waiter waits for the primary of one source. It is safe for concurrent use.
type Waiter struct {
	store     *chunk.Store
	connector stream.Connector
	sender    inquiry.Server // the mount of "everpage primary"
	state     func() *fsm.State
	recordEnd RecordEnd
	log       *slog.Logger
	sessions  chan struct{}
	standby   atomic.Pointer[Standby]
	lost      atomic.Pointer[time.Time] // when WaitUnlessLost last found no primary
}

// New returns a Waiter. It connects to the primary only for the duration of a question.
func New(connector stream.Connector, sender inquiry.Server, store *chunk.Store, state func() *fsm.State, recordEnd RecordEnd, log *slog.Logger) *Waiter {
	return &Waiter{store: store, connector: connector, sender: sender, state: state, recordEnd: recordEnd, log: log, sessions: make(chan struct{}, maxSessions)}
}

// Wait returns nil once main has every commit that returned before the call. An error says why it may not have them.
// Through a standby, that excludes the commits of which the standby has not heard yet.
func (w *Waiter) Wait(ctx context.Context) error {
	switch s := w.state(); {
	case s.Follow.Kind == pg.KindReplay && s.Follow.Conninfo == "":
		return errImported
	case s.Follow.Kind == pg.KindReplay:
		return errArchive
	case s.TakeOvers.Pending.ID != "":
		return errFenced
	case !s.Beginning():
		if standby := w.observe(ctx); standby != nil {
			return w.awaitStandby(ctx, s, standby)
		}
	}
	return w.awaitPrimary(ctx)
}

// WaitUnlessLost is Wait for a caller who is replacing the primary, and should not be held up by its silence.
func (w *Waiter) WaitUnlessLost(ctx context.Context) error {
	if f := w.state().Follow; f.HasPrimary() && f.Kind != pg.KindReplay {
		probing, cancel := context.WithTimeout(ctx, lostTimeout)
		defer cancel()
		if err := w.probe(probing); err != nil {
			w.lost.Store(new(time.Now()))
			return err
		}
	}
	return w.Wait(ctx)
}

func (w *Waiter) probe(ctx context.Context) error {
	if w.state().Follow.Sender == "" {
		return w.ask(ctx, func(context.Context, *stream.Conn) error { return nil }, stream.SQL, stream.Replication)
	}
	return w.askPrimary(ctx, func(ctx context.Context, server inquiry.Server) error {
		_, err := server.WALEnd(ctx)
		return err
	})
}

// SeemsLost reports whether WaitUnlessLost has just found no primary.
func (w *Waiter) SeemsLost() bool {
	at := w.lost.Load()
	return at != nil && time.Since(*at) < lostFor
}

func (w *Waiter) awaitPrimary(ctx context.Context) error {
	p, err := w.awaitFlushed(ctx)
	if err != nil || p.Inserted == p.Flushed || w.hasInserted(p) {
		return err
	}
	if p.Inserted != 0 {
		if err := w.awaitTransactions(ctx, p); err == nil || errors.Is(err, ErrBehind) {
			return err
		}
	}
	// The transactions cannot be compared, for example because other nodes have pg_xact. Rely on the WAL writer.
	due := time.Now().Add(p.FlushDelay)
	if err := until(ctx, func() bool { return w.hasInserted(p) || time.Now().After(due) }); err != nil || w.hasInserted(p) {
		return err
	}
	_, err = w.awaitFlushed(ctx)
	return err
}

// awaitFlushed asks the primary for its position, and waits for the WAL that it has flushed.
func (w *Waiter) awaitFlushed(ctx context.Context) (p stream.WALEnd, err error) {
	s := w.state()
	switch {
	case !s.Follow.HasPrimary():
		return p, errDetached
	case s.Beginning():
		return p, errNewHistory
	}
	before, _ := w.store.Progress(s.Main)
	err = w.askPrimary(ctx, func(ctx context.Context, server inquiry.Server) (err error) {
		p, err = server.WALEnd(ctx)
		return err
	}, stream.SQL, stream.Replication)
	if err != nil {
		return p, err
	}
	if before.Timeline == p.Timeline && before.Readable > p.Flushed+wal.LongPageHeaderSize {
		return p, errSetBack
	}
	compared := time.Now()
	return p, until(ctx, func() bool {
		branch, lsn := w.readable(p)
		if lsn >= w.recordEnd(branch, p.Flushed) {
			return true
		}
		// The WAL writer stops at a page boundary, usually within a record. A node that gets its WAL from other nodes
		// does not receive that record until it is complete.
		if p.Flushed%pg.BlockSize != 0 || p.Checkpoint == 0 || lsn <= p.Checkpoint || time.Since(compared) < compareInterval {
			return false
		}
		err := w.awaitTransactions(ctx, p)
		compared = time.Now()
		return err == nil
	})
}

// awaitTransactions waits for the commits that follow the primary's last checkpoint, which the node must have.
func (w *Waiter) awaitTransactions(ctx context.Context, p stream.WALEnd) error {
	xids, err := w.inProgress(ctx, p, func(yield func(uint64) bool) {
		for xid := p.FirstXID; xid < p.EndXID && yield(xid); xid++ {
		}
	})
	if err != nil || len(xids) == 0 {
		return err
	}
	err = w.askPrimary(ctx, func(ctx context.Context, server inquiry.Server) (err error) {
		xids, err = server.Committed(ctx, xids)
		return err
	}, stream.SQL)
	for err == nil && len(xids) > 0 {
		if retry.Sleep(ctx, pollInterval) != nil {
			return ErrBehind
		}
		xids, err = w.inProgress(ctx, p, slices.Values(xids))
	}
	return err
}

// inProgress returns those of some transactions whose end this node has not ingested. It returns none once the node has
// reached the insert position.
func (w *Waiter) inProgress(ctx context.Context, p stream.WALEnd, xids iter.Seq[uint64]) (open []uint64, err error) {
	branch, lsn := w.readable(p)
	page, loaded := make([]byte, pg.BlockSize), ^uint32(0)
	for full := range xids {
		xid := pg.TransactionID(full)
		if number := xid / pg.XactsPerPage; number != loaded {
			if w.hasInserted(p) {
				return nil, nil
			}
			loaded = number
			if err := w.store.Page(ctx, branch, pg.SLRUPage(pg.Xact, number), lsn, page); errors.Is(err, chunk.ErrNotFound) {
				clear(page) // the record that creates it is not flushed either
			} else if err != nil {
				return nil, err
			}
		}
		if status := heap.StatusOf(page, xid); xid >= pg.FirstNormalXID && status != heap.Committed && status != heap.Aborted {
			if open = append(open, full); len(open) > maxInProgress {
				return nil, errors.New("too many transactions are in progress")
			}
		}
	}
	return open, nil
}

// readable returns main and its latest LSN. Both are 0 until main has followed the primary to its timeline. All
// waits poll it, so it also keeps the node from batching WAL.
func (w *Waiter) readable(p stream.WALEnd) (uint32, pg.LSN) {
	main := w.state().Branch(0)
	if main == nil || main.Timeline != p.Timeline {
		return 0, 0
	}
	w.store.Demand(main.Number)
	progress, _ := w.store.Progress(main.Number)
	return main.Number, progress.Readable
}

func (w *Waiter) hasInserted(p stream.WALEnd) bool {
	_, lsn := w.readable(p)
	return p.Inserted != 0 && lsn >= p.Inserted
}

// askPrimary asks the primary's mount if that sends the WAL, and otherwise calls ask.
func (w *Waiter) askPrimary(ctx context.Context, question func(context.Context, inquiry.Server) error, modes ...stream.Mode) error {
	s := w.state()
	if s.Follow.Sender == "" {
		return w.ask(ctx, func(ctx context.Context, c *stream.Conn) error {
			return question(ctx, inquiry.Session{Conn: c, Identity: identityOf(s)})
		}, modes...)
	}
	return w.inTurn(ctx, func(ctx context.Context) error {
		if err := question(ctx, w.sender); err != nil {
			w.log.Debug("could not ask the primary's mount for its latest commit", "error", err)
			return errNoAnswer
		}
		return nil
	})
}

// ask calls question with a new connection of each mode in turn, until it succeeds.
func (w *Waiter) ask(ctx context.Context, question func(context.Context, *stream.Conn) error, modes ...stream.Mode) error {
	return w.inTurn(ctx, func(ctx context.Context) error {
		s := w.state()
		for _, mode := range modes {
			c, err := w.connector.ConnectOne(ctx, s.Follow.Conninfo, mode, "everpage position", identityOf(s))
			if err == nil {
				err = question(ctx, c)
				c.Close()
			}
			if err == nil {
				return nil
			}
			w.log.Debug("could not ask the primary for its latest commit", "error", err)
		}
		return errNoAnswer
	})
}

// inTurn limits the number and the duration of the sessions on the primary.
func (w *Waiter) inTurn(ctx context.Context, session func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	select {
	case w.sessions <- struct{}{}:
		defer func() { <-w.sessions }()
	case <-ctx.Done():
		return errNoAnswer
	}
	return session(ctx)
}

func identityOf(s *fsm.State) stream.ServerIdentity {
	return stream.ServerIdentity{SystemID: s.Follow.SystemIdentifier, Timeline: s.FollowedTimeline()}
}

func until(ctx context.Context, done func() bool) error {
	for !done() {
		if retry.Sleep(ctx, pollInterval) != nil {
			return ErrBehind
		}
	}
	return nil
}
