package named

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/backup"
	"everpage/chunk"
	"everpage/chunk/ingest"
	"everpage/cluster/branchquorum"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/duty"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file turns the WAL of a branch into page versions. Each branch has at most one worker, which ingests the epochs
// in order and holds no lock while it waits. For the epoch that it is ingesting,
//
//	durable in the page store <= ingested <= min(committed, durable on this node)
//
// The spool is trimmed only up to the lesser of NamedBranch.Released and the page store's durable LSN.

var workBackoff = retry.Backoff{Min: 100 * time.Millisecond, Max: 10 * time.Second}

// work updates this node's copy of a branch until it is current.
func (k *Keeper) work(ctx context.Context, branch uint32) {
	defer k.record(branch, updating, fault{})
	for failures := 0; ctx.Err() == nil; {
		b := k.cluster.State().Named.Number(branch)
		if b == nil || k.current(b) {
			return
		}
		err := k.step(ctx, b)
		k.record(branch, updating, fault{err: err})
		if err == nil || ctx.Err() != nil {
			failures = 0
			continue
		}
		failures++
		_ = retry.Sleep(ctx, workBackoff.After(failures)) // the loop ends with ctx
	}
}

// step performs the next action for a branch: fork it, flush it, copy its page versions, or ingest an epoch.
func (k *Keeper) step(ctx context.Context, b *command.NamedBranch) error {
	p, here := k.store.Progress(b.Number)
	if !here {
		return k.fork(ctx, b)
	}
	i := slices.IndexFunc(b.Epochs, func(e command.Epoch) bool { return e.End == 0 || e.End > p.Readable })
	durable, _ := k.store.Durable(b.Number)
	// Ended epochs are flushed as soon as they are ingested, even if the next has begun, so that their WAL can be
	// released.
	noEpochLeft, endedNotDurable := i < 0, b.End > b.Fork && durable.Readable < b.End
	needsFlush := p.Readable >= b.End && (noEpochLeft || endedNotDurable)
	switch {
	case needsFlush:
		return k.store.Flush()
	case noEpochLeft || p.Readable < b.Epochs[i].Base: // the WAL that this node needs next has been released
		return k.catchUp(ctx, b)
	}
	err := k.follow(ctx, b.Number, b.Epochs[i].ID)
	if err == nil || errors.Is(err, ErrOver) || ctx.Err() != nil {
		return nil
	}
	if errors.Is(err, errNoSpace) {
		return err
	}
	if copyErr := k.catchUp(ctx, b); copyErr != nil {
		return fmt.Errorf("%w; %w", err, copyErr)
	}
	return nil
}

// forkWait is how long a parent may make no progress toward the fork before that counts as a failure.
const forkWait = 10 * time.Second

// fork creates a branch in the page store if its parent reaches the fork within forkWait.
func (k *Keeper) fork(ctx context.Context, b *command.NamedBranch) error {
	ctx, cancel := context.WithTimeout(ctx, forkWait)
	defer cancel()
	before, here := k.store.Progress(b.Parent)
	err := k.store.Wait(ctx, b.Parent, b.Fork)
	if err == nil {
		return chunk.ForkUnsharded(k.store, b.Parent, b.Number, b.Fork)
	}
	if now, _ := k.store.Progress(b.Parent); ctx.Err() != nil && (!here || now.Readable > before.Readable) {
		return nil // the node is joining or catching up
	}
	return fmt.Errorf("the parent has not reached the fork: %w", err)
}

// follow ingests an epoch. It returns ErrOver once all of it is readable, or the cluster has forgotten it.
func (k *Keeper) follow(ctx context.Context, branch uint32, epoch uint64) error {
	l, err := k.log(branch, epoch)
	if err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return k.ingest(ctx, l) })
	g.Go(func() error { return k.fill(ctx, l) })
	return g.Wait()
}

// committedWAL limits a spool to the WAL before end.
type committedWAL struct {
	wal.Source
	end   pg.LSN
	space *spaceGuard
}

func (c *committedWAL) ReadWAL(p []byte, at pg.LSN) (int, error) {
	if at >= c.end {
		return 0, wal.ErrMore
	}
	p = p[:min(pg.LSN(len(p)), c.end-at)]
	if err := c.space.admit(len(p)); err != nil {
		return 0, err
	}
	return c.Source.ReadWAL(p, at)
}

// ingest turns the committed WAL of an epoch into page versions, and trims what is released.
func (k *Keeper) ingest(ctx context.Context, l *epochLog) error {
	spool, _, err := l.open()
	if err != nil {
		return err
	}
	o := &l.options
	p, err := ingest.Open(k.store, ingest.Options{Branch: l.branch, Major: o.Major})
	if err != nil {
		return err
	}
	defer p.Close()
	src := &committedWAL{Source: spool.DurableWAL(), space: k.guard(ingestReserve)}
	r, err := wal.NewReader(src, wal.ReaderOptions{SegmentSize: o.SegmentSize, Major: o.Major, SystemID: o.SystemID, History: &o.History, Growing: true})
	if err != nil {
		return err
	}
	r.Seek(max(p.Progress().Resume, l.begin))
	for {
		committed, changed := l.watch()
		durable := spool.Durable() // before the state, so that it includes nothing that arrived after a fence
		s, newer := k.cluster.Watch()
		b := s.Named.Number(l.branch)
		e := b.Epoch(l.epoch)
		if e == nil {
			return ErrOver
		}
		if end := min(branchquorum.IngestLimit(e, committed), durable); end > max(src.end, p.Progress().Resume, l.begin) {
			src.end = end
			if err := p.Drain(ctx, r); err != nil {
				return err
			}
			k.record(l.branch, updating, fault{})
		}
		if e.End != 0 && p.Progress().Readable >= e.End {
			return ErrOver
		}
		if _, err := spool.Trim(min(b.Released, l.stored())); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-newer:
		case <-changed:
		}
	}
}

// fillEvery is the interval at which a node checks whether it needs WAL from its peers.
const fillEvery = 200 * time.Millisecond

// fill fetches an epoch's WAL from peers whenever the SQL endpoint does not supply it. It fails if that WAL is gone or
// does not fit, but only after ingest has drained the spool, because the failure cancels ingest.
func (k *Keeper) fill(ctx context.Context, l *epochLog) error {
	var wanted pg.LSN // the committed LSN at the previous check
	for {
		s := k.cluster.State()
		b := s.Named.Number(l.branch)
		e := b.Epoch(l.epoch)
		if e == nil {
			return ErrOver
		}
		spool, _, err := l.open()
		if err != nil {
			return err
		}
		progressed := false
		if !l.connected() || e.Fenced || spool.Durable() < wanted {
			progressed, err = k.pullAny(ctx, l, b, e)
		}
		if wanted = l.committedLSN(); progressed {
			continue
		}
		l.advance(0) // the spool may have grown since the last commit was announced
		limit := branchquorum.IngestLimit(e, l.committedLSN())
		p, _ := k.store.Progress(l.branch)
		drained := min(limit, spool.Durable()) <= max(p.Readable, spool.First())
		if err != nil && drained || spool.Err() != nil {
			return cmp.Or(err, spool.Err())
		}
		if err := retry.Sleep(ctx, fillEvery); err != nil {
			return err
		}
		if drained && p.Readable >= limit {
			k.record(l.branch, updating, fault{})
		}
	}
}

// pullAny fetches WAL from the first peer that has any. If none does, it fails if this node is known to lack WAL.
func (k *Keeper) pullAny(ctx context.Context, l *epochLog, b *command.NamedBranch, e *command.Epoch) (got bool, err error) {
	spool, next, err := l.open()
	if err != nil {
		return false, err
	}
	for _, node := range k.others(e.Acceptors) {
		got, err := k.pull(ctx, l, node)
		if got || errors.Is(err, errNoSpace) {
			return got, err
		}
		if err == nil && !e.Fenced && spool.Durable() >= max(l.committedLSN(), l.mark.Get()) {
			break
		}
	}
	if _, err := l.vote(); err != nil && e.End == 0 {
		if len(k.others(nil))+1 < len(k.cluster.State().Nodes) { // an absent node may have ingested more
			return false, duty.WithRemedy(err, allNodesRemedy)
		}
		return false, duty.WithRemedy(err, "to go on with the commits that still exist, stop the node, delete "+l.mark.Path()+" and start it again")
	}
	if next < max(b.Released, b.BackedUp(), e.End) {
		return false, duty.WithRemedy(fmt.Errorf("no other node has the WAL from %s on", next), allNodesRemedy)
	}
	return false, nil
}

func (l *epochLog) committedLSN() pg.LSN {
	committed, _ := l.watch()
	return committed
}

// others lists the other live hosts, starting with those in first.
func (k *Keeper) others(first []string) (nodes []string) {
	for _, n := range k.cluster.State().Nodes {
		if alive, _ := k.cluster.Alive(n.ID); !alive || n.ID == k.cluster.ID() {
			continue
		}
		if slices.Contains(first, n.ID) {
			nodes = slices.Insert(nodes, 0, n.ID)
		} else {
			nodes = append(nodes, n.ID)
		}
	}
	return nodes
}

// catchUp copies page versions whose WAL is gone, from a peer or else from the object store.
func (k *Keeper) catchUp(ctx context.Context, b *command.NamedBranch) error {
	select {
	case k.imports <- struct{}{}:
		defer func() { <-k.imports }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if err := k.checkSpace(); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p, _ := k.store.Progress(b.Number)
	errs := []error{fmt.Errorf("no other node has supplied the page versions after %s", p.Readable)}
	for _, node := range k.others(nil) {
		r, err := k.peers.Fetch(ctx, k.cluster.PageAddress(node), b.Number, p.Readable)
		if err == nil {
			err = chunk.ImportUnsharded(ctx, k.store, b.Number, guardedReader{r, k.guard(diskReserve)})
		}
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	if i := slices.IndexFunc(b.Backup, func(l command.BranchLayer) bool { return l.Hi > p.Readable }); i >= 0 && k.opt.Objects != nil {
		l := b.Backup[i]
		r := backup.ReadLayer(ctx, k.opt.Objects, backup.Layer{Object: l.Object, Length: l.Length, CRC: l.CRC})
		defer r.Close()
		return chunk.ImportUnsharded(ctx, k.store, b.Number, guardedReader{r, k.guard(diskReserve)})
	}
	return errors.Join(errs...)
}

// uncommittedWait bounds the wait of AwaitLatest for WAL that may not be committed. Clients wait only slightly longer
// for a node.
const uncommittedWait = 150 * time.Millisecond

// AwaitLatest waits until the latest LSN of a branch on this node includes all ended epochs, and briefly for what the
// node has of the open one. A node that has lost WAL or is failing to update the branch waits for all acknowledged
// commits.
func (k *Keeper) AwaitLatest(ctx context.Context, branch uint32) error {
	b := k.cluster.State().Named.Number(branch)
	if b == nil {
		return nil
	}
	if err := k.store.Wait(ctx, branch, b.End); err != nil {
		return err
	}
	if r := k.report(b); b.Open() != nil && (r.Epoch == 0 || k.failure(branch, updating) != nil) {
		_, err := k.Newest(ctx, branch)
		return err
	} else if r.Durable != 0 {
		ctx, cancel := context.WithTimeout(ctx, uncommittedWait)
		defer cancel()
		_ = k.store.Wait(ctx, branch, r.Durable)
	}
	return nil
}
