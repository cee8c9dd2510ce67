package follow

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"everpage/backup/archive"
	"everpage/chunk/ingest"
	"everpage/cluster"
	"everpage/cmd/node/internal/duty"
	"everpage/wal"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// feed is the WAL of one branch on its way: from the primary or other nodes into a spool, and from there into the store and the object store.
type feed struct {
	*Follower
	st       target
	spool    *wal.Spool
	first    pg.LSN           // where receiving starts if the spool holds nothing
	receiver *stream.Receiver // nil for a timeline that was left

	end func() // of lending the spool to other nodes

	slotWatch slotWatch
}

// openFeed opens the spool of a branch's timeline.
func (f *Follower) openFeed(st target, pending *pendingImport) (*feed, error) {
	opts := wal.SpoolOptions{
		FS: f.opt.SpoolFS, Dir: st.spool(f.opt.Spool), SegmentSize: wal.SegmentSize(st.WALSegmentSize), Major: st.Major, SystemID: st.SystemIdentifier,
		History: st.History, Reserve: f.opt.SpoolReserve,
	}
	var start pg.LSN
	if pending != nil {
		start = pending.start
	} else {
		durable, _ := f.store.Durable(st.Branch)
		start = max(durable.Resume, st.Begin)
		opts.From, opts.AtLeast = start, start
		if f.copied(st.Branch, durable.Resume) {
			opts.From, opts.AtLeast = 0, 0
		}
		opts.AtLeast = max(opts.AtLeast, f.reliedOn(st))
	}
	spool, err := wal.OpenSpool(opts)
	if err != nil {
		return nil, err
	}
	w := &feed{Follower: f, st: st, spool: spool, first: opts.SegmentSize.Floor(start)}
	if st.Parent != 0 && start == st.Fork && spool.Written() == 0 {
		if err := w.seed(); err != nil {
			f.log.Info("fetching the first segment of the new timeline from the primary", "timeline", st.Timeline, "reason", err)
		}
		if err := spool.Err(); err != nil {
			return nil, errors.Join(err, spool.Close())
		}
	}
	w.end = f.shareSpool(st.Branch, spool)
	return w, nil
}

// reliedOn is up to where a branch's WAL was ingested into its parent before it is read again; 0 if it is not.
func (f *Follower) reliedOn(st target) pg.LSN {
	parent := f.cluster.State().Branch(st.Parent)
	if st.Parent == 0 || parent == nil || parent.Timeline != st.Timeline {
		return 0
	}
	durable, ok := f.store.Durable(st.Parent)
	if !ok || f.copied(st.Parent, durable.Resume) {
		return 0
	}
	return durable.Resume
}

func (f *feed) close() {
	f.end()
	f.spool.Close()
}

// seed gives the empty spool of a new timeline what its first segment shares with the timeline before: the new primary's is then compared with it.
func (f *feed) seed() error {
	from := f.spool.SegmentSize().Floor(f.st.Fork)
	if from == f.st.Fork {
		return nil // it begins with a segment of its own
	}
	b := f.cluster.State().Branch(f.st.Parent)
	if b == nil {
		return fmt.Errorf("lineage %d does not exist", f.st.Parent)
	}
	history, err := HistoryOf(b)
	if err != nil {
		return err
	}
	src, err := wal.OpenDir(f.st.spool(f.opt.Spool), f.spool.SegmentSize(), history)
	if err != nil {
		return err
	}
	defer src.Close()
	shared := make([]byte, f.st.Fork-from)
	for n := 0; n < len(shared); {
		m, err := src.ReadWAL(shared[n:], from+pg.LSN(n))
		if err != nil {
			return err
		}
		n += m
	}
	if err := f.spool.Append(from, shared); err != nil {
		return err
	}
	durable, err := f.spool.Sync()
	if err == nil && durable != f.st.Fork {
		// A switch point is where a record ends, so all up to it is whole.
		err = fmt.Errorf("the WAL before the switch point %s is complete only up to %s", f.st.Fork, durable)
	}
	return err
}

// removeTimeline removes what the spool has of a branch's own timeline.
func removeTimeline(dir string, st target) error {
	segments, _, err := wal.ListDir(dir, wal.SegmentSize(st.WALSegmentSize))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	removed := false
	for _, g := range segments {
		if g.Timeline == st.Timeline {
			if err := os.Remove(filepath.Join(dir, g.Name(wal.SegmentSize(st.WALSegmentSize)))); err != nil {
				return err
			}
			removed = true
		}
	}
	if !removed {
		return nil
	}
	return disk.Sync(dir)
}

// shareSpool lets other nodes read a spool until the returned function is called.
func (f *Follower) shareSpool(branch uint32, spool *wal.Spool) (end func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.spools[branch] = spool
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.spools, branch)
	}
}

// Spool is the open spool of a branch, nil if there is none now.
func (f *Follower) Spool(branch uint32) *wal.Spool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.spools[branch]
}

const (
	// tailEvery is how often nodes ask each other for WAL of timelines that were left.
	tailEvery = 5 * time.Second
	// tailWait bounds one such round: a node that is paused must not keep the others from it.
	tailWait = 3 * time.Second
)

// tail is a branch that is not followed any more.
type tail struct {
	target
	next uint32 // the branch that forked off it and went on; 0: none did
}

// tails lists the branches that others went on from, and those with which a history ended. Of what is followed it has what that descends from.
func tails(s *cluster.State, followed uint32) (list []tail, err error) {
	seen := map[uint32]bool{followed: true}
	for _, tip := range s.Branches {
		if tip.Number != followed && tip.Number != s.Main && tip.Hole == "" || !tip.Imported {
			continue
		}
		line := s.Line(tip.Number)
		for i, b := range line {
			if seen[b.Number] {
				continue
			}
			seen[b.Number] = true
			t := tail{}
			if t.target, err = (target{}).of(s, b); err != nil {
				return nil, err
			}
			if i < len(line)-1 {
				if t.next = line[i+1].Number; line[i+1].Timeline == b.Timeline {
					continue // its WAL is read again: it is the next branch's
				}
			}
			list = append(list, t)
		}
	}
	return list, nil
}

// keepTails keeps the WAL of branches that aren't followed any more: other nodes may need it, and what was received beyond a switch point may be on some nodes only. It
// is brought here and ingested into the branch that it belongs to, and the object store gets it. Nothing that goes wrong with it ends following. The zero state is
// that nothing is followed.
func (f *Follower) keepTails(ctx context.Context, st target) error {
	left, err := tails(f.cluster.State(), st.Branch)
	if err != nil {
		return err
	}
	var keeping sync.WaitGroup
	keeping.Go(func() { copyOtherBranches(ctx, f) })
	for _, t := range left {
		keeping.Go(func() {
			if err := f.keepTail(ctx, t); err != nil && ctx.Err() == nil {
				f.log.Info("this node does not keep the WAL of an old timeline", "branch", t.Branch, "timeline", t.Timeline, "reason", err)
			}
		})
	}
	keeping.Wait()
	<-ctx.Done()
	return context.Cause(ctx)
}

// keepTail is keepTails for one branch.
func (f *Follower) keepTail(ctx context.Context, t tail) (err error) {
	if err := f.store.Wait(ctx, t.Branch, 0); err != nil { // until it is copied here
		return err
	}
	w, err := f.openFeed(t.target, nil)
	if err != nil {
		f.shareSpool(t.Branch, nil)
		return err
	}
	defer w.close()
	defer func() {
		if ctx.Err() == nil { // other nodes may still need what the spool has
			task := fmt.Sprint("updating the WAL of the old timeline ", t.Timeline)
			f.opt.Duties.Report(duty.Maintain, task, duty.WithRemedy(err, "correct that, then restart the node"))
			defer f.opt.Duties.Forget(duty.Maintain, task)
			<-ctx.Done()
		}
	}()
	archived, end := w.archiveTail(ctx)
	defer end()
	tick := time.NewTicker(tailEvery)
	defer tick.Stop()
	for {
		round, cancel := context.WithTimeout(ctx, tailWait)
		err := w.fill(round)
		cancel()
		var diverged *wal.DivergedError
		if errors.As(err, &diverged) {
			f.Warn("this node's WAL of an old timeline differs from another node's: " + err.Error())
		}
		if err := w.spool.Err(); err != nil {
			return err
		}
		if err := w.ingestTail(ctx); err != nil {
			return err
		}
		// Whoever is behind the switch point needs it, as long as the WAL behind that.
		needs := t.next
		if needs == 0 {
			needs = t.Branch
		}
		keep := pg.LSN(f.opt.spoolKeep())
		if durable, ok := f.store.Durable(needs); ok && durable.Resume > keep {
			if _, err := w.spool.Trim(min(durable.Resume-keep, archived())); err != nil {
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

// archiveTail uploads what of a timeline that was left is not in the store yet, while this node leads. archived tells up to where the spool may be trimmed for it;
// end stops it.
func (f *feed) archiveTail(ctx context.Context) (archived func() pg.LSN, end func()) {
	if f.opt.Objects == nil {
		return func() pg.LSN { return ^pg.LSN(0) }, func() {}
	}
	a := archive.New(archive.Options{
		Store: f.opt.Objects, ID: f.st.archiveID(), History: f.st.History,
		Every: f.opt.ArchiveEvery, Log: f.log, Dir: f.opt.Pack,
	})
	known := f.archivers.add(f.st.Branch, a)
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer known()
		if err := whileLeading(ctx, f.cluster, func(ctx context.Context) error { return a.Run(ctx, f.spool) }); err != nil && ctx.Err() == nil {
			f.Warn("could not archive the WAL of an old timeline: " + err.Error())
		}
	}()
	archived = func() pg.LSN {
		if f.cluster.IsLeader() {
			return a.Status().End
		}
		return f.smallUpTo() // as far as no recovery reads it: whoever leads next may lack it
	}
	return archived, func() { cancel(); <-done }
}

// ingestTail makes what a spool has readable.
func (f *feed) ingestTail(ctx context.Context) error {
	if p, ok := f.store.Progress(f.st.Branch); !ok || f.spool.Durable() <= p.Resume {
		return nil
	}
	p, err := ingest.Open(f.store, ingest.Options{Branch: f.st.Branch, Major: f.st.Major})
	if err != nil {
		return err
	}
	defer p.Close()
	r, err := f.reader()
	if err != nil {
		return err
	}
	r.Seek(max(p.Progress().Resume, f.st.Begin))
	return p.Drain(ctx, r)
}
