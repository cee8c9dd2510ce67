package sim

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// backgroundClient reads a source's pages throughout all faults, as a clone would. It accepts errors.
type backgroundClient struct {
	source   *source
	pages    *pageapi.Client
	lineages atomic.Pointer[lineages] // as last listed

	cancel  context.CancelFunc
	running sync.WaitGroup
}

func (s *source) startClient() {
	if s.client != nil {
		return
	}
	ctx, cancel := context.WithCancel(s.w.ctx)
	c := &backgroundClient{source: s, pages: s.w.newClient(s.name, s.w.machines...), cancel: cancel}
	c.lineages.Store(&lineages{})
	c.repeat(ctx, 5, c.list)
	c.repeat(ctx, 2, c.readRecent)
	c.repeat(ctx, 2, c.readAny)
	c.repeat(ctx, 4, c.readLatest)
	s.client = c
}

// repeat runs an action in the background, on average once in the time of so many commits.
func (c *backgroundClient) repeat(ctx context.Context, commits int64, action func(context.Context)) {
	c.running.Go(func() {
		for ctx.Err() == nil {
			action(ctx)
			mean := time.Duration(commits * c.source.w.pace.Load())
			_ = retry.Sleep(ctx, randomDuration(2*mean)) // the loop ends with ctx
		}
	})
}

func (s *source) stopClient() {
	if s.client == nil {
		return
	}
	s.client.cancel()
	s.client.running.Wait()
	s.w.must(s.client.pages.Close())
	s.client = nil
}

func pick[T any](list []T) T { return list[chance.IntN(len(list))] }

func (c *backgroundClient) list(ctx context.Context) {
	if list, err := c.source.lineages(ctx, c.pages); err == nil {
		c.lineages.Store(&list)
	}
}

// readRecent reads at the primary's last commit, which the nodes may not have yet.
func (c *backgroundClient) readRecent(ctx context.Context) { c.read(ctx, c.source.primary().Last()) }

// readAny also reads below the horizon, in gaps, and in lost tails.
func (c *backgroundClient) readAny(ctx context.Context) {
	if all := c.source.ledger.commits(func(*simpg.Commit) bool { return true }); len(all) > 0 {
		c.read(ctx, pick(all))
	}
}

func (c *backgroundClient) read(ctx context.Context, commit *simpg.Commit) {
	relation := pick(commit.Relations())
	_ = c.source.readCommit(ctx, c.pages, *c.lineages.Load(), commit, []simpg.Relation{relation}) // errors are allowed
}

// readLatest reads main without an LSN. The client cannot know whether the nodes have followed a failover, so the page
// may be that of any timeline at the LSN that was read.
func (c *backgroundClient) readLatest(ctx context.Context) {
	s := c.source
	changed := s.primary().Last().Changed()
	if len(changed) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	wanted, page := pick(changed), make([]byte, pg.BlockSize)
	lsn, err := c.pages.Pages(ctx, pageapi.Position{}, wanted.Fork, []pg.BlockNumber{wanted.Block}, page)
	if err != nil {
		s.readsFailed.Add(1)
		return
	}
	s.ledger.add(s.primary().Last())
	candidates := s.ledger.commits(func(commit *simpg.Commit) bool { return commit.LSN == lsn })
	if len(candidates) == 0 { // the oracle has no pages between commits
		return
	}
	for _, p := range s.servers.all() { // on another timeline, a checkpoint may end at the same LSN
		candidates = append(candidates, p.StatesAt(lsn)...)
	}
	if !slices.ContainsFunc(candidates, func(commit *simpg.Commit) bool { return commit.CheckPage(wanted.Fork, wanted.Block, page) == nil }) {
		s.w.failf("wrong page: the latest block %d of %s in source %s, at %s", wanted.Block, wanted.Fork, s.name, lsn)
	}
	s.pagesRead.Add(1)
}
