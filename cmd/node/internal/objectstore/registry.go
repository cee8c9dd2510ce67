package objectstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"everpage/backup"
	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/peer"
	"everpage/wal/pg"
)

// Registry is the registry of manifests that the cluster agrees on.
type Registry struct {
	cluster *cluster.Cluster
	store   *chunk.Store
	peers   *peer.Peers
	every   time.Duration // between uploads
	log     *slog.Logger

	mu    sync.Mutex
	moved map[shardOf]movedTo
	away  map[string]verdict // of other nodes, by id
}

// verdict is whether a node failed to write to the store, when it was asked last.
type verdict struct {
	away bool
	at   time.Time
}

type shardOf struct {
	branch uint32
	shard  placement.Shard
}

// movedTo is up to where a shard's layers go, and since when.
type movedTo struct {
	lsn pg.LSN
	at  time.Time
}

// NewRegistry asks peers about shards that they upload too seldom: every is the time between two uploads.
func NewRegistry(c *cluster.Cluster, store *chunk.Store, peers *peer.Peers, every time.Duration, log *slog.Logger) *Registry {
	return &Registry{cluster: c, store: store, peers: peers, every: every, log: log, moved: map[shardOf]movedTo{}, away: map[string]verdict{}}
}

// Current implements backup.Registry.
func (a *Registry) Current(branch uint32, shard placement.Shard) backup.Current {
	s := a.cluster.State()
	m, _ := s.Manifest(branch, shard)
	c := backup.Current{Ref: m.Name, LSN: m.LSN, Epoch: 1}
	if int(shard) < len(s.Map) {
		c.Epoch = s.Map[shard].Epoch
	}
	return c
}

// Set implements backup.Registry.
func (a *Registry) Set(ctx context.Context, branch uint32, shard placement.Shard, old backup.Current, next backup.Next) error {
	c := &command.SetManifest{Branch: branch, Shard: shard, Epoch: old.Epoch, Old: old.Ref, New: next.Ref, LSN: next.LSN}
	if !next.Oldest.IsZero() {
		c.OldestUS = next.Oldest.UnixMicro()
	}
	_, err := a.cluster.Propose(ctx, c)
	if _, ok := errors.AsType[*cluster.RejectedError](err); ok {
		return fmt.Errorf("%w: %w", backup.ErrConflict, err)
	}
	return err
}

// Collecting implements backup.Registry.
func (a *Registry) Collecting(ctx context.Context, before time.Time) error {
	_, err := a.cluster.Propose(ctx, &command.CollectObjects{BeforeUS: before.UnixMicro()})
	return err
}

// ReadBarrier implements backup.Registry.
func (a *Registry) ReadBarrier(ctx context.Context) error { return a.cluster.ReadBarrier(ctx) }

// probeTimeout bounds how long a node is asked whether it reaches the object store.
const probeTimeout = 5 * time.Second

// Mine implements backup.Registry. A shard's first full replica uploads it; where its layers stand still and that node doesn't reach the store, the next one
// does, at a slower pace. Should both, one of them is told that the other was faster.
func (a *Registry) Mine(branch uint32) []placement.Shard {
	var out []placement.Shard
	s, now := a.cluster.State(), time.Now()
	for shard, x := range s.Map {
		shard, full := placement.Shard(shard), x.Full()
		place := slices.Index(full, a.cluster.ID())
		// What a delta behind the manifest's layers needs is enough.
		have, m := a.store.Coverage(branch, shard), a.Current(branch, shard)
		if place < 0 || !have.Complete && (!have.Owned || m.Ref == "" || have.From > m.LSN) {
			continue
		}
		if place == 0 || a.stands(shardOf{branch, shard}, now) > a.patience() && !slices.ContainsFunc(full[:place], func(id string) bool { return !a.isAway(id, now) }) {
			out = append(out, shard)
		}
	}
	if a.cluster.IsLeader() {
		out = append(out, placement.Metadata)
	}
	return out
}

// patience is how long a shard's layers may stand still until their node is asked whether it reaches the store, and how long
// the answer counts.
func (a *Registry) patience() time.Duration { return 4 * min(a.every, time.Minute) }

// isAway tells whether a node does not reach the store. One that does is busy, with a first backup perhaps, which may take hours.
func (a *Registry) isAway(id string, now time.Time) bool {
	a.mu.Lock()
	v, ok := a.away[id]
	a.mu.Unlock()
	if ok && now.Sub(v.at) < a.patience() {
		return v.away
	}
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	_, err := a.peers.ProbeStore(ctx, a.cluster.PageAddress(id))
	if err != nil {
		a.log.Warn("another node cannot upload its layers; this node uploads the shards that they share", "of", id, "error", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.away[id] = verdict{err != nil, now}
	return err != nil
}

// stands is for how long a shard's layers have stood still, as this node saw it, while there was more to upload.
func (a *Registry) stands(key shardOf, now time.Time) time.Duration {
	current := a.Current(key.branch, key.shard)
	p, _ := a.store.Progress(key.branch)
	a.mu.Lock()
	defer a.mu.Unlock()
	m, ok := a.moved[key]
	if !ok || m.lsn != current.LSN || p.Readable <= current.LSN {
		m = movedTo{current.LSN, now}
		a.moved[key] = m
	}
	return now.Sub(m.at)
}

// UploadWait returns how long the backup of main has lagged without advancing. It must be polled.
func (a *Registry) UploadWait() time.Duration {
	return a.stands(shardOf{a.cluster.State().MainBranch(), placement.Metadata}, time.Now())
}

// Leads implements backup.Registry.
func (a *Registry) Leads() bool { return a.cluster.IsLeader() }

// Term implements backup.Registry.
func (a *Registry) Term() uint64 { return a.cluster.Term() }

// Restore takes what a root says, in place of all that was known.
func (a *Registry) Restore(ctx context.Context, root *backup.Root) error {
	for _, b := range root.Branches {
		if a.cluster.State().Branch(b.Branch) == nil {
			continue // its import was never complete
		}
		for _, m := range b.Manifests {
			if err := a.Set(ctx, b.Branch, m.Shard, a.Current(b.Branch, m.Shard), backup.Next{Ref: m.Ref, LSN: m.LSN}); err != nil {
				return err
			}
		}
	}
	return nil
}
