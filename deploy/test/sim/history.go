package sim

// This file compares what the nodes say about a source's history with the primary's commits: recovery targets, lists of
// commits and changes, and WAL. As in reads.go, a wrong answer fails the simulation at once, and an error is returned.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// span is a run of consecutive commits that the cluster owes in one lineage.
type span struct {
	source  *source
	client  *pageapi.Client
	lineage uint32
	base    *simpg.Commit   // the parent of the first; it is readable, but its record may precede the base backup
	commits []*simpg.Commit // not empty
}

// spans divides the debts into spans.
func (s *source) spans(client *pageapi.Client, list lineages) []*span {
	var spans []*span
	var current *span
	var previous *simpg.Commit
	for _, d := range s.ledger.owed() {
		l := list.find(d.Commit)
		if d.moment || l == nil { // checkDebts judges whether it is missing
			continue
		}
		if current != nil && current.lineage == l.Number && d.Parent == previous {
			current.commits = append(current.commits, d.Commit)
		} else {
			current = &span{source: s, client: client, lineage: l.Number, base: d.Commit}
			spans = append(spans, current)
		}
		previous = d.Commit
	}
	return slices.DeleteFunc(spans, func(p *span) bool { return len(p.commits) == 0 })
}

// eachSpan repeats checks until they pass for all spans.
func (s *source) eachSpan(what string, checks ...func(*span, context.Context) error) {
	s.awaitCommand(what, func(ctx context.Context, client *pageapi.Client) error {
		list, err := s.lineages(ctx, client)
		if err != nil {
			return err
		}
		for _, p := range s.spans(client, list) {
			for _, check := range checks {
				if err := check(p, ctx); err != nil {
					return fmt.Errorf("lineage %d after %s: %w", p.lineage, describe(p.base), err)
				}
			}
		}
		return nil
	})
}

// awaitCommand repeats a command until it succeeds. It names no vacant machine, since a client must assume that any
// server which it cannot reach has more of an unfinished WAL segment.
func (s *source) awaitCommand(what string, run func(context.Context, *pageapi.Client) error) {
	members := slices.DeleteFunc(slices.Clone(s.w.machines), func(m *machine) bool { return m.current() == vacant })
	s.w.await(what+" of source "+s.name, 2*time.Minute, func() error { return s.w.commandVia(members, s.name, run) })
}

// checkHistory needs a cluster that follows the primary.
func (s *source) checkHistory() {
	s.awaitCommand("resolving the latest state", s.checkLatest)
	s.awaitCommand("resolving the kept points", s.checkPoints)
	s.eachSpan("checking the history", (*span).checkXID, (*span).checkTime, (*span).checkCommits, (*span).checkWrites,
		(*span).checkChangedBlocks, (*span).checkVersions, (*span).checkSnapshot, (*span).checkRemainingWAL)
}

// checkWAL requires the WAL of what is owed. That holds only if the archive has never lost any.
func (w *world) checkWAL(a *arguments) { a.source().eachSpan("fetching the WAL", (*span).checkWAL) }

// checkLatest requires that a target that catches up has a commit that was still on its way to the nodes.
func (s *source) checkLatest(ctx context.Context, client *pageapi.Client) error {
	if !s.idle.Load() {
		s.commit()
	}
	last := s.primary().Last()
	found, err := client.Resolve(ctx, pageapi.Target{CatchUp: 10 * time.Second})
	if err != nil {
		return err
	}
	if found.Stale != "" {
		return errors.New(found.Stale)
	}
	if found.LSN < last.LSN {
		s.w.failf("wrong target: the latest state of source %s is said to be %s, before %s", s.name, found.LSN, describe(last))
	}
	return nil
}

// printLatest prints how the latest state is resolved for a server that replaces the primary.
func (w *world) printLatest(a *arguments) []string {
	s := a.source()
	last := s.primary().Last()
	var found *pageapi.Resolution
	err := w.command(s.name, func(ctx context.Context, client *pageapi.Client) (err error) {
		found, err = client.Resolve(ctx, pageapi.Target{CatchUp: 5 * time.Second, RequireLatest: true})
		return err
	})
	if err != nil {
		w.log.Info("SIM latest state refused", "error", err)
		return []string{"latest: refused"}
	}
	return []string{fmt.Sprintf("latest: complete %t, confirmed %t", found.LSN >= last.LSN, found.Stale == "")}
}

// keptPoints returns the commits of the kept points by name.
func (l *ledger) keptPoints() map[string]*simpg.Commit {
	l.mu.Lock()
	defer l.mu.Unlock()
	points := map[string]*simpg.Commit{}
	for name, p := range l.pins {
		if p.expires.IsZero() {
			points[name] = p.commit
		}
	}
	return points
}

// checkPoints finds each kept point by its name alone. The pages tell whether the lineage is right.
func (s *source) checkPoints(ctx context.Context, client *pageapi.Client) error {
	for name, c := range s.ledger.keptPoints() {
		found, err := client.Resolve(ctx, pageapi.Target{Name: name, Anywhere: true})
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if found.LSN != c.LSN {
			s.w.failf("wrong target: the point %s of source %s is said to be %s, but is %s", name, s.name, found.LSN, describe(c))
		}
		if err := s.readAll(ctx, client, pageapi.Position{Branch: found.Branch, LSN: found.LSN}, c); err != nil {
			return err
		}
	}
	return nil
}

// readAll requires that a position has the pages of a commit.
func (s *source) readAll(ctx context.Context, client *pageapi.Client, at pageapi.Position, c *simpg.Commit) error {
	for _, relation := range c.Relations() {
		if err := s.readRelation(ctx, client, at, c, relation); err != nil {
			return err
		}
	}
	return nil
}

func (p *span) at(c *simpg.Commit) pageapi.Position {
	return pageapi.Position{Branch: p.lineage, LSN: c.LSN}
}

func (p *span) end() pageapi.Position { return p.at(p.commits[len(p.commits)-1]) }

func (p *span) wrongf(format string, args ...any) {
	p.source.w.failf("wrong history: lineage %d of source %s: %s", p.lineage, p.source.name, fmt.Sprintf(format, args...))
}

func (p *span) checkXID(ctx context.Context) error {
	c := pick(p.commits)
	after, err := p.client.Resolve(ctx, pageapi.Target{Branch: p.lineage, XID: &c.XID})
	if err != nil {
		return err
	}
	before, err := p.client.Resolve(ctx, pageapi.Target{Branch: p.lineage, XID: &c.XID, Before: true})
	if err != nil {
		return err
	}
	if after.LSN != c.LSN || before.LSN >= c.LSN || before.LSN < c.Parent.LSN {
		p.wrongf("the XID of %s leads to %s, and to %s before it", describe(c), after.LSN, before.LSN)
	}
	return nil
}

// checkTime requires that a time includes exactly the commits up to it. Several may have the same time.
func (p *span) checkTime(ctx context.Context) error {
	wanted := pick(p.commits).Time
	timestamp := pg.TimestampOf(wanted)
	found, err := p.client.Resolve(ctx, pageapi.Target{Branch: p.lineage, Time: &timestamp})
	if err != nil {
		return err
	}
	for _, c := range p.commits {
		if c.Time.After(wanted) != (c.LSN > found.LSN) {
			p.wrongf("%s leads to %s, on the wrong side of %s", wanted, found.LSN, describe(c))
		}
	}
	return nil
}

// checkAnywhere requires that the time of a commit leads to its pages without a lineage, even if a failover has lost
// it. It needs commits at distinct times.
func (w *world) checkAnywhere(a *arguments) {
	a.source().eachSpan("resolving times", func(p *span, ctx context.Context) error {
		c := p.commits[len(p.commits)-1]
		timestamp := pg.TimestampOf(c.Time)
		found, err := p.client.Resolve(ctx, pageapi.Target{Time: &timestamp, Anywhere: true, AwaitReplay: true})
		if err != nil {
			return err
		}
		if len(found.Around) == 0 || found.Around[0].End != c.LSN || found.Around[0].Time != timestamp {
			p.wrongf("the time of %s leads to %+v", describe(c), found)
		}
		return p.source.readAll(ctx, p.client, pageapi.Position{Branch: found.Branch, LSN: c.LSN}, c)
	})
}

func sameCommit(listed pageapi.Commit, c *simpg.Commit) bool {
	return listed.XID == c.XID && listed.End == c.LSN && listed.Time == pg.TimestampOf(c.Time)
}

func (p *span) checkCommits(ctx context.Context) error {
	listed := map[pg.LSN]pageapi.Commit{}
	err := p.client.Commits(ctx, p.end(), p.base.LSN, func(c pageapi.Commit) error {
		listed[c.End] = c
		return nil
	})
	if err != nil {
		return err
	}
	for _, c := range p.commits {
		if !sameCommit(listed[c.LSN], c) {
			p.wrongf("%s is listed as %+v", describe(c), listed[c.LSN])
		}
		delete(listed, c.LSN)
	}
	// A step may have further transactions before its last one, such as a VACUUM.
	for _, other := range listed {
		if !slices.ContainsFunc(p.commits, func(c *simpg.Commit) bool { return c.Parent.XID < other.XID && other.XID < c.XID }) {
			p.wrongf("the primary has not committed %+v", other)
		}
	}
	c := pick(p.commits)
	byXID, err := p.client.CommitsOf(ctx, p.end(), []pg.TransactionID{c.XID})
	if err == nil && !sameCommit(byXID[c.XID], c) {
		p.wrongf("the XID of %s has the commit %+v", describe(c), byXID[c.XID])
	}
	return err
}

// during reports whether an LSN belongs to the step that ends with a commit.
func during(c *simpg.Commit, lsn pg.LSN) bool { return c.Parent.LSN < lsn && lsn <= c.LSN }

// checkWrites requires that each step has written tuples, and that one that has replaced files stands out.
func (p *span) checkWrites(ctx context.Context) error {
	var writers []pg.LSN
	gaps, err := p.client.Writes(ctx, p.end(), p.base.LSN, func(c pageapi.CommitWrites) error {
		if len(c.Files) > 0 {
			writers = append(writers, c.End)
		}
		return nil
	})
	if err != nil {
		return err
	}
	notable, err := p.client.Notable(ctx, p.end(), p.base.LSN, 0)
	if err != nil {
		return err
	}
	for _, c := range p.commits {
		if !slices.ContainsFunc(writers, func(end pg.LSN) bool { return during(c, end) }) {
			p.wrongf("the writes of %s are not listed; the gaps are %v", describe(c), gaps)
		}
		sameFiles := slices.EqualFunc(c.Relations(), c.Parent.Relations(), func(a, b simpg.Relation) bool { return a.Fork == b.Fork })
		noted := slices.ContainsFunc(notable.Transactions, func(t pageapi.NotableTransaction) bool { return t.DDL && during(c, t.End) })
		if !sameFiles && !noted {
			p.wrongf("%s is not listed as DDL", describe(c))
		}
	}
	return nil
}

// checkChangedBlocks asks for a few commits only, since a long span changes all pages. More blocks may be listed.
func (p *span) checkChangedBlocks(ctx context.Context) error {
	commits := p.commits[chance.IntN(len(p.commits)):]
	commits = commits[:min(3, len(commits))]
	listed := map[pg.RelFileLocator][]pg.BlockNumber{}
	from, to := commits[0].Parent.LSN, p.at(commits[len(commits)-1])
	err := p.client.ChangedBlocks(ctx, to, from, nil, func(file pg.RelFileLocator, blocks []pg.BlockNumber) error {
		listed[file] = append(listed[file], blocks...)
		return nil
	})
	if err != nil {
		return err
	}
	for _, c := range commits {
		for _, page := range c.Changed() {
			if !slices.Contains(listed[page.Fork.RelFileLocator], page.Block) {
				p.wrongf("block %d of %s is not listed as changed by %s", page.Block, page.Fork, describe(c))
			}
		}
	}
	return nil
}

// checkVersions requires that the newest version of a changed page is one of that commit.
func (p *span) checkVersions(ctx context.Context) error {
	c := pick(p.commits)
	page := pick(c.Changed())
	key := pg.PageKey{RelFork: page.Fork, Block: page.Block}
	var newest pg.LSN
	_, err := p.client.History(ctx, p.at(c), key, 1, func(v pageapi.Version) error {
		newest = v.LSN
		return nil
	})
	if err == nil && !during(c, newest) {
		p.wrongf("%s has changed %s, but its newest version is said to be %s", describe(c), key, newest)
	}
	return err
}

// checkSnapshot checks what a clone needs besides pages: the list of relations, and pg_xact.
func (p *span) checkSnapshot(ctx context.Context) error {
	c := pick(p.commits)
	sizes := map[pg.RelFork]pg.BlockNumber{}
	_, err := p.client.Relations(ctx, p.at(c), func(fork pg.RelFork, blocks pg.BlockNumber) error {
		sizes[fork] = blocks
		return nil
	})
	if err != nil {
		return err
	}
	for _, r := range c.Relations() {
		if blocks, listed := sizes[r.Fork]; !listed || blocks != r.Blocks {
			p.wrongf("%s is not listed with %d blocks at %s", r.Name, r.Blocks, describe(c))
		}
	}
	statuses, err := p.client.SLRUSegment(ctx, p.at(c), pg.Xact, 0) // the recording's XIDs fit into one page
	if err != nil {
		return err
	}
	committed := func(xid pg.TransactionID) bool { return statuses[xid/4]>>(xid%4*2)&3 == 1 } // two bits for each
	if !committed(c.XID) || committed(c.XID+1) {
		p.wrongf("pg_xact does not end with %s", describe(c))
	}
	return nil
}

// checkRemainingWAL accepts errors, because pages can outlast their WAL.
func (p *span) checkRemainingWAL(ctx context.Context) error {
	if err := p.checkWAL(ctx); err != nil {
		p.source.w.log.Info("SIM got no WAL", "lineage", p.lineage, "error", err)
	}
	return nil
}

// checkWAL fetches the WAL of a commit as restore_command does, and as a restore does.
func (p *span) checkWAL(ctx context.Context) error {
	// The ends of a span are those that share a segment with another timeline.
	for _, c := range []*simpg.Commit{p.commits[0], pick(p.commits), p.commits[len(p.commits)-1]} {
		if err := p.checkWALUpTo(ctx, c); err != nil {
			return err
		}
	}
	return nil
}

func (p *span) checkWALUpTo(ctx context.Context, c *simpg.Commit) error {
	name, offset, want := c.WAL()
	segment, err := p.client.FetchWAL(ctx, p.lineage, name)
	if err != nil {
		return err
	}
	if !bytes.HasPrefix(segment.Data[offset:], want) {
		p.wrongf("segment %s lacks the WAL of %s", name, describe(c))
	}
	snapshot, err := p.client.Snapshot(ctx, p.at(c))
	if err != nil {
		return err
	}
	tail, err := p.client.Tail(ctx, snapshot)
	if err != nil {
		return err
	}
	used := (offset + len(want)) % len(segment.Data)
	if tail.End != c.LSN || !bytes.Equal(tail.Data, segment.Data[:used]) {
		p.wrongf("the WAL up to %s ends at %s, or differs from segment %s", describe(c), tail.End, name)
	}
	return nil
}
