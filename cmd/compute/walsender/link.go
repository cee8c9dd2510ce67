package walsender

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi/walproto"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file runs the connection to one node. A batch is sent only once the previous one is acknowledged, so a slow node gets
// fewer and larger ones, and does not fall behind.

const (
	maxFrame = 256 << 10
	maxBatch = 16 << 20

	answerTimeout = 10 * time.Second
)

// link is a connection to a node.
type link struct {
	sender  *Sender
	conn    *walproto.Conn
	greeted string        // the cluster that the hello has named
	due     chan struct{} // there may be WAL to send
	report  chan struct{} // a Progress is due

	// Sender.mu guards the following.
	node      string // empty until the first Standing
	from      pg.LSN // Standing.From
	sent      pg.LSN // 0 while no WAL is being sent
	awaitsAck bool
}

// run always returns an error.
func (l *link) run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return l.conn.Watch(ctx) })
	g.Go(func() error { return l.receive(ctx, g) })
	g.Go(func() error { return l.sendWAL(ctx) })
	g.Go(func() error { return l.sendProgress(ctx) })
	return g.Wait()
}

func (l *link) receive(ctx context.Context, answering *errgroup.Group) error {
	for {
		frame, err := l.conn.Receive()
		if err != nil {
			return err
		}
		m := frame.Message
		switch {
		case frame.Kind == walproto.KindAck:
			err = l.sender.acknowledge(l, frame.LSN)
		case m.Standing != nil:
			err = l.sender.adopt(l, m.Standing)
		case m.Question != nil:
			answering.Go(func() error { return l.answer(ctx, m.Question) })
		case m.Refusal != nil && m.Refusal.Final:
			err = fmt.Errorf("%w: %s", ErrReplaced, m.Refusal.Reason)
		case m.Refusal != nil:
			err = errors.New(m.Refusal.Reason)
		}
		if err != nil {
			return err
		}
	}
}

func (l *link) answer(ctx context.Context, q *walproto.Question) error {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	body, err := l.sender.o.Answer(ctx, q.Body)
	answer := &walproto.Answer{ID: q.ID, Body: body}
	if err != nil {
		answer.Error = err.Error()
	}
	return l.conn.Send(walproto.Message{Answer: answer})
}

func (l *link) sendWAL(ctx context.Context) error {
	var buffer []byte
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-l.due:
		}
		from, to := l.nextBatch()
		if from >= to {
			continue
		}
		if buffer == nil {
			buffer = make([]byte, maxFrame)
		}
		err := l.sendBatch(buffer, from, to)
		if errors.Is(err, os.ErrNotExist) {
			l.awaitStanding()
		} else if err != nil {
			return err
		}
	}
}

// nextBatch returns the range to send now, which may be empty.
func (l *link) nextBatch() (from, to pg.LSN) {
	s := l.sender
	s.mu.Lock()
	defer s.mu.Unlock()
	if l.node == "" || !s.takesWAL(l.node) {
		l.sent = 0
		return 0, 0
	}
	if l.awaitsAck {
		return 0, 0
	}
	from = l.sent
	if from == 0 {
		from = min(l.from, s.end-1) // a node that is ahead must show that
	}
	if from == 0 || from >= s.end {
		return 0, 0
	}
	l.sent = min(s.end, from+maxBatch)
	l.awaitsAck = true
	return from, l.sent
}

func (l *link) sendBatch(buffer []byte, from, to pg.LSN) error {
	for at := from; at < to; {
		n, err := l.sender.o.WAL.ReadWAL(buffer[:min(pg.LSN(len(buffer)), to-at)], at)
		if err != nil {
			return err
		}
		kind := walproto.KindWAL
		if at+pg.LSN(n) == to {
			kind = walproto.KindBatchEnd
		}
		if err := l.conn.SendFrame(kind, at, buffer[:n]); err != nil {
			return err
		}
		at += pg.LSN(n)
	}
	return nil
}

// awaitStanding stops sending until the node says again where to begin. It gets removed WAL from its peers or the archive.
func (l *link) awaitStanding() {
	s := l.sender
	s.mu.Lock()
	defer s.mu.Unlock()
	l.sent = 0
	l.awaitsAck = false
	signal(l.report)
}

func (l *link) sendProgress(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-l.report:
		case <-time.After(retry.UntilTick(walproto.Heartbeat)):
		}
		progress := l.progress()
		if progress == nil {
			continue
		}
		if err := l.conn.Send(walproto.Message{Progress: progress}); err != nil {
			return err
		}
	}
}

// progress returns nil unless the link is established.
func (l *link) progress() *walproto.Progress {
	s := l.sender
	s.mu.Lock()
	if s.links[l.node] != l {
		s.mu.Unlock()
		return nil
	}
	p := &walproto.Progress{End: s.end, OverriddenWALLevel: s.o.OverriddenWALLevel}
	if s.isSettled() {
		p.Settled = s.quorum.Epoch
	}
	from, isIdle := l.from, l.sent == 0
	s.mu.Unlock()
	p.Lacking = isIdle && from != 0 && from < p.End && !s.o.WAL.Has(from)
	return p
}
