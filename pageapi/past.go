package pageapi

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Past reads a lineage at any LSN, for name lookups and history searches. The cluster states that it returns omit
// configuration files.
type Past struct {
	client *Client
	branch uint32

	fetching retry.Mutex // guards states, and is held while one is fetched
	states   map[pg.LSN]*ClusterState

	mu   sync.Mutex
	slru map[pastSegment][]byte
}

type pastSegment struct {
	slruSegment
	at pg.LSN
}

var _ datadir.Past = (*Past)(nil)

// Past returns a reader for a lineage. Pass an explicit number, because main may change between reads.
func (c *Client) Past(branch uint32) *Past {
	return &Past{client: c, branch: branch, states: map[pg.LSN]*ClusterState{}, slru: map[pastSegment][]byte{}}
}

// Catalogs resolves a position, and returns it with a reader for the system catalogs there.
func (c *Client) Catalogs(ctx context.Context, at Position) (*Past, Position, error) {
	s, err := c.stateAt(ctx, at, noOutage, false)
	if err != nil {
		return nil, at, err
	}
	p := c.Past(s.Branch)
	p.states[s.LSN] = s
	return p, p.position(s.LSN), nil
}

func (p *Past) position(at pg.LSN) Position { return Position{Branch: p.branch, LSN: at} }

// absence gives errors about what is not there the names that datadir knows.
func absence(err error) error {
	switch CodeOf(err) {
	case OutOfWindow:
		return fmt.Errorf("%w: %w", pgcatalog.ErrOutside, err)
	case NotFound:
		return fmt.Errorf("%w: %w", pgcatalog.ErrAbsent, err)
	}
	return err
}

// pastKept bounds what is kept of earlier answers.
const pastKept = 16

// kept remembers an answer, and forgets all others once there are many.
func kept[K comparable, V any](m map[K]V, key K, v V) {
	if len(m) >= pastKept {
		clear(m)
	}
	m[key] = v
}

// Cluster implements datadir.Past.
func (p *Past) Cluster(ctx context.Context, at pg.LSN) (*datadir.Cluster, error) {
	if err := p.fetching.LockContext(ctx); err != nil {
		return nil, errQueued(err)
	}
	defer p.fetching.Unlock()
	if s := p.states[at]; s != nil {
		return &s.Cluster, nil
	}
	s, err := p.client.stateAt(ctx, p.position(at), noOutage, false)
	if err != nil {
		return nil, absence(err)
	}
	kept(p.states, at, s)
	return &s.Cluster, nil
}

// Blocks implements datadir.Past.
func (p *Past) Blocks(ctx context.Context, fork pg.RelFork, at pg.LSN) (pg.BlockNumber, error) {
	n, _, err := p.client.RelSize(ctx, p.position(at), fork)
	return n, absence(err)
}

// ReadBlocks implements datadir.Past.
func (p *Past) ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	if slru, ok := (pg.PageKey{RelFork: fork}).SLRU(); ok {
		return p.readSLRU(ctx, slru, first, at, dst)
	}
	blocks := make([]pg.BlockNumber, len(dst)/pg.BlockSize)
	for i := range blocks {
		blocks[i] = first + pg.BlockNumber(i)
	}
	_, err := p.client.Pages(ctx, p.position(at), fork, blocks, dst)
	return absence(err)
}

// readSLRU reads one page.
func (p *Past) readSLRU(ctx context.Context, slru pg.SLRU, page uint32, at pg.LSN, dst []byte) error {
	key := pastSegment{slruSegment{slru, page / pg.SLRUPagesPerSegment}, at}
	p.mu.Lock()
	segment, ok := p.slru[key]
	p.mu.Unlock()
	if !ok { // without the lock, so that reads at different LSNs run concurrently
		var err error
		if segment, err = p.client.SLRUSegment(ctx, p.position(at), slru, key.number); err != nil {
			return absence(err)
		}
		p.mu.Lock()
		kept(p.slru, key, segment)
		p.mu.Unlock()
	}
	clear(dst)
	if offset := int(page%pg.SLRUPagesPerSegment) * pg.BlockSize; offset < len(segment) {
		copy(dst, segment[offset:])
	}
	return nil
}

// Versions implements datadir.Past.
func (p *Past) Versions(ctx context.Context, page pg.PageKey, at pg.LSN, fn func(end pg.LSN, record string) bool) error {
	_, err := p.client.History(ctx, p.position(at), page, 0, func(v Version) error {
		if !fn(v.LSN, v.Record) {
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		return nil
	}
	return absence(err)
}

// Ended implements datadir.Past.
func (p *Past) Ended(ctx context.Context, xid pg.TransactionID) (m pgcatalog.Moment, ok bool, err error) {
	return p.end(ctx, Target{Branch: p.branch, XID: &xid}, func(e CommitEntry) bool { return e.XID == xid })
}

// EndedAt implements datadir.Past.
func (p *Past) EndedAt(ctx context.Context, end pg.LSN) (m pgcatalog.Moment, ok bool, err error) {
	return p.end(ctx, Target{Branch: p.branch, LSN: end}, func(e CommitEntry) bool { return e.End == end })
}

func (p *Past) end(ctx context.Context, t Target, is func(CommitEntry) bool) (m pgcatalog.Moment, ok bool, err error) {
	r, err := p.client.Resolve(ctx, t)
	if code := CodeOf(err); code == NotFound || code == OutOfWindow {
		return m, false, nil
	}
	if err != nil {
		return m, false, err
	}
	for _, e := range r.Around {
		if is(e) {
			return pgcatalog.Moment{XID: e.XID, Start: e.Start, End: e.End, Time: e.Time}, true, nil
		}
	}
	return m, false, nil
}
