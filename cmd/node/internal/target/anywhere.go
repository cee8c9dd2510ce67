package target

import (
	"context"
	"fmt"
	"strings"
	"time"

	"everpage/chunk/ingest"
	"everpage/cluster/fsm"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// A primary that was restored in place leaves a branch behind on which commits lie that main does not have. People ask for them by a time, a transaction or a name
// and don't think of branches.

// resolveAnywhere is Resolve for a target that names no branch: main, or the only other branch that has it.
func (rs *Resolver) resolveAnywhere(ctx context.Context, t pageapi.Target) (*pageapi.Resolution, error) {
	t.Anywhere = false
	if s := rs.State(); s.Named.Number(s.Main) != nil && s.Named.Number(s.Main).RestoredUS != 0 {
		return rs.resolveRestored(ctx, s, s.Named.Number(s.Main), t)
	}
	r, err := rs.Resolve(ctx, t)
	if (err != nil && pageapi.CodeOf(err) != pageapi.NotFound && pageapi.CodeOf(err) != pageapi.OutOfWindow) || ctx.Err() != nil {
		return r, err
	}
	s := rs.State()
	if s.Named.Number(s.Main) != nil || (err == nil && rs.onMain(s.Branch(0), t, r.LSN)) {
		return r, err
	}
	var found []*pageapi.Resolution
	for i := range s.Branches {
		b := &s.Branches[i]
		if b.Number == s.MainBranch() || b.Dropped != 0 || (t.Time != nil && !rs.livedAt(s, b, *t.Time)) {
			continue
		}
		other := t
		other.Branch = b.Number
		x, err := rs.Resolve(ctx, other)
		if t.Time != nil && pageapi.CodeOf(err) == pageapi.Invalid { // the time is ambiguous there
			return nil, pageapi.Errorf(pageapi.Invalid, "with --branch %d, where the primary was at that time: %v", b.Number, err)
		}
		if err == nil && x.LSN > ownFrom(s, b) && rs.received(b, x.LSN) {
			found = append(found, x)
		}
	}
	switch len(found) {
	case 0:
		if err == nil && t.Time != nil {
			rs.noteLeftBehind(s, r, *t.Time)
		}
		return r, err
	case 1:
		x := found[0]
		note := fmt.Sprintf("the target is on lineage %d, not on main", x.Branch)
		if _, left := s.MainLeft(x.Branch); left && t.Time != nil {
			note = fmt.Sprintf("the primary was on lineage %d at that time; use --branch main for the state that it was restored to", x.Branch)
		}
		x.Note = strings.TrimSuffix(note+"; "+x.Note, "; ")
		return x, nil
	}
	var names []string
	for _, x := range found {
		names = append(names, fmt.Sprintf("--branch %d (%s)", x.Branch, x.LSN))
	}
	message := "the target is not on main, but is on several other lineages; specify " + strings.Join(names, " or ")
	return nil, &pageapi.Error{Code: pageapi.NotFound, Err: pageapi.AmbiguousTargetError(message)}
}

// noteLeftBehind is for a time before main's first commit. The primary may still have been on the parent lineage then,
// with commits that a failover lost afterwards.
func (rs *Resolver) noteLeftBehind(s *fsm.State, r *pageapi.Resolution, t pg.Timestamp) {
	main := s.Branch(0)
	_, first, err := rs.Store.Neighbours(main.Parent, main.Fork)
	if err != nil || first == nil || first.Time > t {
		return
	}
	note := fmt.Sprintf("lineage %d has commits before that time that main lacks; use --branch %[1]d to include them", main.Parent)
	r.Note = strings.TrimSuffix(note+"; "+r.Note, "; ")
}

// ownFrom is the LSN beyond which a branch has what main and its own parent don't have.
func ownFrom(s *fsm.State, b *fsm.Branch) pg.LSN {
	if at, left := s.MainLeft(b.Number); left {
		return max(at, b.Fork)
	}
	return b.Fork
}

// onMain tells whether a target that was found on main is what people mean. An LSN must have been received. At a time main must have been what the primary was on:
// it had a commit of its own by then, or never was another branch.
func (rs *Resolver) onMain(main *fsm.Branch, t pageapi.Target, at pg.LSN) bool {
	switch {
	case main == nil || main.Parent == 0 || t.XID != nil || t.Name != "":
		return true
	case t.Time == nil:
		return rs.received(main, at)
	}
	before, _, err := rs.Store.Neighbours(main.Number, at)
	return err == nil && before != nil && before.End > main.Fork
}

func (rs *Resolver) received(b *fsm.Branch, at pg.LSN) bool {
	progress, ok := rs.Store.Progress(b.Number)
	return ok && at <= progress.Readable
}

// livedAt tells whether the primary was on a branch that it has left since, with commits of the branch's own, at a time.
func (rs *Resolver) livedAt(s *fsm.State, b *fsm.Branch, t pg.Timestamp) bool {
	progress, ok := rs.Store.Progress(b.Number)
	if !ok {
		return false
	}
	from := ownFrom(s, b)
	_, first, err := rs.Store.Neighbours(b.Number, from)
	if err != nil || first == nil || first.Time > t {
		return false
	}
	last, _, err := rs.Store.Neighbours(b.Number, progress.Readable)
	return err == nil && last != nil && (t <= last.Time || t < rs.beganAfter(s, b))
}

// firstRecord is more than a timeline's first record takes, page headers included.
const firstRecord = 512

// beganAfter is the time of the checkpoint with which the next branch that was followed began; 0 if it isn't known.
func (rs *Resolver) beganAfter(s *fsm.State, b *fsm.Branch) pg.Timestamp {
	for i := range s.Branches {
		next := &s.Branches[i]
		progress, ok := rs.Store.Progress(next.Number)
		if next.Number <= b.Number || !ok {
			continue
		}
		at := min(max(next.Fork, next.Begin)+firstRecord, progress.Readable)
		if next.Parent == 0 {
			at = progress.Start // of its base backup
		}
		state, err := ingest.LoadState(rs.Store, next.Number, at)
		if err != nil || state.Timeline != next.Timeline {
			return 0
		}
		return pg.TimestampOf(time.Unix(state.CheckPointTime, 0))
	}
	return 0
}
