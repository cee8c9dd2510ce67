package pageapi

// This file lets concurrent reads share the search for the latest position of a lineage. One search is a round. A read
// joins only a round that has not begun, since the answers of an earlier one may lack what its caller has already seen.

import (
	"context"
	"sync"
	"time"
)

// overlapAfter is how long a round waits for the previous one, which may be held up by a silent node.
const overlapAfter = 20 * time.Millisecond

// rounds schedules the rounds of one client.
type rounds struct {
	ctx   context.Context   // of the client: a round belongs to none of its reads
	async func(func()) bool // Client.goAsync
	find  func(ctx context.Context, branch uint32) (Position, error)

	mu   sync.Mutex
	last map[uint32]*round // the newest round of each lineage, until it ends
}

type round struct {
	cancel context.CancelCauseFunc

	// Guarded by rounds.mu.
	open    bool // reads may join
	readers int

	done chan struct{} // closed once at and err are set
	at   Position
	err  error
}

// await returns the outcome of a round that begins after the call does.
func (s *rounds) await(ctx context.Context, branch uint32) (Position, error) {
	r := s.join(branch)
	if r == nil {
		return Position{}, errClosed
	}
	select {
	case <-r.done:
		return r.at, r.err
	case <-ctx.Done():
	}
	if s.leave(r) {
		r.cancel(context.Cause(ctx))
		<-r.done
		return r.at, r.err // which names the nodes that did not respond
	}
	return Position{}, Errorf(Unavailable, "the nodes did not respond in time: %w", context.Cause(ctx))
}

// join returns nil if the client is closed.
func (s *rounds) join(branch uint32) *round {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.last[branch]
	if last != nil && last.open {
		last.readers++
		return last
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	r := &round{cancel: cancel, open: true, readers: 1, done: make(chan struct{})}
	if !s.async(func() { s.run(ctx, branch, r, last) }) {
		cancel(nil)
		return nil
	}
	s.last[branch] = r
	return r
}

// leave reports whether nobody needs the round any more.
func (s *rounds) leave(r *round) (abandoned bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r.readers--
	if r.readers > 0 {
		return false
	}
	r.open = false
	return true
}

func (s *rounds) run(ctx context.Context, branch uint32, r, previous *round) {
	defer r.cancel(nil)
	if previous != nil {
		select {
		case <-previous.done:
		case <-time.After(overlapAfter):
		case <-ctx.Done():
		}
	}
	s.mu.Lock()
	r.open = false
	s.mu.Unlock()

	r.at, r.err = s.find(ctx, branch)

	s.mu.Lock()
	if s.last[branch] == r {
		delete(s.last, branch)
	}
	s.mu.Unlock()
	close(r.done)
}
