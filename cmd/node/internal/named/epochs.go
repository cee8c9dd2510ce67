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
	"everpage/cluster/branchquorum"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/peer"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file starts and ends epochs, and collects the hosts' reports. To end an epoch, a node commits a fence, collects
// votes from nodes that have applied it, lets lagging voters copy from the furthest, and commits the end. Several nodes
// may do so concurrently; the first EndEpoch wins.
//
// The mutexes here are local to one call, and are not held during a request.

// peerTimeout bounds a request to another node, and the wait for earlier epochs.
const peerTimeout = 3 * time.Second

// Report returns this node's progress on the requested branches, once it has applied the Raft log up to q.Index.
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
				_, _ = k.pull(ctx, l, q.FillFrom) // the report shows the outcome
			}
		}
		r := k.report(b)
		r.Bytes = k.store.BranchBytes(number)
		reports[number] = r
	}
	return reports, nil
}

// report leaves Epoch 0 if this node abstains. It leaves Stored 0 if the node has no room for the branch, so that the
// other nodes retain no WAL for it.
func (k *Keeper) report(b *command.NamedBranch) (r peer.BranchReport) {
	if p, here := k.store.Progress(b.Number); here && !errors.Is(k.failure(b.Number, updating), errNoSpace) {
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
	if r.Durable, err = l.vote(); err == nil {
		r.Epoch, r.Connected = e.ID, l.connected()
	}
	return r
}

// ask calls Report on a node, which may be this one.
func (k *Keeper) ask(ctx context.Context, node string, q peer.BranchQuery) (map[uint32]peer.BranchReport, error) {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	if node == k.cluster.ID() {
		return k.Report(ctx, q)
	}
	return k.peers.Report(ctx, k.cluster.PageAddress(node), node, q)
}

// askHosts asks all hosts that are alive, and returns the responses by node. They respond once they have applied the
// cluster's log up to index.
func (k *Keeper) askHosts(ctx context.Context, index uint64, branches []uint32) map[string]map[uint32]peer.BranchReport {
	var mu sync.Mutex
	var asking sync.WaitGroup
	all := map[string]map[uint32]peer.BranchReport{}
	for _, node := range append(k.others(nil), k.cluster.ID()) {
		asking.Go(func() {
			if reports, err := k.ask(ctx, node, peer.BranchQuery{Branches: branches, Index: index}); err == nil {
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
func (k *Keeper) Start(ctx context.Context, branch uint32, epoch uint64, endpoint string) error {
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
	e := command.Epoch{ID: epoch, Door: endpoint}
	for _, n := range nodes[:s.WantReplicas()] {
		e.Acceptors = append(e.Acceptors, n.ID)
	}
	_, err := k.cluster.Propose(ctx, &command.StartEpoch{Branch: branch, Epoch: e})
	return err
}

// votesOn extracts the votes on an epoch from the responses of askHosts.
func votesOn(reports map[string]map[uint32]peer.BranchReport, branch uint32, e *command.Epoch) branchquorum.Votes {
	votes := branchquorum.Votes{}
	for node, r := range reports {
		if r[branch].Epoch == e.ID {
			votes[node] = r[branch].Durable
		}
	}
	return votes
}

// ended reports whether an epoch has ended, as far as this node knows.
func (k *Keeper) ended(branch uint32, epoch uint64) bool {
	e := k.cluster.State().Named.Number(branch).Epoch(epoch)
	return e == nil || e.End != 0
}

// End fences an epoch and ends it. Every commit that was acknowledged is then part of the branch, and no other can be
// acknowledged.
func (k *Keeper) End(ctx context.Context, branch uint32, epoch uint64) error {
	if _, err := k.cluster.Propose(ctx, &command.FenceEpoch{Branch: branch, Epoch: epoch}); err != nil {
		return err
	}
	s := k.cluster.State()
	e := s.Named.Number(branch).Epoch(epoch)
	if e == nil || e.End != 0 {
		return nil
	}
	var hosts []string
	for _, n := range s.Nodes {
		hosts = append(hosts, n.ID)
	}
	end, err := k.decideEnd(ctx, s, branch, e, branchquorum.NewBallot(e, hosts))
	if errors.Is(err, ErrOver) {
		return nil
	} else if err != nil {
		return err
	}
	_, err = k.cluster.Propose(ctx, &command.EndEpoch{Branch: branch, Epoch: epoch, End: end})
	return err
}

// ballotTimeout bounds one attempt to end an epoch. The node with the newest WAL may die after its report.
const ballotTimeout = 8 * time.Second

// allNodesRemedy applies when the nodes that are running do not have all of a branch.
const allNodesRemedy = `start the nodes that are down, and remove those that are lost for good with "everpage node remove NAME --force"`

// decideEnd collects votes on a fenced epoch, and has the voters copy WAL from the furthest, until the ballot is decided.
// It returns ErrOver if another node has ended the epoch meanwhile.
func (k *Keeper) decideEnd(ctx context.Context, s *cluster.State, branch uint32, e *command.Epoch, ballot branchquorum.Ballot) (pg.LSN, error) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(ctx, ballotTimeout)
	defer cancel()
	var mu sync.Mutex
	have, updated := branchquorum.Votes{}, make(chan struct{}, 1)
	for _, node := range ballot.Voters {
		asking.Go(func() {
			for q := (peer.BranchQuery{Branches: []uint32{branch}, Index: s.Index}); ctx.Err() == nil; {
				reports, _ := k.ask(ctx, node, q)
				mu.Lock()
				before, filled := have[node], q.FillFrom != ""
				if r := reports[branch]; r.Epoch == e.ID {
					have[node] = r.Durable
				}
				from, end := have.Furthest()
				if q.FillFrom = ""; have[node] < end {
					q.FillFrom = from
				}
				idle := q.FillFrom == "" || reports == nil || filled && have[node] == before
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
			return 0, duty.WithRemedy(fmt.Errorf("could not find the end of the branch's WAL: "+
				"%d of the %d nodes that receive it have responded with an intact copy, and %d must agree: %w",
				len(have), len(ballot.Voters), ballot.Needed, context.Cause(ctx)), allNodesRemedy)
		}
		if k.ended(branch, e.ID) {
			return 0, ErrOver
		}
		mu.Lock()
		end, decided := ballot.End(have)
		mu.Unlock()
		if decided {
			return end, nil
		}
	}
}

// Newest returns an LSN that includes every commit of a branch that was acknowledged before the call. It waits until
// that LSN is readable on this node.
func (k *Keeper) Newest(ctx context.Context, branch uint32) (pg.LSN, error) {
	b := k.cluster.State().Named.Number(branch)
	if b == nil {
		return 0, ErrOver
	}
	e := b.Open()
	if e == nil {
		return k.await(ctx, branch, 0, b.End)
	}
	bound, ok := branchquorum.Bound(e, votesOn(k.askHosts(ctx, k.cluster.State().Index, []uint32{branch}), branch, e))
	// There are no votes on an epoch that has ended.
	if !ok && (k.cluster.ReadBarrier(ctx) != nil || !k.ended(branch, e.ID)) {
		return 0, fmt.Errorf("too few of the nodes that receive the WAL of branch %q respond with an intact copy: %w", b.Name, context.DeadlineExceeded)
	}
	return k.await(ctx, branch, e.ID, max(b.End, bound))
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
		if b.Open() != nil || max(b.End, b.Released) > b.Fork {
			written = append(written, b.Number)
		}
	}
	if len(written) == 0 {
		return nil
	}
	reports := k.askHosts(ctx, s.Index, written)
	maps.DeleteFunc(reports, func(id string, _ map[uint32]peer.BranchReport) bool { return id == node || s.Node(id) == nil })
	for _, number := range written {
		b, stored := s.Named.Number(number), pg.LSN(0)
		e := b.Open()
		if e != nil && !branchquorum.Removable(e, votesOn(reports, number, e), node) {
			return fmt.Errorf("it receives the WAL of branch %q, which is awake", b.Name)
		}
		if e != nil && slices.Contains(e.Acceptors, node) && isLeaving(s, node) { // its removal would cut the shutdown short
			return fmt.Errorf("it receives the WAL of branch %q, whose server is shutting down", b.Name)
		}
		for _, r := range reports {
			stored = max(stored, r[number].Stored)
		}
		if max(stored, b.BackedUp()) < max(b.End, b.Released) {
			return fmt.Errorf("no other node has all of branch %q yet", b.Name)
		}
	}
	return nil
}
