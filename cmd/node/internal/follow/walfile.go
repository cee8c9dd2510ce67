package follow

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"everpage/backup/archive"
	"everpage/cluster/fsm"
	"everpage/wal"
	"everpage/wal/pg"
)

// ErrNoWAL says that nobody has written such WAL yet.
var ErrNoWAL = errors.New("the requested WAL does not exist yet")

// ErrNotHeard says the same as far as a node knows that does not hear from the primary now: another one may have more.
var ErrNotHeard = errors.New("the requested WAL is unknown to this node, which is not streaming from the primary")

// ErrNotHere says that a timeline has begun, and that this node has not reached it yet.
var ErrNotHere = errors.New("this node is still switching to that timeline")

// notYet tells that WAL is not there, as certainly as this node can.
func (f Files) notYet(format string, args ...any) error {
	why := ErrNotHeard
	if f.streamsFromPrimary() {
		why = ErrNoWAL
	}
	return fmt.Errorf("%w: %s", why, fmt.Sprintf(format, args...))
}

// streamsFromPrimary tells whether the node streams from the primary itself, so that no other node has much more WAL.
func (f Files) streamsFromPrimary() bool {
	s := f.Status()
	return s.State == StateStreaming && s.Message == ""
}

// Files hands out WAL by the names of its files, as an archive does.
type Files struct{ *Follower }

// History is the content of a timeline's .history file. A server looks for the latest timeline by counting up to the
// first missing file, so there is one for every number up to main's timeline, and for none above: those were abandoned.
// If a branch is named, all timelines of its history count.
func (f Files) History(branch uint32, tli pg.TimelineID) ([]byte, error) {
	s := f.cluster.State()
	latest := s.Branch(branch)
	for i := range s.Branches {
		if b := &s.Branches[i]; branch != 0 && latest != nil && b.Timeline > latest.Timeline && s.SameHistory(b.Number, branch) {
			latest = b
		}
	}
	if latest == nil || tli < 2 || tli > latest.Timeline {
		return nil, f.notYet("timeline %d", tli)
	}
	if b := onTimeline(s, branch, tli); b != nil && len(b.History) > 0 {
		return b.History, nil
	}
	h, err := HistoryOf(latest)
	if err != nil {
		return nil, err
	}
	return h.File(tli), nil
}

// onTimeline finds the branch of a timeline. Of two with the same number it takes the ancestor of the named branch.
func onTimeline(s *fsm.State, branch uint32, tli pg.TimelineID) *fsm.Branch {
	newest := s.OnTimeline(branch, tli)
	for _, b := range slices.Backward(s.Line(branch)) {
		if b.Timeline == tli && newest != nil && !bytes.Equal(b.History, newest.History) {
			return b
		}
	}
	return newest
}

// Segment reads a WAL segment of a history by its name, out of the spool or else the object store. send gets all of its bytes, in order; end is where the WAL in it
// ends if that is before the segment's end. What follows is zero then.
func (f Files) Segment(ctx context.Context, branch uint32, name string, send func(end pg.LSN, piece []byte) error) error {
	return f.segment(ctx, branch, name, 0, func(end, _ pg.LSN, piece []byte) error { return send(end, piece) })
}

// Abandoned returns how many bytes at the end of a segment are not on main's line: they lie beyond the point where main
// left the segment's timeline, or main does not descend from that timeline.
func (f Files) Abandoned(name string) uint32 {
	s := f.cluster.State()
	size := wal.SegmentSize(s.SystemOf(0).WALSegmentSize)
	if s.Branch(0) == nil || !size.Valid() {
		return 0
	}
	g, nameErr := wal.ParseSegmentName(name, size)
	h, err := HistoryOf(s.Branch(0))
	if nameErr != nil || err != nil || g.Timeline == h.Timeline {
		return 0
	}
	_, left, _ := h.Range(g.Timeline) // 0 if it is no ancestor
	end := size.Start(g.Number + 1)
	return uint32(end - min(end, max(left, size.Start(g.Number))))
}

// Part reads what there is of a segment from an LSN on, and nothing that is not written yet.
func (f Files) Part(ctx context.Context, branch uint32, name string, from pg.LSN, send func(at pg.LSN, piece []byte) error) error {
	return f.segment(ctx, branch, name, from, func(_, at pg.LSN, piece []byte) error { return send(at, piece) })
}

func (f Files) segment(ctx context.Context, branch uint32, name string, from pg.LSN, send func(end, at pg.LSN, piece []byte) error) error {
	s := f.cluster.State()
	if branch == 0 {
		branch = s.MainBranch()
	}
	system := s.SystemOf(branch)
	size := wal.SegmentSize(system.WALSegmentSize)
	g, err := wal.ParseSegmentName(name, size)
	if err != nil {
		return err
	}
	b := onTimeline(s, branch, g.Timeline)
	if b == nil {
		if asked := s.Branch(branch); asked != nil {
			if h, err := HistoryOf(asked); err == nil && h.Member(g.Timeline) {
				return fmt.Errorf("segment %s predates the cluster's base backup", name)
			}
		}
		return f.notYet("timeline %d", g.Timeline)
	}
	c := segmentCopy{start: size.Start(g.Number), end: size.Start(g.Number + 1), size: size, send: send}
	if from != 0 {
		if from < c.start || from >= c.end {
			return fmt.Errorf("%s is not in segment %s", from, name)
		}
		c.start, c.part = from, true
	}
	if c.start < size.Floor(b.Begin) && c.end > b.Fork {
		return fmt.Errorf("timeline %d has no WAL from %s to %s: it was restored after the WAL before it had been removed; take a new base backup", b.Timeline, b.Fork, b.Begin)
	}
	c.known = c.end
	spool := f.Spool(b.Number)
	progress, here := f.store.Progress(b.Number)
	if c.part {
		if c.known = min(c.end, f.written(s, b, spool)); c.known <= c.start {
			return f.notYet("it ends at %s", c.known)
		}
	}
	switch {
	case spool != nil && spool.Durable() > c.start:
		c.known = min(c.known, spool.Durable())
		if c.known < c.end && (!f.streamsFromPrimary() || b.Number != s.Main) {
			c.told = c.known
		}
		if first := spool.First(); first != 0 && first <= c.start {
			return c.from(spool)
		}
		c.needed = c.known
	case spool != nil, progress.Readable < c.end: // the files may have more, or nothing but zeros
		c.told = max(progress.Readable, c.start+1)
	}
	c.needed = max(c.needed, min(c.known, progress.Readable))
	if err := f.stored(ctx, &c, b, g, system); !wal.IsEnd(err) {
		return err
	}
	left, wasLeft := leftAt(s, b)
	switch {
	case !here && c.end > b.Fork && b.Number == s.Main, spool != nil && spool.Durable() <= c.start && c.start < b.Fork && c.end > b.Fork:
		return fmt.Errorf("%w: timeline %d", ErrNotHere, g.Timeline)
	case spool != nil && spool.Durable() != 0 && c.start >= spool.Durable():
		return f.notYet("it ends at %s", spool.Durable())
	case here && c.start >= progress.Readable:
		return fmt.Errorf("%w: it ends at %s", ErrNotHeard, progress.Readable)
	case !here && c.start >= b.Fork && !wasLeft:
		return fmt.Errorf("%w: it does not have lineage %d", ErrNotHere, b.Number)
	case wasLeft && !here && c.start >= left:
		return fmt.Errorf("%w: timeline %d ended at %s", ErrNotHeard, g.Timeline, left)
	}
	return fmt.Errorf("segment %s has been removed from the node, and the object store does not have it", name)
}

// stored sends a segment from the spool's directory, or else from the object store. If neither has it, the error is the end of the WAL.
func (f Files) stored(ctx context.Context, c *segmentCopy, b *fsm.Branch, g wal.Segment, system fsm.System) error {
	history, err := HistoryOf(b)
	if err != nil {
		return err
	}
	// Only the timeline's own file will do. A Dir would fall back to the parent's, which goes on beyond the fork.
	path := SpoolDir(f.opt.Spool, system.Place)
	files, _, _ := wal.ListDir(path, c.size)
	if slices.ContainsFunc(files, func(x wal.Segment) bool { return x.Timeline == history.TimelineAt(c.end-1) && x.Number == g.Number }) {
		if dir, err := wal.OpenDir(path, c.size, history); err == nil {
			defer dir.Close()
			if err := c.from(dir); !wal.IsEnd(err) {
				return err
			}
		}
	}
	if f.opt.Objects == nil {
		return &wal.EndError{LSN: c.start, Reason: "no object store is configured"}
	}
	// The archive may hold weeks of WAL, so it is listed only if the timeline's own segment does not suffice.
	id := archive.ID{SystemID: system.SystemIdentifier, SegmentSize: c.size, Place: system.Place}
	inv, err := archive.ListSegment(ctx, f.opt.Objects, id, history.TimelineAt(c.end-1), c.start)
	if err == nil && inv.End(history, c.start) < c.known {
		inv, err = archive.List(ctx, f.opt.Objects, id)
	}
	if err != nil {
		return err
	}
	src := archive.NewSource(ctx, f.opt.Objects, inv, history, f.opt.Pack)
	defer src.Close()
	return c.from(src)
}

// written is how far this node has the WAL of a branch, without what nobody followed.
func (f Files) written(s *fsm.State, b *fsm.Branch, spool *wal.Spool) (end pg.LSN) {
	if spool != nil {
		end = spool.Durable()
	} else if p, ok := f.store.Progress(b.Number); ok {
		end = p.Readable
	}
	if left, ok := leftAt(s, b); ok {
		end = min(end, left)
	}
	return end
}

// leftAt is where the last branch that descends from one left it.
func leftAt(s *fsm.State, b *fsm.Branch) (at pg.LSN, ok bool) {
	for _, child := range s.Branches {
		if child.Parent == b.Number {
			at, ok = max(at, child.Fork), true
		}
	}
	return at, ok
}

// segmentPiece is how much WAL is sent at a time.
const segmentPiece = 1 << 20

// segmentCopy sends one segment.
type segmentCopy struct {
	start, end pg.LSN
	part       bool   // only what is there is sent
	known      pg.LSN // up to where there is WAL; what follows is sent as zeros
	needed     pg.LSN // a source that ends before this lacks WAL that is known to exist
	told       pg.LSN // what the receiver hears of that; 0: nobody has more
	size       wal.SegmentSize
	send       func(end, at pg.LSN, piece []byte) error
}

// from sends the segment out of a source. An error that is the end of the WAL says that the source has nothing of it: nothing was sent then.
func (c *segmentCopy) from(src wal.Source) error {
	buf := make([]byte, segmentPiece)
	at := c.start
	for at < c.known {
		n, err := src.ReadWAL(buf[:min(pg.LSN(len(buf)), c.known-at)], at)
		if wal.IsEnd(err) && at > c.start {
			if at < c.needed && !c.part {
				return fmt.Errorf("the WAL from %s to %s is neither on this node nor in the object store", at, c.needed)
			}
			break
		}
		if err != nil {
			return err
		}
		if err := c.send(c.told, at, buf[:n]); err != nil {
			return err
		}
		at += pg.LSN(n)
	}
	if c.part {
		return nil
	}
	clear(buf)
	for at < c.end {
		n := min(pg.LSN(len(buf)), c.end-at)
		if err := c.send(c.told, at, buf[:n]); err != nil {
			return err
		}
		at += n
	}
	return nil
}
