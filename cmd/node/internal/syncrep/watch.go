package syncrep

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file tells a node whether it may delay its acknowledgements. PostgreSQL does not notify a standby that it has become
// synchronous, so the node reads the setting again for each delay. It uses an SQL session, because a second replication
// connection could take the last of max_wal_senders from a standby.

const (
	// answerLasts is how long an answer is relied on if no further one arrives.
	answerLasts = 250 * time.Millisecond
	// sessionLasts is less than the five seconds for which commands such as CREATE DATABASE ... TEMPLATE wait for other
	// sessions to leave a database.
	sessionLasts = 4 * time.Second
	// answerTimeout is how much longer a session may wait for its last answer.
	answerTimeout = 500 * time.Millisecond
	// matchLasts is the pause after the setting has matched.
	matchLasts = 20 * time.Second
	// lastingFailures is after how many consecutive failures their reason is logged.
	lastingFailures = 3
)

// failureBackoff grows long, because the server logs each connection that it refuses.
var failureBackoff = retry.Backoff{Min: time.Second, Max: 5 * time.Minute}

var errMatches = errors.New("synchronous_standby_names matches this node")

// Session is the part of a *stream.Conn that a Watch uses.
type Session interface {
	CheckPolling(context.Context) error
	SynchronousNames(context.Context, stream.ServerIdentity) (string, error)
	Close()
}

// Watch follows whether synchronous_standby_names matches one standby. It connects only while it is being asked.
type Watch struct {
	standby string
	server  stream.ServerIdentity
	connect func(context.Context) (Session, error)
	log     *slog.Logger

	asked     chan struct{}
	unmatched atomic.Pointer[time.Time] // when the setting was last read; nil if it matched or could not be read
}

// NewWatch returns a Watch for the standby with an application_name. Run starts it.
func NewWatch(standby string, server stream.ServerIdentity, connect func(context.Context) (Session, error), log *slog.Logger) *Watch {
	return &Watch{standby: standby, server: server, connect: connect, log: log, asked: make(chan struct{}, 1)}
}

// Asynchronous reports whether the setting was just seen not to match the standby. It does not block, but has the
// setting read again for the next call.
func (w *Watch) Asynchronous() bool {
	select {
	case w.asked <- struct{}{}:
	default:
	}
	at := w.unmatched.Load()
	return at != nil && time.Since(*at) < answerLasts
}

// Run reads the setting on demand until ctx ends.
func (w *Watch) Run(ctx context.Context) error {
	for failures := 0; ; {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-w.asked:
		}
		err := w.runSession(ctx)
		if err == nil {
			failures = 0
			continue
		}
		w.unmatched.Store(nil)
		pause := matchLasts
		if !errors.Is(err, errMatches) {
			failures++
			if failures == lastingFailures {
				w.log.Info("WAL is not batched, which costs this node more CPU time", "reason", err)
			}
			pause = failureBackoff.After(failures)
		}
		if err := retry.Sleep(ctx, pause); err != nil {
			return err
		}
	}
}

// runSession reads the setting at once, and again on demand for sessionLasts. It returns nil if it never matched.
func (w *Watch) runSession(ctx context.Context) error {
	over := time.After(sessionLasts)
	ctx, cancel := context.WithTimeout(ctx, sessionLasts+answerTimeout)
	defer cancel()
	session, err := w.connect(ctx)
	if err != nil {
		return err
	}
	defer session.Close()
	if err := session.CheckPolling(ctx); err != nil {
		return err
	}
	for {
		setting, err := session.SynchronousNames(ctx, w.server)
		if err != nil {
			return err
		}
		if Parse(setting).priority(w.standby) >= 0 {
			return errMatches
		}
		w.unmatched.Store(new(time.Now()))
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-over:
			return nil
		case <-w.asked:
		}
	}
}
