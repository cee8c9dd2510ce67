package objectstore

import (
	"context"
	"errors"
	"sync"
	"time"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/cluster/fsm"
	"everpage/wal/pg"
)

// This file tells what the object store alone would recover. The manifests in the cluster's state do not prove that,
// because a recovery knows only those in a root. The evidence is a root that this node has written or read, and the WAL
// that its archivers have confirmed. It may lag behind the store, so a recovery can get further, but never less far.

const (
	rootWait  = 2 * time.Second  // for reading a root; a status must not hang with the store
	rootTrust = 30 * time.Second // for which an up-to-date root is not read again
	rootRetry = 5 * time.Second  // after a failure to read it
)

// knownRoot is the root that this node has last written or read.
type knownRoot struct {
	mu      sync.Mutex
	root    *backup.Root // nil if there is none
	checked time.Time
	err     error // of the last attempt to read it
}

// set records what the store had at some time, unless something later is known.
func (k *knownRoot) set(root *backup.Root, at time.Time, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if at.Before(k.checked) {
		return
	}
	k.checked, k.err = at, err
	if err == nil || errors.Is(err, ErrNotConfirmed) {
		k.root = root
	}
}

func (k *knownRoot) get() (root *backup.Root, checked time.Time, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.root, k.checked, k.err
}

// Recoverable returns the reach of each lineage and named branch. If the store cannot be read, it returns the error
// together with what the last known root proves. A root in a store that is not confirmed proves nothing.
func (o *Objects) Recoverable(ctx context.Context) (map[uint32]backup.LineageReach, error) {
	s := o.cluster.State()
	root, checked, err := o.known.get()
	due := time.Since(checked) >= rootTrust || rootLags(s, root)
	if err != nil {
		due = time.Since(checked) >= rootRetry || (errors.Is(err, ErrNotConfirmed) && o.Backend.Identity.IsConfirmed())
	}
	if due {
		o.readRoot(ctx)
		root, _, err = o.known.get()
	}
	if root == nil {
		return nil, err
	}
	known := evidence{state: s, archiver: o.opt.Archive.StatusOf, damaged: o.Damage.Objects(), spoiled: o.spoiledLineages(ctx, s)}
	reach, malformed := known.contents(root).Reach()
	if malformed != nil {
		return nil, malformed
	}
	return reach.Lineages, err
}

// spoiledLineages returns the lineages and branches that have a layer or a manifest with proven damage.
func (o *Objects) spoiledLineages(ctx context.Context, s *fsm.State) map[uint32]bool {
	ctx, cancel := context.WithTimeout(ctx, rootWait)
	defer cancel()
	spoiled := map[uint32]bool{}
	for _, m := range s.Manifests {
		if o.Source.Damaged(ctx, m.Branch, m.Shard) {
			spoiled[m.Branch] = true
		}
	}
	for _, b := range s.Named {
		for _, l := range namedRoot(b).Layers {
			if o.Damage.Err(l) != nil {
				spoiled[b.Number] = true
			}
		}
	}
	return spoiled
}

func (o *Objects) readRoot(ctx context.Context) {
	began := time.Now()
	limited, cancel := context.WithTimeout(ctx, rootWait)
	defer cancel()
	root, err := backup.ReadRoot(limited, o.Store)
	if errors.Is(err, backup.ErrNoRoot) {
		err = nil
	}
	if err == nil {
		err = o.RequireConfirmed(limited)
	}
	if err != nil {
		root = nil
	}
	if ctx.Err() == nil { // a caller that gives up says nothing about the store
		o.known.set(root, began, err)
	}
}

// rootLags reports whether a newer root could prove more.
func rootLags(s *fsm.State, root *backup.Root) bool {
	if root == nil {
		return len(s.Manifests) > 0
	}
	for _, b := range s.Branches {
		if layers, _ := s.BackedUp(b.Number); root.LayersEnd(b.Number) < layers {
			return true
		}
	}
	for _, b := range s.Named {
		if len(b.Backup) > 0 && root.LayersEnd(b.Number) < b.BackedUp() {
			return true
		}
	}
	return false
}

// evidence is what a node knows of its store without a listing.
type evidence struct {
	state    *fsm.State
	archiver func(branch uint32) (archive.Status, bool)
	damaged  []string        // objects
	spoiled  map[uint32]bool // lineages of which nothing counts, since only a listing could tell what is left
}

// contents describes a store with a root. The cluster's state has fewer layers than that if a recovery has found damage.
func (e evidence) contents(root *backup.Root) *backup.Contents {
	limits := map[uint32]pg.LSN{}
	for _, b := range root.Branches {
		limits[b.Branch], _ = e.state.BackedUp(b.Branch)
	}
	for _, b := range root.Named {
		limits[b.Branch] = 0
	}
	for _, b := range e.state.Named {
		limits[b.Number] = b.BackedUp()
	}
	for branch := range e.spoiled {
		limits[branch] = 0
	}
	return &backup.Contents{Roots: []*backup.Root{root}, Archived: e.archived, LayersLimit: limits}
}

// archived implements backup.Contents.Archived.
func (e evidence) archived(l backup.BranchRecord, from pg.LSN) pg.LSN {
	status, ok := e.archiver(l.Branch)
	if !ok || e.spoiled[l.Branch] || e.state.Branch(l.Branch) == nil || e.state.Horizon(l.Branch).Expired {
		return 0
	}
	id := systemOf(e.state, l.Branch).ID
	from = id.SegmentSize.Floor(from) // replay reads whole segments
	if status.Begin > from {
		return 0
	}
	end := status.End
	for _, object := range archive.NewInventory(id, e.damaged).Entries() {
		if object.Timeline == l.Timeline && object.End > from {
			end = min(end, object.Begin)
		}
	}
	return end
}
