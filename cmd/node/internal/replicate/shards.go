// Package replicate reconciles the page store with the shards and chunks assigned to the node. It fetches missing ones
// from other replicas, drops those that have moved, and replaces corrupt ones.
package replicate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/inventory"
	"everpage/cmd/node/internal/peer"
	"everpage/pageapi"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

const (
	// moves bounds the shards that a node takes in at once.
	moves = 2
	// moveEvery is how often a node looks whether it has what it is to have, beside being told.
	moveEvery = 2 * time.Second
	// dropAfter is how long a node keeps what it no longer owns: readers with an older map are still answered, rightly.
	dropAfter = 30 * time.Second
)

// Options say what a Replicas works with.
type Options struct {
	Cluster *cluster.Cluster
	Store   *chunk.Store
	Peers   *peer.Peers
	Log     *slog.Logger
	Duties  *duty.Board

	// Objects has the versions of pages that the object store has; nil: there is none.
	Objects chunk.PagesSource
	// Damaged reports whether the backup of a shard has proven damage. It is set together with Objects.
	Damaged func(ctx context.Context, branch uint32, shard placement.Shard) bool
	// Took is told how long it took to get a page's versions from another node, or from the object store.
	Took func(objectStore bool, d time.Duration)
	// Full tells whether no more shards fit on the disk than are here; nil: the node may take what it needs.
	Full func() bool
	// Verify fails unless the object store answers the reads of a shard between two LSNs, and returns the pins that it
	// lacks. It is set together with Full.
	Verify func(ctx context.Context, branch uint32, shard placement.Shard, after, to pg.LSN) ([]pg.LSN, error)
	// Start is the LSN from which on a branch's history is wanted here; 0 or nil: all of it is.
	Start func(branch uint32) pg.LSN
}

// Replicas are the shards and chunks that a node keeps.
type Replicas struct {
	opt     Options
	cluster *cluster.Cluster
	store   *chunk.Store
	peers   *peer.Peers
	copies  Copies
	log     *slog.Logger
}

// New changes nothing until it runs.
func New(opt Options) *Replicas {
	copies := Copies{Cluster: opt.Cluster, Store: opt.Store, Peers: opt.Peers}
	return &Replicas{opt: opt, cluster: opt.Cluster, store: opt.Store, peers: opt.Peers, copies: copies, log: opt.Log}
}

// Run makes this node's store have the shards that the cluster gave it.
func (n *Replicas) Run(ctx context.Context) error {
	var locating sync.WaitGroup
	defer locating.Wait()
	locating.Go(func() { n.locateCorruption(ctx) })
	unwanted := map[placement.Place]time.Time{}
	tick := retry.NewTicker(moveEvery)
	defer tick.Stop()
	for {
		s, changed := n.cluster.Watch()
		n.opt.Duties.Report(duty.Fill, "", n.matchShards(ctx, s, unwanted))
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case <-tick.C:
		}
	}
}

func (n *Replicas) matchShards(ctx context.Context, s *cluster.State, unwanted map[placement.Place]time.Time) error {
	branches := inventory.Here(s, n.store)
	if s.Node(n.cluster.ID()) == nil {
		return nil
	}
	if len(branches) == 0 {
		return n.checkHistories(ctx, s)
	}
	owned := s.Owned(n.cluster.ID())
	for _, branch := range branches {
		if _, err := n.store.Own(branch, owned...); err != nil {
			return err
		}
	}
	apart := s.OwnedChunks(n.cluster.ID())
	for _, branch := range branches {
		for _, o := range apart {
			if _, err := n.store.OwnChunk(branch, o.Chunk); err != nil {
				return err
			}
		}
	}
	n.repairShards(ctx, s, branches)
	n.opt.Duties.Report(duty.Maintain, "removing shards that have moved", n.giveUp(ctx, branches, owned, apart, unwanted))
	if awaitsLineage(s, branches) {
		return n.checkHistories(ctx, s)
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(moves)
	losses := make([]lostLineages, len(owned))
	for _, i := range rand.Perm(len(owned)) { // a failure ends the pass, so no shard must always come first
		shard := owned[i]
		g.Go(func() error {
			err := n.take(ctx, s, branches, placement.Place{Shard: shard}, s.Map[shard])
			if errors.As(err, &losses[i]) {
				return nil // it lasts, and must not keep the other shards from moving
			}
			return err
		})
	}
	for _, o := range apart {
		g.Go(func() error { return n.take(ctx, s, branches, s.ChunkPlace(o.Chunk), o.Assignment) })
	}
	failed := g.Wait()
	return errors.Join(summarizeLosses(losses), failed)
}

// awaitsLineage reports whether a full replica needs a lineage that is not here yet. A base backup counts as soon as it
// has an importer, which is before it has a lineage. One that was given up does not count, nor does a dropped lineage.
func awaitsLineage(s *cluster.State, here []uint32) bool {
	return s.Follow.Importer != "" || slices.ContainsFunc(s.Branches, func(b fsm.Branch) bool {
		return b.Imported && b.Dropped == 0 && !slices.Contains(here, b.Number)
	})
}

// coverage is what the store has of a shard or chunk.
func (n *Replicas) coverage(branch uint32, p placement.Place) chunk.Coverage {
	if p.Chunk != (placement.Chunk{}) {
		return n.store.ChunkCoverage(branch, p.Chunk)
	}
	return n.store.Coverage(branch, p.Shard)
}

// giveUp forgets shards and chunks that were taken from this node, after a while.
func (n *Replicas) giveUp(ctx context.Context, branches []uint32, owned []placement.Shard, apart []fsm.Override,
	unwanted map[placement.Place]time.Time,
) (failed error) {
	keeps := func(p placement.Place) bool {
		if p.Chunk != (placement.Chunk{}) {
			return slices.ContainsFunc(apart, func(o fsm.Override) bool { return o.Chunk == p.Chunk })
		}
		// A shard goes as a whole: not while a chunk of it is to stay.
		return slices.Contains(owned, p.Shard) ||
			slices.ContainsFunc(apart, func(o fsm.Override) bool { return placement.ShardOf(o.Chunk, n.store.Shards()) == p.Shard })
	}
	for _, branch := range branches {
		places := make([]placement.Place, 0, n.store.Shards())
		for shard := range placement.Shard(n.store.Shards()) {
			places = append(places, placement.Place{Shard: shard})
		}
		for _, c := range n.store.OwnedChunks(branch) {
			places = append(places, placement.Place{Shard: placement.ShardOf(c, n.store.Shards()), Chunk: c})
		}
		for _, p := range places {
			if keeps(p) || !n.coverage(branch, p).Owned {
				if keeps(p) {
					delete(unwanted, p)
				}
				continue
			}
			since, known := unwanted[p]
			if !known {
				unwanted[p] = time.Now()
				continue
			}
			if time.Since(since) < n.opt.Duties.Scale(dropAfter) {
				continue
			}
			// What this node knows may be old: it was cut off, or has just come back. It may have the only copy by now, so the cluster is asked first.
			if owns, err := n.ownsNow(ctx, p); err != nil || owns {
				return failed
			}
			if err := n.checkReplaced(ctx, p); err != nil {
				n.log.Info("keeping the local copy after a move", "what", p, "reason", err)
				unwanted[p] = time.Now()
				continue
			}
			if err := n.drop(branch, p); err != nil {
				failed = fmt.Errorf("%s of lineage %d: %w", p, branch, err)
				continue
			}
			n.log.Info("removed local copy after move", "what", p, "branch", branch)
		}
	}
	return failed
}

// checkReplaced fails if this node may have the last copy of a place.
func (n *Replicas) checkReplaced(ctx context.Context, p placement.Place) error {
	if p.Chunk != (placement.Chunk{}) {
		return nil // it is also in its shard
	}
	return n.copies.checkShard(ctx, n.cluster.ID(), p.Shard)
}

// drop removes a shard or chunk from the store.
func (n *Replicas) drop(branch uint32, p placement.Place) error {
	if p.Chunk != (placement.Chunk{}) {
		return n.store.DropChunk(branch, p.Chunk)
	}
	if err := n.store.Disown(branch, p.Shard); err != nil {
		return err
	}
	return n.store.DropShard(branch, p.Shard)
}

// ownsNow tells whether the cluster gave this node a shard or chunk, by all that was agreed on before the call. Without a majority it is an error, soon.
func (n *Replicas) ownsNow(ctx context.Context, p placement.Place) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, moveEvery)
	defer cancel()
	if err := n.cluster.ReadBarrier(ctx); err != nil {
		return false, err
	}
	a := n.cluster.State().Layout().Assignment(p)
	return a != nil && a.Replica(n.cluster.ID()) != nil, nil
}

// take brings a shard or chunk here, if it isn't, and says so to the cluster.
func (n *Replicas) take(ctx context.Context, s *cluster.State, branches []uint32, p placement.Place, a placement.Assignment) error {
	r, of := a.Replica(n.cluster.ID()), command.OfPlace(p)
	branches = n.fetchDropped(ctx, s, branches, p)
	missing, fetchable := false, false
	for _, branch := range branches {
		if !n.coverage(branch, p).Complete && !n.evictable(branch, p) {
			missing = true
			fetchable = fetchable || !n.staysInStore(ctx, branch, p)
		}
	}
	if fetchable && r.Role != placement.Joining && len(a.Serving()) > 1 {
		// The map says that this node has it: its disk must have lost it. Others may have the rest; until then reads ask them.
		_, err := n.cluster.Propose(ctx, &command.LoseReplica{Of: of, Node: n.cluster.ID()})
		if _, refused := errors.AsType[*cluster.RejectedError](err); err != nil && !refused {
			return err
		}
	}
	if !missing && r.Role != placement.Joining {
		return nil
	}
	for i, branch := range branches {
		err := n.fetch(ctx, branch, p)
		if lost, ok := errors.AsType[*lostError](err); ok {
			return append(lostLineages{lost}, n.lostAmong(ctx, branches[i+1:], p)...)
		}
		if err != nil && n.staysInStore(ctx, branch, p) {
			if r.Role != placement.Joining {
				continue
			}
			err = n.checkNoBetterCopy(ctx, branch, p.Shard)
		}
		if errors.Is(err, errFromStore) {
			return checkBackedUp(s, branch, p)
		}
		if err != nil {
			return fmt.Errorf("%s of lineage %d: %w", p, branch, err)
		}
	}
	if r.Role != placement.Joining {
		return nil
	}
	if err := n.store.Flush(); err != nil { // what is told must outlive a crash
		return err
	}
	_, err := n.cluster.Propose(ctx, &command.ReplicaReady{Of: of, Node: n.cluster.ID(), Since: r.Since})
	if _, ok := errors.AsType[*cluster.RejectedError](err); ok {
		return nil // it is wanted elsewhere now
	}
	return err
}

// lostAmong tries to fetch the further lineages of a shard that is lost in one, and returns their losses. Their other
// failures are reported once that loss is mended.
func (n *Replicas) lostAmong(ctx context.Context, branches []uint32, p placement.Place) (losses lostLineages) {
	for _, branch := range branches {
		err := n.fetch(ctx, branch, p)
		if lost, ok := errors.AsType[*lostError](err); ok {
			losses = append(losses, lost)
		}
	}
	return losses
}

// fetchDropped tries to fetch the dropped lineages, which can still be restored, and returns the others. A replica is
// full without them, so dropping a history that is lost for good lets the cluster heal.
func (n *Replicas) fetchDropped(ctx context.Context, s *cluster.State, branches []uint32, p placement.Place) (others []uint32) {
	for _, branch := range branches {
		if s.Branch(branch).Dropped == 0 {
			others = append(others, branch)
			continue
		}
		if n.evictable(branch, p) {
			continue
		}
		if err := n.fetch(ctx, branch, p); err != nil {
			n.log.Debug("could not fetch a dropped lineage", "what", p, "branch", branch, "error", err)
		}
	}
	return others
}

// checkBackedUp fails if waiting for the object store is futile, because it lacks the base backup of one of
// several histories.
func checkBackedUp(s *cluster.State, branch uint32, p placement.Place) error {
	if _, ok := s.Manifest(branch, p.Shard); ok || !s.Follow.Several || s.Branch(branch).Parent != 0 {
		return nil
	}
	return fmt.Errorf("%s of lineage %d is neither on a running node nor in the object store", p, branch)
}

// fetch makes one branch of a shard or chunk readable on this node. Under a disk budget, what does not fit or is on no
// other node's disk stays in the object store, as if this node had evicted it.
func (n *Replicas) fetch(ctx context.Context, branch uint32, p placement.Place) (err error) {
	have := n.coverage(branch, p)
	if have.Complete {
		return nil
	}
	if n.opt.Full == nil || !n.opt.Full() {
		err = n.pull(ctx, branch, p, have.From)
		if errors.Is(err, errCollected) { // start again at the current LSN, which the other replica's copy reaches
			if have.From, err = n.ownAnew(branch, p); err == nil {
				err = n.pull(ctx, branch, p, have.From)
			}
		}
		if errors.Is(err, errFromStore) || errors.Is(err, errNoReplica) {
			err = cmp.Or(n.checkLost(branch, p), err)
		}
		if !errors.Is(err, errFromStore) || n.opt.Full == nil {
			return err
		}
	}
	if err := n.awaitBackup(ctx, branch, p); err != nil {
		return err
	}
	// The node that this one replaces will delete its copy.
	pins, err := n.opt.Verify(ctx, branch, p.Shard, 0, have.From)
	if err == nil && len(pins) > 0 {
		err = fmt.Errorf("the object store lacks the pages as of %s, which a clone, branch or kept point needs", pins[0])
	}
	return err
}

// awaitBackup has the other replicas upload a shard until it is evictable here. Only a few shards move at a time, so a
// join would otherwise wait for many regular uploads.
func (n *Replicas) awaitBackup(ctx context.Context, branch uint32, p placement.Place) error {
	var errs []error
	for _, address := range peer.Replicas(n.cluster, placement.Place{Shard: p.Shard}) {
		if !n.evictable(branch, p) {
			errs = append(errs, n.peers.Upload(ctx, address), n.cluster.ReadBarrier(ctx))
		}
	}
	if n.evictable(branch, p) {
		return nil
	}
	// A joining replica uploads nothing, but may have the only copy of an older history.
	if len(errs) == 0 || !n.cluster.State().Follow.Several {
		if err := n.checkLost(branch, p); err != nil {
			return err
		}
	}
	return errors.Join(fmt.Errorf("its backup does not reach %s yet", n.coverage(branch, p).From), errors.Join(errs...))
}

// ownAnew gives up what there is of a shard or chunk and keeps what WAL brings from here on.
func (n *Replicas) ownAnew(branch uint32, p placement.Place) (pg.LSN, error) {
	if err := n.drop(branch, p); err != nil {
		return 0, err
	}
	if p.Chunk != (placement.Chunk{}) {
		return n.store.OwnChunk(branch, p.Chunk)
	}
	return n.store.Own(branch, p.Shard)
}

// errCollected says that a replica has a shard from a later LSN on only than this node has what WAL brought.
var errCollected = errors.New("the intervening versions were garbage-collected")

// errFromStore says that nobody but the backup has a shard, which is brought from there by itself.
var errFromStore = errors.New("the shard comes from the backup")

// pull takes a layer of a shard or chunk that reaches from from on from another replica, or else from a former one.
func (n *Replicas) pull(ctx context.Context, branch uint32, p placement.Place, from pg.LSN) error {
	err := n.pullFrom(ctx, peer.Replicas(n.cluster, p), branch, p, from)
	if err == nil || errors.Is(err, errCollected) {
		return err
	}
	if former := n.copies.formerHolders(ctx, branch, p.Shard); len(former) > 0 {
		return n.pullFrom(ctx, former, branch, p, from)
	}
	return err
}

// pullFrom tries the nodes at some addresses in turn.
func (n *Replicas) pullFrom(ctx context.Context, addresses []string, branch uint32, p placement.Place, from pg.LSN) error {
	errs := []error{}
	start := pg.LSN(0)
	if n.opt.Start != nil {
		start = min(n.opt.Start(branch), from)
	}
	for _, address := range addresses {
		r, err := n.peers.Layer(ctx, address, branch, p, start, from)
		if err == nil {
			began := time.Now()
			layer, err := n.store.ImportLayer(ctx, r)
			if err == nil {
				n.log.Info("fetched a replica", "what", p, "branch", branch, "of", address, "from", layer.Lo, "to", layer.Hi, "in", time.Since(began).Round(time.Millisecond))
				return nil
			}
			if errors.Is(err, chunk.ErrNotHere) && layer.Lo > from {
				err = errors.Join(err, errCollected)
			}
			errs = append(errs, err)
			continue
		}
		errs = append(errs, err)
	}
	// Others that keep it may have evicted some of it.
	nowhere := !slices.ContainsFunc(errs, func(err error) bool { return pageapi.CodeOf(err) != pageapi.NotFound })
	if nowhere && n.opt.Objects != nil && (p.Chunk == (placement.Chunk{}) || n.opt.Full != nil) {
		return errFromStore
	}
	if nowhere {
		return errors.Join(errNoReplica, errors.Join(errs...))
	}
	return errors.Join(errs...)
}

// evictable reports whether the node has a disk budget, and the backup reaches its versions.
func (n *Replicas) evictable(branch uint32, p placement.Place) bool {
	return n.opt.Full != nil && n.backupReaches(branch, p)
}

// backupReaches reports whether the backup reaches the versions that the node has itself.
func (n *Replicas) backupReaches(branch uint32, p placement.Place) bool {
	have := n.coverage(branch, p)
	m, ok := n.cluster.State().Manifest(branch, p.Shard)
	return have.Owned && ok && have.From <= m.LSN
}
