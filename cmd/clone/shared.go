package clone

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/pageapi"
)

// How long a shared clone stays that nobody is connected to.
const (
	unusedFor  = 5 * time.Minute
	writtenFor = 24 * time.Hour // somebody may come back for what was written
	lookEvery  = 30 * time.Second
	mostShared = 50
)

// Pool hands out clones for sessions that name a moment. Sessions at the same LSN share one, until somebody writes to it: whoever comes later gets a fresh one.
type Pool struct {
	Home       Home
	Supervisor *Client
	Pages      *pageapi.Client
	Like       Request // what all clones of the pool have in common

	mu      sync.Mutex
	making  map[pageapi.Position]*making
	written map[string]bool // clones by name that are not shared any more
	handed  map[pageapi.Position]handed
}

// handed is a clone that was handed out, and when the supervisor was asked for it.
type handed struct {
	clone *Clone
	asked time.Time
}

// askAgain is how long a clone is handed out without asking the supervisor, for which it was used just now. It is much shorter than unusedFor.
const askAgain = 20 * time.Second

// making is a clone that several sessions may wait for.
type making struct {
	done  chan struct{}
	clone *Clone
	err   error
}

// Open returns a running clone as of a position that nobody was seen to write to. last is the time of the last commit before it.
func (p *Pool) Open(ctx context.Context, at pageapi.Position, last time.Time) (*Clone, error) {
	if c := p.again(at); c != nil {
		return c, nil
	}
	p.mu.Lock()
	m := p.making[at]
	first := m == nil
	if first {
		m = &making{done: make(chan struct{})}
		if p.making == nil {
			p.making = map[pageapi.Position]*making{}
		}
		p.making[at] = m
		p.mu.Unlock()
		// Others wait for it, too: it is made to the end if the first one leaves.
		m.clone, m.err = p.open(context.WithoutCancel(ctx), at, last)
		p.mu.Lock()
		delete(p.making, at)
		if m.err == nil && !m.clone.Alone {
			maps.DeleteFunc(p.handed, func(_ pageapi.Position, h handed) bool { return time.Since(h.asked) > askAgain })
			if p.handed == nil {
				p.handed = map[pageapi.Position]handed{}
			}
			p.handed[at] = handed{m.clone, time.Now()}
		}
		close(m.done)
	}
	p.mu.Unlock()
	select {
	case <-m.done:
		if !first && m.err == nil && m.clone.Alone {
			return p.Open(ctx, at, last)
		}
		return m.clone, m.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// again is the clone that was handed out last, if sessions still share it.
func (p *Pool) again(at pageapi.Position) *Clone {
	p.mu.Lock()
	h, ok := p.handed[at]
	p.mu.Unlock()
	if !ok || time.Since(h.asked) > askAgain || p.wasWritten(h.clone.Name) {
		return nil
	}
	if now, err := p.Home.Get(h.clone.Name); err != nil || !now.Shared || now.Stopped || !now.Created.Equal(h.clone.Created) {
		return nil
	}
	return h.clone
}

// Lost has the supervisor look after a clone whose server does not answer, when it is wanted next.
func (p *Pool) Lost(c *Clone) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.handed, pageapi.Position{Branch: c.Branch, LSN: c.LSN})
}

func (p *Pool) open(ctx context.Context, at pageapi.Position, last time.Time) (*Clone, error) {
	names, err := p.Home.names()
	if err != nil {
		return nil, err
	}
	running := 0
	for _, name := range names {
		c, err := p.Home.Get(name)
		if err == nil && c.Shared && !c.Stopped {
			running++
		}
		if err != nil || !c.Shared || c.Alone || c.Stopped || c.LSN != at.LSN || c.Branch != at.Branch || p.wasWritten(name) {
			continue
		}
		// The supervisor counts from now that it is used.
		if s, err := p.Supervisor.Start(ctx, name); err == nil {
			return s.Clone, nil
		}
	}
	if running >= mostShared {
		return nil, fmt.Errorf("%d servers of the past are running already: try again in %s, or remove some with everpage clone rm", running, unusedFor)
	}
	r := p.Like
	r.At, r.Time, r.Shared, r.Supervisor = at, last, true, p.Supervisor
	for n := 1; ; n++ {
		r.Name = fmt.Sprintf("sql-%d-%X-%d", at.Branch, uint64(at.LSN), n)
		c, err := Create(ctx, p.Pages, p.Home, r)
		if errors.Is(err, errTaken) {
			continue
		}
		if err != nil {
			return nil, err
		}
		p.mu.Lock()
		delete(p.written, c.Name) // an earlier one had the name
		p.mu.Unlock()
		s, err := p.Supervisor.StartNew(ctx, c)
		return s.Clone, err // which knows what the supervisor has written to it
	}
}

// Written has a clone not shared any more, since somebody wrote to it.
func (p *Pool) Written(c *Clone) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.written == nil {
		p.written = map[string]bool{}
	}
	p.written[c.Name] = true
}

func (p *Pool) wasWritten(name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.written[name]
}

// Has tells whether there is a clone as of a position that sessions share.
func (p *Pool) Has(at pageapi.Position) bool {
	names, _ := p.Home.names()
	for _, name := range names {
		if c, err := p.Home.Get(name); err == nil && c.Shared && c.LSN == at.LSN && c.Branch == at.Branch {
			return true
		}
	}
	return false
}

// Socket is the path of a clone's Unix socket.
func (p *Pool) Socket(c *Clone) string { return p.Home.socket(c) }

// WasWritten is a query that any role can ask. It tells whether the clone has given out a transaction number, also to one that is still open, or ended one that was prepared.
func (c *Clone) WasWritten() string {
	if c.Alone { // nobody else has been there
		return "SELECT false"
	}
	// The age of a number is how many were given out from it on (GetStableLatestTransactionId). A new session has to wait for this query, and this is the shortest.
	query := fmt.Sprintf("SELECT pg_catalog.age('%d'::pg_catalog.xid) OPERATOR(pg_catalog.<>) 0", uint32(c.NextXID))
	if c.Prepared > 0 {
		query += fmt.Sprintf(" OR (SELECT count(*) FROM pg_catalog.pg_locks WHERE locktype = 'transactionid' AND mode = 'ExclusiveLock') <> %d", c.Prepared)
	}
	return query
}

// written asks it.
func (h Home) written(ctx context.Context, c *Clone) (bool, error) {
	config, err := h.config(c)
	if err != nil {
		return false, err
	}
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return false, err
	}
	defer conn.Close(ctx)
	r := conn.ExecParams(ctx, c.WasWritten(), nil, nil, nil, nil).Read()
	if r.Err != nil {
		return false, r.Err
	}
	return string(r.Rows[0][0]) == "t", nil
}

// nextXID is the next transaction number that a clone gives out, with its epoch.
func (h Home) nextXID(ctx context.Context, c *Clone) (uint64, error) {
	config, err := h.config(c)
	if err != nil {
		return 0, err
	}
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return 0, err
	}
	defer conn.Close(ctx)
	r := conn.ExecParams(ctx, "SELECT pg_snapshot_xmax(pg_current_snapshot())", nil, nil, nil, nil).Read()
	if r.Err != nil {
		return 0, r.Err
	}
	return strconv.ParseUint(string(r.Rows[0][0]), 10, 64)
}
