package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// A primary that fails over goes on, on a standby that was promoted, with a new timeline. The first node that sees it has the cluster agree on a branch for that
// timeline, which forked off main where the old one was left, and main is that branch from then on. Each node then reads the old timeline up to the switch point,
// forks the branch in its own store and follows the new timeline into it. What it received beyond the switch point stays on the old branch.

// lineage lists the states of a branch and of those that it descends from, the oldest first.
func (f *Follower) lineage(st target) ([]target, error) {
	var line []target
	s := f.cluster.State()
	for _, b := range s.Line(st.Branch) {
		x, err := st.of(s, b)
		if err != nil {
			return nil, err
		}
		line = append(line, x)
	}
	if len(line) == 0 {
		return nil, fmt.Errorf("lineage %d does not exist", st.Branch)
	}
	return line, nil
}

// ensureBranch makes the branch that main names be here: forked off one that is, else copied from other nodes.
func (f *Follower) ensureBranch(ctx context.Context, st target) error {
	line, err := f.lineage(st)
	if err != nil {
		return err
	}
	at := len(line) - 1
	for ; at >= 0; at-- {
		if p, here := f.store.Progress(line[at].Branch); here && (p.Consistent != 0 || p.Fork != 0) { // WAL may be read again from within a base backup on
			break
		}
	}
	if at < 0 {
		return f.copyMetadata(ctx, line)
	}
	for ; at < len(line)-1; at++ {
		err := f.fork(ctx, line[at], line[at+1])
		if errors.Is(err, errCopyInstead) {
			err := f.copyMetadata(ctx, line[at+1:])
			if errors.Is(err, chunk.ErrNoBranch) {
				err = fmt.Errorf("%w; WAL of timeline %d from %s to %s is no longer available: "+
					`remove this node with "everpage node remove %s", then rejoin it with an empty data directory`,
					err, line[at].Timeline, f.applied(line[at].Branch), line[at+1].Fork, f.opt.Node)
			}
			return err
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// errReached ends following a branch that another one forked off, once that LSN is readable.
var errReached = errors.New("the switch point is reached")

// fork makes a branch here out of its parent, once that is ingested up to the switch point.
func (f *Follower) fork(ctx context.Context, parent, child target) error {
	for f.applied(parent.Branch) < child.Fork {
		parent.Until = child.Fork
		f.log.Info("receiving the rest of the old timeline", "timeline", parent.Timeline, "up_to", child.Fork)
		if err := f.followBranch(ctx, parent, nil); !errors.Is(err, errReached) {
			return err
		}
	}
	if child.Timeline == parent.Timeline {
		if err := (&feed{Follower: f, st: child}).fetchSegments(ctx); err != nil {
			// Never by a copy from elsewhere: that would take away WAL that was acknowledged.
			return fmt.Errorf("could not replay WAL from %s on, because this node does not have it: %w", child.Fork, err)
		}
	}
	if err := MarkCopy(f.opt.Data, child.Branch, child.Fork); err != nil {
		return err
	}
	if err := f.store.Fork(parent.Branch, child.Branch, child.Fork); err != nil {
		return err
	}
	if child.Timeline == parent.Timeline {
		f.log.Info("replaying WAL", "branch", child.Branch, "from", child.Fork, "timeline", child.Timeline)
		return nil
	}
	f.log.Info("following a new timeline", "timeline", child.Timeline, "branch", child.Branch, "from", child.Fork, "beyond_on_old", f.applied(parent.Branch)-child.Fork)
	return nil
}

// switched has the cluster agree on the branch of the timeline that the primary is on now. It returns nil once that is agreed: the state then changes.
func (f *feed) switched(ctx context.Context, st target, end *stream.EndOfTimeline) error {
	history, ok := end.NextHistory()
	if !ok {
		return fmt.Errorf("%w; the server's timeline history %v does not belong to timeline %d", end, end.History.Parents, end.Next)
	}
	p, _ := f.store.Progress(st.Branch)
	switch {
	case p.Consistent == 0 && f.applied(st.Branch) < end.Switch:
		return fmt.Errorf("%w; the base backup requires WAL of the old timeline, which has been ingested only up to %s", end, p.Readable)
	case end.Switch < p.Consistent || end.Switch < p.Horizon || p.Consistent == 0:
		return fmt.Errorf("%w; that is before the oldest readable LSN, %s: "+
			`run "everpage attach CONNINFO --new-history" to start a new history and keep the current one`,
			end, max(p.Consistent, p.Horizon))
	}
	if err := checkTimelineFree(f.cluster.State(), st.Branch, history); err != nil {
		return err
	}
	number, err := cluster.ProposeFor[uint32](ctx, f.cluster, &command.ForkBranch{
		Parent: f.cluster.State().Keeper(st.Branch, end.Switch), Fork: end.Switch, Timeline: end.Next, History: history.Format(),
	})
	var refused *cluster.RejectedError
	if errors.As(err, &refused) && f.cluster.State().Main != st.Branch {
		return nil // others were first, and it is followed already
	}
	if err != nil {
		return err
	}
	f.Warn(fmt.Sprintf("the primary failed over at %[2]s from timeline %[1]d to timeline %[3]d, which is lineage %[4]d; that lineage is now main", st.Timeline, end.Switch, end.Next, number))
	return f.Refresh(f.cluster.State())
}

// restored has the cluster agree on the branch of a copy that took the primary's place and that does not descend from main: it was restored from an earlier LSN of
// another branch. It returns nil once that is agreed, and the reason for refusing the server where it is no such copy.
func (f *feed) restored(ctx context.Context, elsewhere *stream.ElsewhereError) error {
	s := f.cluster.State()
	h := elsewhere.History
	for i := len(h.Parents) - 1; i >= 0; i-- {
		next := h.Timeline
		if i+1 < len(h.Parents) {
			next = h.Parents[i+1].Timeline
		}
		parent := copied(s, wal.History{Timeline: h.Parents[i].Timeline, Parents: h.Parents[:i]}, next, h.Parents[i].Switch)
		if parent == 0 {
			continue
		}
		history := wal.History{Timeline: next, Parents: h.Parents[:i+1]}
		if err := checkTimelineFree(s, parent, history); err != nil {
			return err
		}
		number, err := cluster.ProposeFor[uint32](ctx, f.cluster, &command.ForkBranch{
			Parent: parent, Fork: h.Parents[i].Switch, Timeline: next, History: history.Format(),
		})
		if err != nil {
			return errors.Join(elsewhere, err)
		}
		f.Warn(fmt.Sprintf("the primary was restored to %s of lineage %d; it continues as lineage %d, which is now main", h.Parents[i].Switch, parent, number))
		if next < f.st.Timeline {
			f.Warn(fmt.Sprintf("the new primary's timeline %d is lower than the old primary's timeline %d: "+
				"a recovery from your own archive requires recovery_target_timeline = %[1]d, "+
				"and the next failover may reuse a timeline ID; restore in place again to get a new timeline", next, f.st.Timeline))
		}
		return f.Refresh(f.cluster.State())
	}
	return elsewhere
}

// checkTimelineFree refuses a timeline whose number another line of the same history has had. Spools and the object
// store name WAL by that number, so the other line's records would be taken for the new one's.
func checkTimelineFree(s *cluster.State, parent uint32, h wal.History) error {
	for i := range s.Branches {
		b := &s.Branches[i]
		if b.Timeline != h.Timeline || !s.SameHistory(b.Number, parent) {
			continue
		}
		if have, err := HistoryOf(b); err == nil && !slices.EqualFunc(have.Parents, h.Parents, sameSwitch) {
			return fmt.Errorf("the server is on timeline %d, which lineage %d has already used for other WAL: if the server is a restored copy, restore it again to get a new timeline; "+
				"otherwise run everpage attach CONNINFO --new-history, which keeps the present history", h.Timeline, b.Number)
		}
	}
	return nil
}

func sameSwitch(x, y wal.HistoryEntry) bool { return x.Timeline == y.Timeline && x.Switch == y.Switch }

// copied is the branch with this history that a copy was made of which leaves it at an LSN for timeline next; 0 if there is none. Numbers of timelines alone say
// nothing: two servers may have taken the same one.
func copied(s *cluster.State, h wal.History, next pg.TimelineID, at pg.LSN) uint32 {
	for i := range s.Branches {
		b := &s.Branches[i]
		have, err := HistoryOf(b)
		if err != nil || have.Timeline != h.Timeline || !slices.EqualFunc(have.Parents, h.Parents, sameSwitch) {
			continue
		}
		if _, isCopy := s.Copy(next, b.Number, at); isCopy {
			return b.Number
		}
	}
	return 0
}
