package follow

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"everpage/backup/archive"
	"everpage/cluster"
	"everpage/cluster/placement"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// archivers are those that run, by branch.
type archivers struct {
	mu sync.Mutex
	by map[uint32]*archive.Archiver

	hold atomic.Pointer[holdKeeper] // of the archiver that began last
}

// add makes one known until the returned function is called.
func (x *archivers) add(branch uint32, a *archive.Archiver) (end func()) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.by == nil {
		x.by = map[uint32]*archive.Archiver{}
	}
	x.by[branch] = a
	return func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		delete(x.by, branch)
	}
}

func (x *archivers) status(branch uint32) (st archive.Status, ok bool) {
	x.mu.Lock()
	a := x.by[branch]
	x.mu.Unlock()
	if a == nil {
		return st, false
	}
	return a.Status(), true
}

// inUse is the branch that is followed, or was last.
func (f *Follower) inUse() uint32 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.using
}

// Archive is how archiving goes; ok is false while nothing is archived.
func (f *Follower) Archive() (st archive.Status, ok bool) {
	st, ok = f.archivers.status(f.inUse())
	if ok && !f.cluster.IsLeader() && !errors.Is(st.Err, archive.ErrDiverged) { // left over from when this node led
		st.Durable, st.Gaps, st.Err = st.End, nil, nil
	}
	return st, ok
}

// Archived is where the WAL of a branch in the object store ends, as far as recovery may go on with it; 0 where that is not known. A history that ended needs none.
func (f *Follower) Archived(branch uint32) pg.LSN {
	if st, ok := f.archivers.status(branch); ok {
		return st.End
	}
	using := f.inUse()
	if s := f.cluster.State(); using != 0 && s.Branch(branch) != nil && s.Branch(using) != nil && !s.SameHistory(branch, using) {
		return ^pg.LSN(0)
	}
	st, _ := f.archivers.status(using)
	return st.End
}

// HurryArchive archives what was received now.
func (f *Follower) HurryArchive() {
	f.archivers.mu.Lock()
	defer f.archivers.mu.Unlock()
	for _, a := range f.archivers.by {
		a.Hurry()
	}
}

// archived is up to where the spool may be trimmed: all of it where there is no object store. A node that doesn't archive itself keeps what recovery would need.
func (f *feed) archived() pg.LSN {
	if f.opt.Objects == nil {
		return ^pg.LSN(0)
	}
	st, _ := f.Archive()
	if f.cluster.IsLeader() {
		return st.End
	}
	return max(st.End, f.smallUpTo())
}

// smallUpTo is up to where the object store has what is small of a branch: recovery reads the WAL behind that.
func (f *feed) smallUpTo() pg.LSN {
	m, _ := f.cluster.State().Manifest(f.st.Branch, placement.Metadata)
	return m.LSN
}

// leadEvery is how often it is looked whether this node leads.
const leadEvery = time.Second

// archive uploads the spool's WAL until ctx ends or the spool fails. That the store is away or holds another history ends nothing else: status tells it.
func (f *feed) archive(ctx context.Context) error {
	if f.opt.Objects == nil {
		return nil
	}
	slot, err := stream.HoldSlot(f.opt.SlotOwner)
	if err != nil {
		return err
	}
	h := &holder{conninfo: f.st.Conninfo, slot: slot, line: f.st.identity(), keeper: f.slots.keeper}
	hold := &holdKeeper{holder: h}
	f.archivers.hold.Store(hold)
	defer f.archivers.hold.CompareAndSwap(hold, nil)
	a := archive.New(archive.Options{
		Store: f.opt.Objects, ID: f.st.archiveID(), History: f.st.History,
		Every: f.opt.ArchiveEvery, Log: f.log, Advance: hold.advance, Dir: f.opt.Pack,
		FromPeers: func(ctx context.Context, from, to pg.LSN) (wal.Source, func(), error) {
			return f.walFromPeers(ctx, from, to)
		},
	})
	defer f.archivers.add(f.st.Branch, a)()
	err = whileLeading(ctx, f.cluster, func(ctx context.Context) error {
		ctx, cancel := context.WithCancel(ctx)
		var retrying sync.WaitGroup
		retrying.Go(func() { hold.retry(ctx) })
		defer retrying.Wait()
		defer cancel()
		return a.Run(ctx, f.spool)
	})
	if errors.Is(err, archive.ErrDiverged) {
		f.Warn("no backup is being made: " + err.Error())
		<-ctx.Done()
		return context.Cause(ctx)
	}
	return err
}

// whileLeading runs fn while this node leads the cluster, until ctx ends or fn fails: one node writes the WAL in the store.
func whileLeading(ctx context.Context, c *cluster.Cluster, fn func(context.Context) error) error {
	tick := retry.NewTicker(leadEvery)
	defer tick.Stop()
	for {
		if c.IsLeader() {
			leading, cancel := context.WithCancel(ctx)
			done := make(chan error, 1)
			go func() { done <- fn(leading) }()
			var err error
			for running := true; running; {
				select {
				case err = <-done:
					running = false
				case <-tick.C:
					if !c.IsLeader() {
						cancel()
					}
				}
			}
			lost := leading.Err() != nil && ctx.Err() == nil
			cancel()
			if !lost {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		}
	}
}
