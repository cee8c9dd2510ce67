package named

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/peer"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// answerWait is how long another node may take for a report.
const answerWait = 3 * time.Second

// Report says how far this node is.
func (k *Keeper) Report(ctx context.Context, q peer.BranchQuery) (map[uint32]peer.BranchReport, error) {
	s, err := k.cluster.Until(ctx, func(s *cluster.State) bool { return s.Index >= q.Index })
	if err != nil {
		return nil, err
	}
	reports := map[uint32]peer.BranchReport{}
	for _, number := range q.Branches {
		b := s.Named.Number(number)
		if b == nil {
			continue
		}
		if e := b.Open(); e != nil && q.FillFrom != "" {
			if l, err := k.log(number, e.ID); err == nil {
				_, _ = k.pull(ctx, l, q.FillFrom) // the report shows what came of it
			}
		}
		r := k.report(b)
		r.Bytes = k.store.BranchBytes(number)
		reports[number] = r
	}
	return reports, nil
}

func (k *Keeper) report(b *command.NamedBranch) (r peer.BranchReport) {
	if p, here := k.store.Progress(b.Number); here {
		stored, _ := k.store.Durable(b.Number)
		r.Stored = max(stored.Resume, p.Fork)
	}
	e := b.Open()
	if e == nil {
		return r
	}
	l, err := k.log(b.Number, e.ID)
	if err != nil {
		return r
	}
	spool, _, err := l.open()
	if err == nil {
		r.Durable, err = l.sync(spool)
	}
	if err == nil {
		r.Epoch, r.Connected = e.ID, l.connected()
	}
	return r
}

// ask is Report on any node.
func (k *Keeper) ask(ctx context.Context, node string, q peer.BranchQuery) (map[uint32]peer.BranchReport, error) {
	ctx, cancel := context.WithTimeout(ctx, answerWait)
	defer cancel()
	if node == k.cluster.ID() {
		return k.Report(ctx, q)
	}
	return k.peers.Report(ctx, k.cluster.PageAddress(node), node, q)
}

// askHosts asks all hosts that are alive, and returns the responses by node.
func (k *Keeper) askHosts(ctx context.Context, branches []uint32) map[string]map[uint32]peer.BranchReport {
	var mu sync.Mutex
	var asking sync.WaitGroup
	all := map[string]map[uint32]peer.BranchReport{}
	for _, node := range append(k.others(nil), k.cluster.ID()) {
		asking.Go(func() {
			if reports, err := k.ask(ctx, node, peer.BranchQuery{Branches: branches}); err == nil {
				mu.Lock()
				defer mu.Unlock()
				all[node] = reports
			}
		})
	}
	asking.Wait()
	return all
}

// Start starts an epoch with the first live hosts as its acceptors, unless the branch has one.
func (k *Keeper) Start(ctx context.Context, branch uint32, epoch uint64, door string) error {
	s := k.cluster.State()
	nodes := s.Nodes
	rank := func(n fsm.Node) (rank int) {
		if alive, _ := k.cluster.Alive(n.ID); !alive {
			rank++
		}
		if n.State != command.Active {
			rank += 2
		}
		return rank
	}
	at := int(branch) % len(nodes) // spreads the branches over the hosts
	nodes = slices.Concat(nodes[at:], nodes[:at])
	slices.SortStableFunc(nodes, func(a, b fsm.Node) int { return rank(a) - rank(b) })
	e := command.Epoch{ID: epoch, Door: door}
	for _, n := range nodes[:s.WantReplicas()] {
		e.Acceptors = append(e.Acceptors, n.ID)
	}
	_, err := k.cluster.Propose(ctx, &command.StartEpoch{Branch: branch, Epoch: e})
	return err
}

// remaining lists the acceptors of an epoch that are still hosts.
func remaining(s *cluster.State, e *command.Epoch) []string {
	return slices.DeleteFunc(slices.Clone(e.Acceptors), func(id string) bool { return s.Node(id) == nil })
}

// End fences an epoch and ends it at the newest WAL of its witnesses, once they all have that. Every commit that was
// acknowledged is then part of the branch, and no other can be.
func (k *Keeper) End(ctx context.Context, branch uint32, epoch uint64) error {
	if _, err := k.cluster.Propose(ctx, &command.FenceEpoch{Branch: branch, Epoch: epoch}); err != nil {
		return err
	}
	s := k.cluster.State()
	e := s.Named.Number(branch).Epoch(epoch)
	if e == nil || e.End != 0 {
		return nil
	}
	nodes, needed := remaining(s, e), e.Witnesses()
	if len(nodes) < needed { // too many were removed by force; any host may have ingested more than the remaining ones have
		nodes, needed = nil, len(s.Nodes)
		for _, n := range s.Nodes {
			nodes = append(nodes, n.ID)
		}
	}
	end, err := k.agree(ctx, s, branch, e, nodes, needed)
	if errors.Is(err, ErrOver) {
		return nil
	} else if err != nil {
		return err
	}
	_, err = k.cluster.Propose(ctx, &command.EndEpoch{Branch: branch, Epoch: epoch, End: end})
	return err
}

// agreeWait bounds one attempt to end an epoch. The node with the newest WAL may die after its report.
const agreeWait = 8 * time.Second

// agree finds the end of a fenced epoch: the furthest WAL that any of some nodes reports, once enough of them have it. It
// returns ErrOver if another node has ended the epoch meanwhile.
func (k *Keeper) agree(ctx context.Context, s *cluster.State, branch uint32, e *command.Epoch, nodes []string, needed int) (pg.LSN, error) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(ctx, agreeWait)
	defer cancel()
	var mu sync.Mutex
	have, updated := map[string]pg.LSN{}, make(chan struct{}, 1)
	furthest := func() (node string, end pg.LSN, holders int) {
		for id, at := range have {
			if at > end {
				node, end, holders = id, at, 0
			}
			if at == end {
				holders++
			}
		}
		return node, end, holders
	}
	for _, node := range nodes {
		asking.Go(func() {
			for q := (peer.BranchQuery{Branches: []uint32{branch}, Index: s.Index}); ctx.Err() == nil; {
				reports, _ := k.ask(ctx, node, q)
				mu.Lock()
				before, heard := have[node]
				if r := reports[branch]; r.Epoch == e.ID {
					have[node] = r.Durable
				}
				from, end, _ := furthest()
				if q.FillFrom = ""; have[node] < end {
					q.FillFrom = from
				}
				idle := q.FillFrom == "" || reports == nil || heard && have[node] == before
				mu.Unlock()
				select {
				case updated <- struct{}{}:
				default:
				}
				if idle {
					_ = retry.Sleep(ctx, 20*time.Millisecond) // the loop ends with ctx
				}
			}
		})
	}
	for {
		select {
		case <-updated:
		case <-ctx.Done():
			mu.Lock()
			defer mu.Unlock()
			return 0, fmt.Errorf("could not find the end of the branch's WAL: %d of the %d nodes that receive it have responded, and %d must have all of it: %w",
				len(have), len(nodes), needed, context.Cause(ctx))
		}
		if now := k.cluster.State().Named.Number(branch).Epoch(e.ID); now == nil || now.End != 0 {
			return 0, ErrOver
		}
		mu.Lock()
		_, end, holders := furthest()
		mu.Unlock()
		if holders >= needed {
			return end, nil
		}
	}
}

// Newest is an LSN that includes every commit of a branch that was acknowledged before the call. It is readable here.
func (k *Keeper) Newest(ctx context.Context, branch uint32) (pg.LSN, error) {
	b := k.cluster.State().Named.Number(branch)
	if b == nil {
		return 0, ErrOver
	}
	want := b.End
	if e := b.Open(); e != nil {
		reports := k.askHosts(ctx, []uint32{branch})
		var ends []pg.LSN
		for _, node := range e.Acceptors {
			if r, ok := reports[node][branch]; ok && r.Epoch == e.ID {
				ends = append(ends, r.Durable)
			} else if ok { // the epoch has just ended
				ends = append(ends, ^pg.LSN(0))
			}
		}
		if len(ends) < e.Witnesses() {
			return 0, fmt.Errorf("too few of the nodes that receive the WAL of branch %q respond: %w", b.Name, context.DeadlineExceeded)
		}
		slices.Sort(ends) // any witnesses will do, so the slowest are taken
		return k.await(ctx, branch, e.ID, max(want, ends[e.Witnesses()-1]))
	}
	return k.await(ctx, branch, 0, want)
}

// await waits until an LSN of an epoch is readable, or all of the epoch if that ends earlier.
func (k *Keeper) await(ctx context.Context, branch uint32, epoch uint64, at pg.LSN) (pg.LSN, error) {
	for {
		b := k.cluster.State().Named.Number(branch)
		if b == nil {
			return 0, ErrOver
		}
		if e := b.Open(); e == nil || e.ID != epoch {
			at = b.End
		}
		if p, _ := k.store.Progress(branch); p.Readable >= at {
			return max(p.Resume, min(at, b.End)), nil
		}
		if err := retry.Sleep(ctx, 5*time.Millisecond); err != nil {
			return 0, fmt.Errorf("the latest commits of branch %q are not readable yet: %s: %w", b.Name, k.Behind(branch), err)
		}
	}
}

// CheckRedundant fails if a branch might lose acknowledged commits with a node.
func (k *Keeper) CheckRedundant(ctx context.Context, node string) error {
	s := k.cluster.State()
	var written []uint32
	for _, b := range s.Named {
		if e := b.Open(); e != nil && slices.Contains(e.Acceptors, node) && len(remaining(s, e))-1 < e.Witnesses() {
			return fmt.Errorf("it receives the WAL of branch %q, which is awake", b.Name)
		}
		if max(b.End, b.Released) > b.Fork {
			written = append(written, b.Number)
		}
	}
	if len(written) == 0 {
		return nil
	}
	reports := k.askHosts(ctx, written)
	maps.DeleteFunc(reports, func(id string, _ map[uint32]peer.BranchReport) bool { return id == node || s.Node(id) == nil })
	for _, number := range written {
		b, stored := s.Named.Number(number), pg.LSN(0)
		for _, r := range reports {
			stored = max(stored, r[number].Stored)
		}
		if max(stored, b.BackedUp()) < max(b.End, b.Released) {
			return fmt.Errorf("no other node has all of branch %q yet", b.Name)
		}
	}
	return nil
}
