package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/succession"
	"everpage/pageapi/datadir"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file handles timeline switches. The first node that sees a new timeline commits a lineage for it, which forks at
// the switch point and becomes main. Each node then ingests the old timeline up to that point, forks the lineage in its
// page store, and follows the new timeline. WAL received beyond the switch point stays on the old lineage.
//
// A lineage is forked locally only after its parent is readable up to the fork.

// ancestry returns the targets of a lineage and its ancestors, oldest first.
func (f *Follower) ancestry(st target) ([]target, error) {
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

// ensureLineage creates main in the page store if it is missing, by forking a local ancestor or else by copying it from
// a peer.
func (f *Follower) ensureLineage(ctx context.Context, st target) error {
	line, err := f.ancestry(st)
	if err != nil {
		return err
	}
	at, ok := localOrigin(f.store, line)
	if !ok {
		return f.imports.copyMetadata(ctx, line)
	}
	for ; at < len(line)-1; at++ {
		if err := f.fork(ctx, line[at], line[at+1]); err != nil {
			return err
		}
	}
	return nil
}

// localOrigin returns the index of the newest lineage of an ancestry that the page store has. ok is false if there is
// none, or if its history starts after the next fork, as when the copying of the ancestry was interrupted.
func localOrigin(store *chunk.Store, line []target) (index int, ok bool) {
	for i, st := range slices.Backward(line) {
		// A replay may fork before the consistency point.
		if p, here := store.Progress(st.Branch); here && (p.Consistent != 0 || p.Fork != 0) {
			return i, i == len(line)-1 || p.Horizon <= line[i+1].Fork
		}
	}
	return 0, false
}

// errSwitchPoint ends followLineage once target.Until is readable.
var errSwitchPoint = errors.New("the switch point is reached")

// fork ingests the parent up to the switch point, and forks the child in the page store.
func (f *Follower) fork(ctx context.Context, parent, child target) error {
	for f.applied(parent.Branch) < child.Fork {
		parent.Until = child.Fork
		f.log.Info("receiving the rest of the old timeline", "timeline", parent.Timeline, "up_to", child.Fork)
		if err := f.followLineage(ctx, parent, nil); !errors.Is(err, errSwitchPoint) {
			return err
		}
	}
	if child.Timeline == parent.Timeline {
		if err := f.spools.fetchSegments(ctx, child); err != nil {
			// Do not fall back to copying the lineage, which would delete acknowledged WAL.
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

// switched commits a lineage for the primary's new timeline. On success, the new cluster state ends the current round.
func (f *feed) switched(ctx context.Context, end *stream.EndOfTimeline) error {
	history, ok := end.NextHistory()
	if !ok {
		return fmt.Errorf("%w; the server's timeline history %v does not belong to timeline %d", end, end.History.Parents, end.Next)
	}
	p, _ := f.store.Progress(f.st.Branch)
	switch {
	case p.Consistent == 0 && p.Readable < end.Switch:
		return nil // the caller tries again when more WAL is ingested
	case end.Switch < p.Consistent || end.Switch < p.Horizon || p.Consistent == 0:
		return fmt.Errorf("%w; that is before the oldest readable LSN, %s: "+
			`run "everpage attach CONNINFO --new-history" to start a new history and keep the current one`,
			end, max(p.Consistent, p.Horizon))
	case !f.control.view().Imported:
		return nil // the base backup is about to be announced
	}
	if err := checkFollowable(f.cluster.State(), f.st.Branch, history); err != nil {
		return err
	}
	number, err := cluster.ProposeFor[uint32](ctx, f.cluster, &command.ForkBranch{
		Parent: f.cluster.State().Keeper(f.st.Branch, end.Switch), Fork: end.Switch, Timeline: end.Next, History: history.Format(),
		Succession: command.Succession{Epoch: f.st.TakeOverEpoch},
	})
	if _, refused := errors.AsType[*cluster.RejectedError](err); refused && f.cluster.State().Main != f.st.Branch {
		return nil // another node has already committed it
	}
	if err != nil {
		return err
	}
	f.status.warn(fmt.Sprintf("the primary failed over at %[2]s from timeline %[1]d to timeline %[3]d, which is lineage %[4]d; that lineage is now main", f.st.Timeline, end.Switch, end.Next, number))
	return f.control.refresh(f.cluster.State())
}

// restored commits a lineage for a restored copy that the receiver has admitted, but that does not descend from main. It
// returns elsewhere if the server is no such copy.
func (f *feed) restored(ctx context.Context, elsewhere *stream.ElsewhereError) error {
	s := f.cluster.State()
	if s.Main != f.st.Branch || s.TakeOvers.Epoch != f.st.TakeOverEpoch {
		return f.control.refresh(s) // the admission is outdated, and so is this round
	}
	j := &judgment{Descent: succession.Trace(f.st.History, elsewhere.History), state: s}
	if j.Copy == nil {
		return elsewhere
	}
	if err := f.forkToCopy(ctx, j, command.MovedServer{}, f.status); err != nil {
		return errors.Join(elsewhere, err)
	}
	return f.control.refresh(f.cluster.State())
}

// forkToCopy makes the timeline of a restore main. The caller has admitted or accepted its server.
func (e env) forkToCopy(ctx context.Context, j *judgment, moved command.MovedServer, status *reporter) error {
	const startOver = `run "everpage attach CONNINFO --new-history", which keeps the present history`
	s, fork := j.state, j.Copy
	from := wal.History{Timeline: fork.From, Parents: j.CopyHistory.Parents[:len(j.CopyHistory.Parents)-1]}
	parent := restoredFrom(s, from, fork.To, fork.LSN)
	if parent == 0 && j.Continues && fork.LSN == j.Parting { // a recovery keeps no records of restores
		parent = s.Keeper(s.Main, fork.LSN)
		// The copy has only the last segment of its parent's WAL.
		if have := e.applied(parent); have < wal.SegmentSize(s.SystemOf(0).WALSegmentSize).Floor(fork.LSN) {
			return StateErrorf("the server was restored to %s, but lineage %d is readable only up to %s; if it has no more WAL to replay, %s",
				fork.LSN, parent, have, startOver)
		}
	}
	if parent == 0 {
		return StateErrorf("the cluster has no record of the restore that started timeline %d; %s", fork.To, startOver)
	}
	if err := checkFollowable(s, parent, j.CopyHistory); err != nil {
		return StateErrorf("%v", err)
	}
	number, err := cluster.ProposeFor[uint32](ctx, e.cluster, &command.ForkBranch{
		Parent: parent, Fork: fork.LSN, Timeline: fork.To, History: j.CopyHistory.Format(), Succession: j.succession(), Server: moved,
	})
	if err != nil {
		return err
	}
	text := fmt.Sprintf("the primary was restored to %s of lineage %d; it continues as lineage %d, which is now main", fork.LSN, parent, number)
	if fork.TakeOver != "" { // that was requested, and needs no attention
		e.log.Info(text)
	} else {
		status.warn(text)
	}
	if old := s.FollowedTimeline(); fork.To < old {
		status.warn(fmt.Sprintf("the new primary's timeline %d is lower than the old primary's timeline %d: "+
			"a recovery from your own archive requires recovery_target_timeline = %[1]d, "+
			"and the next failover may reuse a timeline ID; restore in place again to get a new timeline", fork.To, old))
	}
	return nil
}

// checkFollowable fails unless a new timeline can continue a lineage. A salvage changes pages without WAL. It is recognized
// by its history file, because the cluster has no record of a restore that read only the object store.
func checkFollowable(s *cluster.State, parent uint32, h wal.History) error {
	if n := len(h.Parents); n > 0 && strings.HasSuffix(h.Parents[n-1].Reason, datadir.SalvagedMark) {
		return errors.New(`the server was restored with --salvage, so it requires a new base backup: ` +
			`run "everpage attach CONNINFO --new-history", which keeps the present history`)
	}
	return checkTimelineFree(s, parent, h)
}

// checkTimelineFree rejects a timeline ID that another lineage of the same history has used. Spools and the archive
// name WAL by that ID, so the records of the two would be confused.
func checkTimelineFree(s *cluster.State, parent uint32, h wal.History) error {
	for i := range s.Branches {
		b := &s.Branches[i]
		if b.Timeline != h.Timeline || !s.SameHistory(b.Number, parent) {
			continue
		}
		if have, err := HistoryOf(b); err == nil && !slices.Equal(succession.Forks(have), succession.Forks(h)) {
			return fmt.Errorf("the server is on timeline %d, which lineage %d has already used for other WAL: if the server is a restored copy, restore it again to get a new timeline; "+
				"otherwise run everpage attach CONNINFO --new-history, which keeps the present history", h.Timeline, b.Number)
		}
	}
	return nil
}

func sameSwitch(x, y wal.HistoryEntry) bool { return x.Timeline == y.Timeline && x.Switch == y.Switch }

// restoredFrom returns the lineage with history h from which a copy was restored at an LSN onto timeline next, or 0.
// Timeline IDs alone are not enough, because two servers can choose the same one.
func restoredFrom(s *cluster.State, h wal.History, next pg.TimelineID, at pg.LSN) uint32 {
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
