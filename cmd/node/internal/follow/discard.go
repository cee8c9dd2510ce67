package follow

import (
	"context"
	"fmt"
	"slices"
	"time"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/peer"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file discards the local copy of a history with a stranded lineage. The node then copies it as a new node would.
// It keeps its identity, its other histories and the WAL that it has accepted for branches.
//
// Nothing is discarded that exists only here. The final check runs while the source answers no peer, so two stranded
// nodes cannot each rely on the other's copy. After a crash in between, the lineage is found stranded again.

// peerIngestWait is how long peers may take to ingest as much of a lineage as this node has received.
const peerIngestWait = 5 * time.Second

// StrandedError asks its receiver to stop the source, call Discard, and start the source again.
type StrandedError struct {
	env    env // its store is closed before Discard
	branch uint32
	at     pg.LSN
	stored *storedCopy
	spools map[uint32]*wal.Spool // by lineage; they still report their end once they are closed
}

func (f *Follower) stranded(branch uint32, at pg.LSN, stored *storedCopy) *StrandedError {
	e := &StrandedError{env: f.env, branch: branch, at: at, stored: stored, spools: map[uint32]*wal.Spool{}}
	for _, b := range f.store.Branches() {
		e.spools[b], _ = f.spools.get(b)
	}
	return e
}

func (e *StrandedError) Error() string {
	return fmt.Sprintf("this node has missed WAL of lineage %d from %s on that is no longer available", e.branch, e.at)
}

// Discard deletes the stranded history from the source's page store, which nothing else may be using.
func (e *StrandedError) Discard(ctx context.Context, store *chunk.Store) error {
	clear(e.stored.intact) // the watcher may have read them long ago
	if err := e.checkReplaceable(ctx, store); err != nil {
		return err
	}
	// First, so that the cluster drops no other replica on the strength of these.
	c := e.env.cluster
	for _, place := range servedPlaces(c) {
		if _, err := c.Propose(ctx, &command.LoseReplica{Of: command.OfPlace(place), Node: c.ID()}); err != nil {
			return err
		}
	}
	for _, branch := range slices.Backward(e.inHistory(store, chunk.Unsharded(store))) {
		if err := store.DropBranch(branch); err != nil {
			return err
		}
	}
	for _, branch := range slices.Backward(e.inHistory(store, store.Branches())) {
		if err := store.DropBranch(branch); err != nil {
			return err
		}
		if err := e.removeSpool(branch); err != nil {
			return err
		}
	}
	return nil
}

// removeSpool deletes the WAL of a lineage, unless it shares its parent's.
func (e *StrandedError) removeSpool(branch uint32) error {
	s := e.env.cluster.State()
	b := s.Branch(branch)
	if b == nil {
		return nil
	}
	if parent := s.Branch(b.Parent); b.Parent != 0 && parent != nil && parent.Timeline == b.Timeline {
		return nil
	}
	st, err := target{}.of(s, b)
	if err != nil {
		return err
	}
	return removeTimeline(st.spool(e.env.opt.Spool), st)
}

// inHistory selects the lineages that descend from the same base backup as the stranded one.
func (e *StrandedError) inHistory(store *chunk.Store, branches []uint32) []uint32 {
	root := rootOf(store, e.branch)
	return slices.DeleteFunc(branches, func(b uint32) bool { return rootOf(store, b) != root })
}

func rootOf(store *chunk.Store, branch uint32) uint32 {
	for {
		p, _ := store.Progress(branch)
		if p.Fork == 0 {
			return branch
		}
		branch = p.Parent
	}
}

// servedPlaces lists the shards and chunks of which the cluster counts this node as a complete replica.
func servedPlaces(c *cluster.Cluster) (places []placement.Place) {
	s := c.State()
	for shard, a := range s.Map {
		if slices.Contains(a.Serving(), c.ID()) {
			places = append(places, placement.Place{Shard: placement.Shard(shard)})
		}
	}
	for _, o := range s.Chunks {
		// The cluster cannot give up a chunk's only replica. That one is filled again from its shard's replicas.
		if serving := o.Serving(); len(serving) > 1 && slices.Contains(serving, c.ID()) {
			places = append(places, s.ChunkPlace(o.Chunk))
		}
	}
	return places
}

// checkReplaceable fails unless everything that this node has of the history exists elsewhere.
func (e *StrandedError) checkReplaceable(ctx context.Context, store *chunk.Store) error {
	c := e.env.cluster
	if err := c.ReadBarrier(ctx); err != nil {
		return err
	}
	s := c.State()
	for _, number := range e.inHistory(store, chunk.Unsharded(store)) {
		b := s.Named.Number(number)
		if b == nil {
			continue // the cluster has deleted it
		}
		p, _ := store.Progress(number)
		needed := min(p.Resume, b.Released) // the later WAL stays
		if needed <= b.Fork || e.peerHasBranch(ctx, number, needed) {
			continue
		}
		if err := e.stored.checkBranch(ctx, b, needed); err != nil {
			return fmt.Errorf("neither a running node nor the object store has branch %q up to %s: %w", b.Subject(), needed, err)
		}
	}
	for shard, a := range s.Map {
		if slices.Equal(a.Serving(), []string{c.ID()}) {
			return fmt.Errorf("it is the only full replica of shard %d", shard)
		}
	}
	for _, branch := range e.inHistory(store, store.Branches()) {
		if s.Branch(branch) == nil {
			continue // the cluster has deleted it
		}
		p := positionsOf(store, branch, e.spools[branch])
		if err := e.awaitPeers(ctx, branch, p.End()); err != nil {
			return err
		}
		for shard := range placement.Shard(store.Shards()) {
			if !store.Coverage(branch, shard).Owned || e.peerHasShard(ctx, branch, shard, p.Readable) {
				continue
			}
			manifest, _ := c.State().Manifest(branch, shard)
			if err := e.stored.checkShard(ctx, manifest.Name, p.Readable); err != nil {
				return fmt.Errorf("neither a running node nor the object store has shard %d of lineage %d up to %s: %w", shard, branch, p.Readable, err)
			}
		}
	}
	return nil
}

// peerHasBranch reports whether a peer has stored the page versions of a named branch up to an LSN.
func (e *StrandedError) peerHasBranch(ctx context.Context, number uint32, upTo pg.LSN) bool {
	c := e.env.cluster
	peers := peer.Branches{Peers: e.env.peers}
	for _, n := range c.State().Nodes {
		if alive, _ := c.Alive(n.ID); !alive || n.ID == c.ID() {
			continue
		}
		asking, cancel := context.WithTimeout(ctx, peerIngestWait)
		reports, err := peers.Report(asking, c.PageAddress(n.ID), n.ID, peer.BranchQuery{Branches: []uint32{number}})
		cancel()
		if err == nil && reports[number].Stored >= upTo {
			return true
		}
	}
	return false
}

// awaitPeers waits until a peer has ingested a lineage up to an LSN.
func (e *StrandedError) awaitPeers(ctx context.Context, branch uint32, lsn pg.LSN) error {
	ctx, cancel := context.WithTimeout(ctx, peerIngestWait)
	defer cancel()
	for len(e.env.askPeers(ctx, branch).ReadableUpTo(lsn)) == 0 {
		if retry.Sleep(ctx, peerIngestWait/10) != nil {
			return fmt.Errorf("no other running node has lineage %d up to %s", branch, lsn)
		}
	}
	return nil
}

// peerHasShard reports whether a peer has a shard up to an LSN. The shard map alone does not say so, because its other
// replicas may be down or stranded too.
func (e *StrandedError) peerHasShard(ctx context.Context, branch uint32, shard placement.Shard, upTo pg.LSN) bool {
	return slices.ContainsFunc(peer.Replicas(e.env.cluster, placement.Place{Shard: shard}), func(address string) bool {
		return e.env.peers.ProbeShard(ctx, address, branch, shard, upTo) == nil
	})
}
