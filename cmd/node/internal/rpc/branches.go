package rpc

import (
	"cmp"
	"context"
	"slices"
	"time"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cmd/node/internal/follow"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal"
	"everpage/wal/pg"
)

// branches answers what the cluster agreed on of branches.
type branches struct{ cluster *cluster.Cluster }

func (x branches) main() uint32 { return x.cluster.State().MainBranch() }

// history is the descent of a timeline that a branch goes through.
func (x branches) history(branch uint32, tli pg.TimelineID) (wal.History, bool) {
	b := x.cluster.State().Branch(branch)
	if b == nil {
		return wal.History{}, false
	}
	h, err := follow.HistoryOf(b)
	if err != nil || !h.Member(tli) {
		return wal.History{}, false
	}
	if i := slices.IndexFunc(h.Parents, func(e wal.HistoryEntry) bool { return e.Timeline == tli }); i >= 0 {
		h = wal.History{Timeline: tli, Parents: h.Parents[:i]}
	}
	return h, true
}

// heardWait is how long a node waits for a branch of which another one has heard.
const heardWait = time.Second

// parent tells what a branch forked off, and where; 0 if it did not. Another node may have heard of the next branch a moment before.
func (x branches) parent(ctx context.Context, branch uint32) (uint32, pg.LSN) {
	if branch == 0 {
		return 0, 0
	}
	s := x.cluster.State()
	if s.Branch(branch) == nil && branch >= nextOwnBranch(s) {
		ctx, cancel := context.WithTimeout(ctx, heardWait)
		defer cancel()
		if newer, err := x.cluster.Until(ctx, func(s *cluster.State) bool { return s.Branch(branch) != nil }); err == nil {
			s = newer
		}
	}
	if b := s.Branch(branch); b != nil {
		return b.Parent, b.Fork
	}
	return 0, 0
}

// nextOwnBranch is above the numbers of a source's branches. Unlike NextBranch it tells nothing of other sources.
func nextOwnBranch(s *cluster.State) (next uint32) {
	for _, b := range s.Branches {
		next = max(next, b.Number+1)
	}
	return next
}

// isMain refuses a branch that main is not any more at an LSN, and waits for a time where this node has not heard of it yet.
func (x branches) isMain(ctx context.Context, branch uint32, at pg.LSN, wait time.Duration) error {
	heard := func(s *cluster.State) bool { // main may have gone back from a complete branch to one with a lower number
		b := s.Branch(branch)
		return s.Main >= branch || s.Main == 0 || b != nil && b.Imported
	}
	s := x.cluster.State()
	if !heard(s) { // no timer for what is known already
		ctx, cancel := context.WithTimeout(ctx, wait)
		defer cancel()
		var err error
		if s, err = x.cluster.Until(ctx, heard); err != nil {
			return pageapi.Errorf(pageapi.Unavailable, "this node has not yet learned that main is lineage %d: in its cluster state, main is lineage %d (%w)", branch, s.Main, err)
		}
	}
	if s.Main == 0 || s.SameOnMain(branch, at) {
		return nil
	}
	return pageapi.Errorf(pageapi.MainMoved, "main is now lineage %d, not %d, and the two differ at %s", s.Main, branch, at)
}

// maxLost bounds the lost commits that info lists of a branch.
const maxLost = 1000

// lost lists the commits of a branch beyond an LSN, the first maxLost of them, and counts all.
func lost(ctx context.Context, store *chunk.Store, branch uint32, beyond pg.LSN) (list []chunk.Commit, count int, err error) {
	err = store.Commits(ctx, branch, beyond, func(c chunk.Commit) error {
		if !c.Commit {
			return nil
		}
		count++
		if list = append(list, c); len(list) == 2*maxLost { // the newest come first, the oldest are wanted
			list = append(list[:0], list[maxLost:]...)
		}
		return nil
	})
	list = list[max(0, len(list)-maxLost):]
	slices.Reverse(list)
	return list, count, err
}

// maxRestorePoints is how many are listed.
const maxRestorePoints = 50

// restorePoints lists those of a branch that can be restored.
func restorePoints(store *chunk.Store, branch uint32) ([]*pb.RestorePoint, error) {
	list, err := store.AllRestorePoints(branch)
	if err != nil {
		return nil, err
	}
	oldest := store.Oldest(branch)
	list = slices.DeleteFunc(list, func(p chunk.RestorePoint) bool { return p.End < oldest })
	slices.SortFunc(list, func(a, b chunk.RestorePoint) int { return cmp.Compare(a.End, b.End) })
	var out []*pb.RestorePoint
	for _, p := range list[max(0, len(list)-maxRestorePoints):] {
		out = append(out, &pb.RestorePoint{Name: []byte(p.Name), TimeUs: int64(p.Time), Lsn: uint64(p.End)})
	}
	return out, nil
}
