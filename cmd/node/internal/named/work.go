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
	"everpage/cluster/command"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

var workBackoff = retry.Backoff{Min: 100 * time.Millisecond, Max: 10 * time.Second}

// quietFailures is how often a branch may fail to advance before that is reported.
const quietFailures = 5

// work brings this node's copy of a branch forward until it is current.
func (k *Keeper) work(ctx context.Context, branch uint32) {
	defer k.noteStall(branch, nil)
	for failures := 0; ctx.Err() == nil; {
		b := k.cluster.State().Named.Number(branch)
		if b == nil || k.current(b) {
			return
		}
		err := k.step(ctx, b)
		if err == nil || ctx.Err() != nil {
			failures = 0
			continue
		}
		if failures++; failures == quietFailures {
			k.opt.Log.Warn("could not update a branch; retrying", "name", b.Name, "error", err)
		}
		if failures >= quietFailures {
			k.noteStall(branch, err)
		}
		_ = retry.Sleep(ctx, workBackoff.After(failures)) // the loop ends with ctx
	}
}

func (k *Keeper) noteStall(branch uint32, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.stalls[branch] = err; err == nil {
		delete(k.stalls, branch)
	}
}

// step does the next thing that a branch needs.
func (k *Keeper) step(ctx context.Context, b *command.NamedBranch) error {
	p, here := k.store.Progress(b.Number)
	if !here {
		if err := k.store.Wait(ctx, b.Parent, b.Fork); err != nil {
			return err
		}
		return chunk.ForkUnsharded(k.store, b.Parent, b.Number, b.Fork)
	}
	i := slices.IndexFunc(b.Epochs, func(e command.Epoch) bool { return e.End == 0 || e.End > p.Readable })
	switch durable, _ := k.store.Durable(b.Number); {
	case p.Readable >= b.End && (i < 0 || b.End > b.Fork && durable.Readable < b.End): // also if the next epoch has begun
		return k.store.Flush()
	case i < 0 || p.Readable < b.Epochs[i].Base:
		return k.catchUp(ctx, b)
	}
	err := k.follow(ctx, b.Number, b.Epochs[i].ID)
	if err == nil || errors.Is(err, ErrOver) || ctx.Err() != nil {
		return nil
	}
	if copyErr := k.catchUp(ctx, b); copyErr != nil {
		return fmt.Errorf("%w; %w", err, copyErr)
	}
	return nil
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

// committedWAL shows a spool up to an LSN only.
type committedWAL struct {
	wal.Source
	end pg.LSN
}

func (c *committedWAL) ReadWAL(p []byte, at pg.LSN) (int, error) {
	if at >= c.end {
		return 0, wal.ErrMore
	}
	return c.Source.ReadWAL(p[:min(pg.LSN(len(p)), c.end-at)], at)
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
	src := &committedWAL{Source: spool.DurableWAL()}
	r, err := wal.NewReader(src, wal.ReaderOptions{SegmentSize: o.SegmentSize, Major: o.Major, SystemID: o.SystemID, History: &o.History, Growing: true})
	if err != nil {
		return err
	}
	r.Seek(max(p.Progress().Resume, l.begin))
	for {
		s, newer := k.cluster.Watch()
		b := s.Named.Number(l.branch)
		e := b.Epoch(l.epoch)
		if e == nil {
			return ErrOver
		}
		committed, changed := l.watch(e)
		if end := min(committed, spool.Durable()); end > max(src.end, p.Progress().Resume, l.begin) {
			src.end = end
			if err := p.Drain(ctx, r); err != nil {
				return err
			}
			k.noteStall(l.branch, nil)
		}
		if e.End != 0 && p.Progress().Readable >= e.End {
			return ErrOver
		}
		stored, _ := k.store.Durable(l.branch)
		if _, err := spool.Trim(min(b.Released, stored.Resume)); err != nil {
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

// fillEvery is how often a node looks whether it needs WAL from other nodes.
const fillEvery = 200 * time.Millisecond

// fill takes an epoch's WAL from other nodes whenever its door does not supply it. It fails if that WAL is gone.
func (k *Keeper) fill(ctx context.Context, l *epochLog) error {
	var wanted pg.LSN // what was committed at the last look
	for {
		s := k.cluster.State()
		b := s.Named.Number(l.branch)
		e := b.Epoch(l.epoch)
		if e == nil {
			return ErrOver
		}
		spool, next, err := l.open()
		if err != nil {
			return err
		}
		progressed := false
		if !l.connected() || e.Fenced || spool.Durable() < wanted {
			for _, node := range k.others(e.Acceptors) {
				got, err := k.pull(ctx, l, node)
				if progressed = got; got || err == nil && e.End == 0 && !e.Fenced && spool.Durable() >= l.committedLSN() {
					break
				}
			}
			if !progressed && next < max(b.Released, b.BackedUp(), e.End) {
				return cmp.Or(spool.Err(), fmt.Errorf("no other node has the WAL from %s on", next))
			}
		}
		if wanted = l.committedLSN(); !progressed {
			l.advance(0) // the spool may have grown since the last commit was announced
			if err := retry.Sleep(ctx, fillEvery); err != nil {
				return err
			}
		}
	}
}

func (l *epochLog) committedLSN() pg.LSN {
	committed, _ := l.watch(nil)
	return committed
}

// others lists the other hosts that are alive, with some of them first.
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

// catchUp takes page versions where their WAL is gone: from another node, or else from the object store.
func (k *Keeper) catchUp(ctx context.Context, b *command.NamedBranch) error {
	select {
	case k.imports <- struct{}{}:
		defer func() { <-k.imports }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p, _ := k.store.Progress(b.Number)
	errs := []error{fmt.Errorf("no other node has supplied the page versions after %s", p.Readable)}
	for _, node := range k.others(nil) {
		r, err := k.peers.Fetch(ctx, k.cluster.PageAddress(node), b.Number, p.Readable)
		if err == nil {
			err = chunk.ImportUnsharded(ctx, k.store, b.Number, r)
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
		return chunk.ImportUnsharded(ctx, k.store, b.Number, r)
	}
	return errors.Join(errs...)
}

// settleWait bounds how long Settle waits for WAL that may not be committed. Clients give a node little more.
const settleWait = 150 * time.Millisecond

// Settle waits until the latest LSN of a branch on this node includes all ended epochs, and briefly for what the node has
// of the open one.
func (k *Keeper) Settle(ctx context.Context, branch uint32) error {
	b := k.cluster.State().Named.Number(branch)
	if b == nil {
		return nil
	}
	if err := k.store.Wait(ctx, branch, b.End); err != nil {
		return err
	}
	if r := k.report(b); r.Durable != 0 {
		ctx, cancel := context.WithTimeout(ctx, settleWait)
		defer cancel()
		_ = k.store.Wait(ctx, branch, r.Durable)
	}
	return nil
}
