package objectstore

import (
	"context"
	"errors"
	"slices"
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

// Reach is how far a recovery would get on a lineage. It is zero if the lineage would be left out.
type Reach struct {
	Layers pg.LSN // the end of its usable layers; 0 if it would be replayed from its fork
	End    pg.LSN // the end after replaying the archived WAL
}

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
func (o *Objects) Recoverable(ctx context.Context) (map[uint32]Reach, error) {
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
	return reachOf(s, root, o.opt.Archive.StatusOf), err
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

// archiveStatus is Archive.StatusOf.
type archiveStatus func(branch uint32) (archive.Status, bool)

// reachOf follows the rules of a recovery. A lineage starts from its layers if its parent's layers reach the fork.
// Otherwise it starts from the fork, provided that the root lists it and that its parent's WAL gets there.
func reachOf(s *fsm.State, root *backup.Root, archived archiveStatus) map[uint32]Reach {
	listed := func(b fsm.Branch) bool {
		return slices.ContainsFunc(root.Lines, func(l backup.BranchRecord) bool { return l.Branch == b.Number })
	}
	reach := map[uint32]Reach{}
	for _, b := range s.Branches { // parents come first
		var r Reach
		parent := reach[b.Parent]
		if b.Parent == 0 || parent.Layers >= b.Fork {
			intact, _ := s.BackedUp(b.Number) // less than the root says, if a recovery has found damage
			r.Layers = min(root.LayersEnd(b.Number), intact)
		}
		fromFork := b.Parent != 0 && listed(b) && ReachesFork(parent.End, b.Fork)
		if r.Layers == 0 && !fromFork {
			continue
		}
		r.End = max(r.Layers, b.Fork)
		if !s.Horizon(b.Number).Expired {
			r.End = max(r.End, archived.endFrom(s, b.Number, max(r.End, b.Begin)))
		}
		for _, child := range s.Branches { // its first segment begins with a copy of the parent's WAL
			if child.Parent == b.Number && child.Begin == 0 && listed(child) {
				r.End = max(r.End, min(archived.endFrom(s, child.Number, r.End), child.Fork))
			}
		}
		reach[b.Number] = r
	}
	for _, b := range s.Named { // a branch gets layers only after the backup of its parent has reached the fork
		if reach[b.Parent].End != 0 {
			end := min(root.LayersEnd(b.Number), b.BackedUp())
			reach[b.Number] = Reach{Layers: end, End: end}
		}
	}
	return reach
}

// endFrom returns the end of a lineage's archived WAL, or 0 unless that is known to have no gap from an LSN on.
func (archived archiveStatus) endFrom(s *fsm.State, branch uint32, from pg.LSN) pg.LSN {
	status, ok := archived(branch)
	if !ok || status.Begin > systemOf(s, branch).SegmentSize.Floor(from) { // replay reads whole segments
		return 0
	}
	return status.End
}
