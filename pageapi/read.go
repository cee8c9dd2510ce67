package pageapi

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Request is one read of a batch: blocks of one fork at one position.
type Request struct {
	At     Position
	Rel    pg.RelFork
	Blocks []pg.BlockNumber
	Dst    []byte // 8192 bytes per block, in request order; undefined if Err is set

	LSN pg.LSN // the LSN that was read
	Err error
}

// runsAtOnce bounds the requests that one call has under way.
const runsAtOnce = 8

// GetPages performs a batch of reads, and stores the outcome of each in its LSN and Err fields.
func (c *Client) GetPages(ctx context.Context, batch []Request) {
	if len(batch) == 1 {
		r := &batch[0]
		r.LSN, r.Err = c.Pages(ctx, r.At, r.Rel, r.Blocks, r.Dst)
		return
	}
	var g errgroup.Group
	g.SetLimit(runsAtOnce)
	for i := range batch {
		g.Go(func() error {
			r := &batch[i]
			r.LSN, r.Err = c.Pages(ctx, r.At, r.Rel, r.Blocks, r.Dst)
			return nil
		})
	}
	g.Wait()
}

// Pages reads blocks of one fork at one position into dst, 8192 bytes each, in the order of blocks, and returns the LSN
// that was read. The blocks may be in any shards. A position without an LSN is resolved once, so all pages are of the
// same LSN. After an error the content of dst is undefined. Proven damage matches datadir.ErrPageLost.
func (c *Client) Pages(ctx context.Context, at Position, rel pg.RelFork, blocks []pg.BlockNumber, dst []byte) (pg.LSN, error) {
	return c.pages(ctx, noOutage, query{at: at, rel: rel, blocks: blocks, dst: dst})
}

// pages is Pages for a caller that waits out an outage of the given length. The blocks of q may be in any chunks.
func (c *Client) pages(ctx context.Context, outage time.Duration, q query) (lsn pg.LSN, err error) {
	if len(q.dst) < len(q.blocks)*pg.BlockSize {
		return 0, Errorf(Invalid, "the buffer has %d bytes, but %d pages require %d", len(q.dst), len(q.blocks), len(q.blocks)*pg.BlockSize)
	}
	err = c.retryCall(ctx, q.at, outage, func(at Position) (err error) {
		lsn, err = c.readRuns(ctx, at, q.rel, q.blocks, q.dst, q.accept)
		return err
	})
	return lsn, concludeLoss(err, len(q.blocks))
}

// TracePage reads one page as Pages does, and also returns the address of the node whose response it used.
func (c *Client) TracePage(ctx context.Context, at Position, key pg.PageKey, dst *[pg.BlockSize]byte) (lsn pg.LSN, address string, err error) {
	var q query
	err = c.retryCall(ctx, at, noOutage, func(at Position) (err error) {
		q = c.source.Load().query(at, key.RelFork, []pg.BlockNumber{key.Block}, dst[:])
		lsn, err = c.readChunk(ctx, &q)
		return err
	})
	if err != nil {
		return 0, "", concludeLoss(err, 1)
	}
	return lsn, q.answeredBy.address, nil
}

// readRuns splits a read by chunk and reads the parts concurrently.
func (c *Client) readRuns(ctx context.Context, at Position, rel pg.RelFork, blocks []pg.BlockNumber, dst []byte, accept acceptFunc) (_ pg.LSN, err error) {
	runs := runsOf(c.shardMap.Load(), rel, blocks)
	if at.LSN == 0 && len(runs) > 1 { // of a single node: all its answers are to be of one branch, too
		if at, err = c.newest(ctx, at.Branch); err != nil {
			return 0, err
		}
	}
	source := c.source.Load()
	read := func(ctx context.Context, r run) (pg.LSN, error) {
		q := source.query(at, rel, blocks[r.from:r.to], dst[r.from*pg.BlockSize:r.to*pg.BlockSize])
		q.accept = accept
		return c.readChunk(ctx, &q)
	}
	if len(runs) == 0 {
		return at.LSN, nil
	}
	if len(runs) == 1 {
		return read(ctx, runs[0])
	}
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(runsAtOnce)
	for _, r := range runs {
		g.Go(func() error {
			_, err := read(gctx, r)
			return err
		})
	}
	return at.LSN, g.Wait()
}

// run is a stretch of a batch that one request may carry.
type run struct{ from, to int }

// runsOf cuts a batch where the owners may change, which is between chunks, and at MaxBatch.
func runsOf(m *placement.Map, rel pg.RelFork, blocks []pg.BlockNumber) []run {
	var runs []run
	var last placement.Chunk
	for i, b := range blocks {
		chunk := placement.ChunkOf(pg.PageKey{RelFork: rel, Block: b}, m.SegmentBlocks)
		if n := len(runs); n > 0 && i-runs[n-1].from < MaxBatch && (chunk == last || len(m.Nodes)+len(m.Others) == 1) {
			runs[n-1].to = i + 1
		} else {
			runs = append(runs, run{i, i + 1})
		}
		last = chunk
	}
	return runs
}

// query is a read of blocks of one chunk, as it goes to one node after another and arrives there.
type query struct {
	at     Position
	rel    pg.RelFork
	blocks []pg.BlockNumber
	dst    []byte
	wait   time.Duration
	source string     // empty: the request names none
	accept acceptFunc // nil accepts all

	answeredBy *node // set once the read has succeeded
}

// query returns a read of this source.
func (s *chosenSource) query(at Position, rel pg.RelFork, blocks []pg.BlockNumber, dst []byte) query {
	return query{at: at, rel: rel, blocks: blocks, dst: dst, source: s.name}
}

// acceptFunc reports whether a page has the contents that the caller expects.
type acceptFunc func(page []byte) bool

func (q *query) String() string {
	return fmt.Sprintf("%s block %d at %s", q.rel, q.blocks[0], q.at.LSN)
}

// verify checks a response against its request.
func (c *Client) verify(n *node, q *query, id uint64, a *pagesAnswer) (pg.LSN, error) {
	if a.broken != nil {
		return 0, Errorf(Corrupt, "node %s: invalid response for %s: %w", n.address, q, a.broken)
	}
	if a.readable != 0 && a.readable < q.at.LSN {
		n.has(q.at.Branch, a.readable)
	} else {
		n.hasAtLeast(q.at.Branch, a.readable)
	}
	if err := errorOf(a.status); err != nil {
		if a.shardMap != nil {
			_, _ = c.learnMap(c.ctx, n, a.shardMap, false) // else the current map stays
		}
		if CodeOf(err) == Unavailable { // not yet
			err = &laggingError{err}
		}
		return 0, err
	}
	read := Position{Branch: q.at.Branch, LSN: a.lsn}
	switch {
	case a.id != id, a.rel != q.rel, !slices.Equal(a.blocks, q.blocks), a.n != len(q.blocks)*pg.BlockSize,
		q.at.LSN != 0 && read.LSN != q.at.LSN, a.checksum != pagesChecksum(q.source, read, q.rel, q.blocks, a.dst[:a.n]):
		return 0, Errorf(Corrupt, "node %s: the response does not match the request for %s", n.address, q)
	}
	for offset := 0; q.accept != nil && offset < a.n; offset += pg.BlockSize {
		if !q.accept(a.dst[offset : offset+pg.BlockSize]) {
			return 0, Errorf(Corrupt, "node %s: %s does not have the expected contents", n.address, q)
		}
	}
	return read.LSN, nil
}
