package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/survey"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file finds the WAL that is not readable yet, although this node, another node or the archive has it.

// Replay describes how far this node has replayed the known WAL of a lineage.
type Replay struct {
	Branch   uint32
	Replayed pg.LSN
	End      pg.LSN // of the last complete record
	Partial  bool   // the search for End has not finished, and a later one may find more
	// Doubts say why more WAL may exist that cannot be obtained. They name no server or object, since every role sees them.
	Doubts []string
	// ArchiveErr says why intact WAL may remain in the archive. It is ErrArchiveUnchecked, or names WAL that is there.
	ArchiveErr error
}

// Done reports whether all known WAL is readable.
func (r Replay) Done() bool { return !r.Partial && r.Replayed >= r.End }

// LocalReplay covers the WAL on this node's disk. If the node has yet to fork the lineage, the result is about the
// ancestor that leads there.
func (f *Follower) LocalReplay(branch uint32) Replay {
	s := f.cluster.State()
	for _, b := range slices.Backward(s.Line(branch)) {
		p, here := f.store.Progress(b.Number)
		if !here {
			continue
		}
		if p.Consistent == 0 || replayedByChild(s, b) || (s.Horizon(b.Number).Expired && b.Number == branch) {
			break
		}
		r := Replay{Branch: b.Number, Replayed: max(p.Readable, b.Begin)}
		spool, _ := f.spools.get(b.Number)
		if spool != nil {
			r.End = spool.Durable()
		} else {
			r.Partial = f.hasRecordAt(s, b, max(p.Resume, b.Begin))
		}
		return r
	}
	return Replay{}
}

// replayedByChild reports whether a repair has replaced a lineage. The rest of its timeline belongs to the child.
func replayedByChild(s *fsm.State, b *fsm.Branch) bool {
	return slices.ContainsFunc(s.Branches, func(child fsm.Branch) bool { return child.Parent == b.Number && child.Timeline == b.Timeline })
}

// hasRecordAt looks into the files of a spool that is not open. Opening one validates all of it, which takes a while.
func (f *Follower) hasRecordAt(s *fsm.State, b *fsm.Branch, at pg.LSN) bool {
	st, err := target{}.of(s, b)
	if err != nil {
		return false
	}
	size := wal.SegmentSize(st.WALSegmentSize)
	dir, err := wal.OpenDir(st.spool(f.opt.Spool), size, st.History)
	if err != nil {
		return false
	}
	defer dir.Close()
	r, err := wal.NewReader(dir, wal.ReaderOptions{SegmentSize: size, Major: st.Major, SystemID: st.SystemIdentifier, History: &st.History})
	if err != nil {
		return false
	}
	r.Seek(at)
	_, err = r.Next()
	return err == nil
}

// ClusterReplay is LocalReplay that also covers the other nodes and the archive. It fetches WAL from the archive; the
// nodes exchange theirs by themselves.
func (f *Follower) ClusterReplay(ctx context.Context, branch uint32) Replay {
	r := f.LocalReplay(branch)
	if r.Branch != 0 && r.Branch != branch { // the lineage's own WAL follows that of the ancestor
		r.Partial = true
	}
	if r.Branch == 0 || r.Partial {
		return r
	}
	spool, tried := f.spools.get(branch)
	if spool == nil {
		r.Partial = !tried && f.opensSoon(branch)
		return r
	}
	if f.opt.Objects != nil {
		f.fetchArchived(ctx, spool, &r)
	}
	r.End = spool.Durable()
	peers := f.askPeers(ctx, branch)
	r.End = max(r.End, peers.Obtainable()) // waiting for any other WAL might never end
	if len(peers.In(survey.Silent)) > 0 {
		r.Doubts = append(r.Doubts, "a node that may have more WAL did not respond")
	}
	if len(peers.In(survey.Unopened)) > 0 || peers.Newest().End() > max(r.End, r.Replayed) {
		r.Doubts = append(r.Doubts, "a node that may have more WAL cannot send it yet")
	}
	return r
}

// opensSoon reports whether a lineage is main, and Run has just begun a round in which it opens main's spool.
func (f *Follower) opensSoon(branch uint32) bool {
	st, state := f.control.view(), f.status.get().State
	if st.Branch != branch || !st.Imported {
		return false
	}
	return state == StateDetached || (state == stateConnecting && st.Phase == following)
}

const (
	listTimeout = 3 * time.Second // of one listing
	fetchSlice  = time.Second     // after which fetchArchived begins no further segment
)

// ErrArchiveGap means that the archive has later WAL, but not the next.
var ErrArchiveGap = errors.New("the archive continues after a gap, where its owner may have deleted old WAL")

// ErrArchiveUnchecked means that the archive could not be listed.
var ErrArchiveUnchecked = errors.New("the object store could not be checked for more WAL")

// fetchArchived extends a spool from the archive for a moment, and notes in r why it may have left some WAL there.
func (f *Follower) fetchArchived(ctx context.Context, spool *wal.Spool, r *Replay) {
	s := f.cluster.State()
	b := s.Branch(r.Branch)
	archiving, _ := f.Archiver.StatusOf(r.Branch)
	if b == nil || errors.Is(archiving.Err, archive.ErrDiverged) {
		return
	}
	st, err := target{}.of(s, b)
	if err != nil {
		return // the spool could not have been opened
	}
	w := &lineageWAL{env: f.env, st: st, spool: spool}
	finishAt := func(end pg.LSN) {
		if f.opt.ReadOnly && r.Branch == s.Main {
			r.ArchiveErr = f.checkArchiveEnds(ctx, st, end)
		}
	}
	for began := time.Now(); time.Since(began) < fetchSlice; {
		at := cmp.Or(spool.Written(), spool.SegmentSize().Floor(r.Replayed))
		listing, cancel := context.WithTimeout(ctx, listTimeout)
		inv, err := archive.ListSegment(listing, f.opt.Objects, st.archiveID(), st.Timeline, at)
		cancel()
		if err != nil {
			r.ArchiveErr = ErrArchiveUnchecked
			return
		}
		listed := inv.End(st.History, at)
		if listed <= at {
			finishAt(at)
			return
		}
		end, err := w.appendArchived(ctx, inv, at)
		if err == nil && end == at {
			r.Doubts = append(r.Doubts, "the next archived WAL is corrupt")
			return
		}
		if err != nil {
			f.log.Warn("could not fetch archived WAL", "branch", r.Branch, "from", at, "error", err)
			break
		}
		// An unfinished segment was the end of the archive. Listing it again would chase a live owner for ever.
		if f.opt.ReadOnly && end == listed && spool.SegmentSize().Offset(end) != 0 {
			finishAt(end)
			return
		}
	}
	r.Partial = true
}

// checkArchiveEnds fails if the archive has WAL after main's end that a read-only node cannot replay. The store's owner
// may have followed a failover, or deleted the next WAL as garbage.
func (f *Follower) checkArchiveEnds(ctx context.Context, st target, end pg.LSN) error {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	inv, err := archive.List(ctx, f.opt.Objects, st.archiveID())
	if err != nil {
		return ErrArchiveUnchecked
	}
	last := func(tli pg.TimelineID) pg.LSN { // without what an interrupted "backup copy" has left
		root, err := backup.ReadRoot(ctx, f.opt.Objects)
		if err != nil {
			return inv.Last(tli)
		}
		return min(inv.Last(tli), root.CopiedEnd(inv.ID, tli))
	}
	s := f.cluster.State()
	for _, tli := range slices.Backward(inv.Timelines()) {
		known := slices.ContainsFunc(s.Branches, func(b fsm.Branch) bool { return b.Timeline == tli && s.SameHistory(b.Number, st.Branch) })
		if tli > st.Timeline && !known && last(tli) != 0 {
			return fmt.Errorf("the archive continues on timeline %d, which this read-only node does not follow", tli)
		}
	}
	if inv.Last(st.Timeline) > end && inv.End(st.History, end) == end && last(st.Timeline) > end {
		return ErrArchiveGap
	}
	return nil
}
