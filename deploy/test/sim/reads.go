package sim

// This file compares what the nodes serve with PostgreSQL's pages. A wrong answer fails the simulation at once. An error
// is returned, and the caller decides whether it is acceptable.

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// readRelation reads the size and all pages of a relation at a commit.
func (s *source) readRelation(ctx context.Context, client *pageapi.Client, at pageapi.Position, c *simpg.Commit, r simpg.Relation) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	where := fmt.Sprintf("%s of source %s at %s in lineage %d", r.Name, s.name, describe(c), at.Branch)
	size, _, err := client.RelSize(ctx, at, r.Fork)
	if err != nil {
		return s.readError(where, r.Fork, err)
	}
	if size != r.Blocks {
		s.w.failf("wrong size: %s has %d blocks, not %d", where, r.Blocks, size)
	}
	if size == 0 {
		return nil
	}
	var blocks []pg.BlockNumber
	for block := range size {
		blocks = append(blocks, block)
	}
	pages := make([]byte, len(blocks)*pg.BlockSize)
	if _, err := client.Pages(ctx, at, r.Fork, blocks, pages); err != nil {
		return s.readError(where, r.Fork, err)
	}
	for i, block := range blocks {
		if err := c.CheckPage(r.Fork, block, pages[i*pg.BlockSize:][:pg.BlockSize]); err != nil {
			s.w.failf("wrong page: %s: %v", where, err)
		}
	}
	s.pagesRead.Add(int64(size))
	return nil
}

// readError fails on the errors that are wrong answers: nothing is damaged, and the relation exists.
func (s *source) readError(where string, fork pg.RelFork, err error) error {
	code := pageapi.CodeOf(err)
	if code == pageapi.Corrupt || (code == pageapi.NotFound && strings.Contains(err.Error(), fork.String())) {
		s.w.failf("wrong answer: %s: %v", where, err)
	}
	s.readsFailed.Add(1)
	return fmt.Errorf("%s: %w", where, err)
}

// readCommit reads relations at a commit, in the first lineage that serves it.
func (s *source) readCommit(ctx context.Context, client *pageapi.Client, list lineages, c *simpg.Commit, relations []simpg.Relation) error {
	err := fmt.Errorf("source %s has no lineage for %s:%s", s.name, describe(c), list)
	for _, at := range list.positions(c) {
		for _, relation := range relations {
			if err = s.readRelation(ctx, client, at, c, relation); err != nil {
				break
			}
		}
		if err == nil {
			return nil
		}
	}
	return err
}

// checkDebts requires that the lineages list all debts, and reads some in full: the first and the last of each timeline,
// those below the horizon, and a random one.
func (s *source) checkDebts(client *pageapi.Client, list lineages, debts []debt) error {
	if len(debts) == 0 {
		return nil
	}
	for _, d := range debts {
		if !d.moment && !list.readable(d.Commit) {
			return fmt.Errorf("source %s has lost %s:%s", s.name, describe(d.Commit), list)
		}
	}
	random := chance.IntN(len(debts))
	for i, d := range debts {
		first := i == 0 || debts[i-1].Timeline != d.Timeline || debts[i-1].moment
		last := i == len(debts)-1 || debts[i+1].Timeline != d.Timeline
		if !first && !last && !d.moment && i != random {
			continue
		}
		if err := s.readCommit(s.w.ctx, client, list, d.Commit, d.Relations()); err != nil {
			return err
		}
	}
	return nil
}

// checkOwed waits until the cluster serves what it owes now.
func (w *world) checkOwed() {
	for _, s := range w.sources {
		began := time.Now()
		w.await("reading what is owed", healLimit, func() error { return s.checkOwed(began) })
	}
}

// checkOwed checks the debts up to a time.
func (s *source) checkOwed(until time.Time) error {
	client := s.w.newClient(s.name, s.w.machines...)
	defer client.Close()
	list, err := s.lineages(s.w.ctx, client)
	if err != nil {
		return err
	}
	debts := slices.DeleteFunc(s.ledger.owed(), func(d debt) bool { return d.Time.After(until) })
	return s.checkDebts(client, list, debts)
}

func (w *world) readCounts() string {
	var pages, failed int64
	for _, s := range w.sources {
		pages += s.pagesRead.Load()
		failed += s.readsFailed.Load()
	}
	return fmt.Sprintf("%d pages were right, %d reads failed", pages, failed)
}
