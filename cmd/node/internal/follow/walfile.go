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

// This file serves WAL by file name, as an archive does, from the spool or else the object store. It only reads. WAL
// that is known to exist but is unavailable causes an error, and is never replaced by zeros.

// ErrNoWAL means that the requested WAL has not been written yet.
var ErrNoWAL = errors.New("the requested WAL does not exist yet")

// ErrNotStreaming replaces ErrNoWAL on a node that is not streaming from the primary. Another node may have the WAL.
var ErrNotStreaming = errors.New("the requested WAL is unknown to this node, which is not streaming from the primary")

// ErrSwitching means that the timeline exists, but this node has not reached it yet.
var ErrSwitching = errors.New("this node is still switching to that timeline")

// notYet returns an error that wraps ErrNoWAL or ErrNotStreaming.
func (f Files) notYet(format string, args ...any) error {
	why := ErrNotStreaming
	if f.streamsFromPrimary() {
		why = ErrNoWAL
	}
	return fmt.Errorf("%w: %s", why, fmt.Sprintf(format, args...))
}

// streamsFromPrimary reports whether the node streams directly, in which case no peer has much more WAL.
func (f Files) streamsFromPrimary() bool {
	s := f.current()
	return s.State == StateStreaming && s.Feeder == ""
}

// Files serves WAL to clients and peers.
type Files struct {
	env
	spools  *spools
	current func() Status // Follower.Status
}

// History returns a timeline's .history file. A server finds the latest timeline by counting up to the first missing
// file, so a file exists for every ID up to main's timeline, and for none of the abandoned ones above. If branch is not
// 0, all timelines of its history count.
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

// onTimeline finds the lineage of a timeline. If two have that timeline ID, it prefers the ancestor of branch.
func onTimeline(s *fsm.State, branch uint32, tli pg.TimelineID) *fsm.Branch {
	newest := s.OnTimeline(branch, tli)
	for _, b := range slices.Backward(s.Line(branch)) {
		if b.Timeline == tli && newest != nil && !bytes.Equal(b.History, newest.History) {
			return b
		}
	}
	return newest
}

// Segment sends a whole WAL segment in order, padded with zeros. If end is not 0, the WAL known to this node stops
// there, and another node may have more.
func (f Files) Segment(ctx context.Context, branch uint32, name string, send func(end pg.LSN, piece []byte) error) error {
	return f.segment(ctx, branch, name, 0, func(end, _ pg.LSN, piece []byte) error { return send(end, piece) })
}

// Abandoned returns the number of bytes at the end of a segment that are outside main's ancestry: main left the
// segment's timeline before them, or does not descend from it.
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
	_, left, _ := h.Range(g.Timeline) // 0 unless it is an ancestor
	end := size.Start(g.Number + 1)
	return uint32(end - min(end, max(left, size.Start(g.Number))))
}

// Part sends the written part of a segment from an LSN on, without padding.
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
	spool, _ := f.spools.get(b.Number)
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
			c.reported = c.known
		}
		if first := spool.First(); first != 0 && first <= c.start {
			return c.from(spool)
		}
		c.needed = c.known
	case spool != nil, progress.Readable < c.end: // the files may hold more WAL, or only zeros
		c.reported = max(progress.Readable, c.start+1)
	}
	c.needed = max(c.needed, min(c.known, progress.Readable))
	if err := f.stored(ctx, &c, b, g, system); !wal.IsEnd(err) {
		return err
	}
	left, wasLeft := leftAt(s, b)
	notForked := !here && c.end > b.Fork && b.Number == s.Main
	notSeeded := spool != nil && spool.Durable() <= c.start && c.start < b.Fork && c.end > b.Fork
	switch {
	case notForked, notSeeded:
		return fmt.Errorf("%w: timeline %d", ErrSwitching, g.Timeline)
	case spool != nil && spool.Durable() != 0 && c.start >= spool.Durable():
		return f.notYet("it ends at %s", spool.Durable())
	case here && c.start >= progress.Readable:
		return fmt.Errorf("%w: it ends at %s", ErrNotStreaming, progress.Readable)
	case !here && c.start >= b.Fork && !wasLeft:
		return fmt.Errorf("%w: it does not have lineage %d", ErrSwitching, b.Number)
	case wasLeft && !here && c.start >= left:
		return fmt.Errorf("%w: timeline %d ended at %s", ErrNotStreaming, g.Timeline, left)
	}
	return fmt.Errorf("segment %s has been removed from the node, and the object store does not have it", name)
}

// stored sends a segment from the spool directory, or else from the archive. If neither has it, the error satisfies
// wal.IsEnd.
func (f Files) stored(ctx context.Context, c *segmentCopy, b *fsm.Branch, g wal.Segment, system fsm.System) error {
	history, err := HistoryOf(b)
	if err != nil {
		return err
	}
	// Require the timeline's own file. A Dir would fall back to the parent's, which it reads only up to the fork.
	path := SpoolDir(f.opt.Spool, system.Place)
	files, _, _ := wal.ListDir(path, c.size)
	if slices.ContainsFunc(files, func(x wal.Segment) bool { return x.Timeline == history.TimelineAt(c.end-1) && x.Number == g.Number }) {
		if dir, err := wal.OpenSpoolDir(path, c.size, history); err == nil {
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

// written returns the end of a lineage's WAL on this node, excluding WAL beyond its last fork.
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

// leftAt returns the highest LSN at which a child forks from a lineage.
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
	part       bool   // do not pad
	known      pg.LSN // end of the WAL; the rest is padding
	needed     pg.LSN // a source that ends before this lacks WAL that is known to exist
	reported   pg.LSN // the end that is reported to the client; 0 if no node has more
	size       wal.SegmentSize
	send       func(end, at pg.LSN, piece []byte) error
}

// from sends the segment from src. If the error satisfies wal.IsEnd, src has none of it and nothing was sent.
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
		if err := c.send(c.reported, at, buf[:n]); err != nil {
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
		if err := c.send(c.reported, at, buf[:n]); err != nil {
			return err
		}
		at += n
	}
	return nil
}

// Tail returns the WAL from which a copy of a lineage at an LSN continues, from the spool or else the archive.
func (f Files) Tail(ctx context.Context, branch uint32, at pg.LSN) (*wal.Tail, error) {
	s := f.cluster.State()
	b := s.Branch(branch)
	if b == nil {
		return nil, fmt.Errorf("lineage %d does not exist", branch)
	}
	history, err := HistoryOf(b)
	if err != nil {
		return nil, err
	}
	system := s.SystemOf(branch) // two histories may have the same LSNs and timelines
	id := archive.ID{SystemID: system.SystemIdentifier, SegmentSize: wal.SegmentSize(system.WALSegmentSize), Place: system.Place}
	opts := wal.ReaderOptions{SegmentSize: id.SegmentSize, Major: system.Major, SystemID: id.SystemID, History: &history}
	dir, err := wal.OpenDir(SpoolDir(f.opt.Spool, system.Place), id.SegmentSize, history)
	if err == nil {
		defer dir.Close()
		var t *wal.Tail
		if t, err = wal.ReadTail(dir, opts, at); err == nil {
			return t, nil
		}
	}
	if f.opt.Objects == nil {
		return nil, err
	}
	read := func(inv *archive.Inventory, err error) (*wal.Tail, error) {
		if err != nil {
			return nil, err
		}
		archived := archive.NewSource(ctx, f.opt.Objects, inv, history, f.opt.Pack)
		defer archived.Close()
		return wal.ReadTail(archived, opts, at)
	}
	t, archiveErr := read(archive.ListSegment(ctx, f.opt.Objects, id, history.TimelineAt(at), at))
	if archiveErr != nil { // the last record may begin in an earlier segment
		t, archiveErr = read(archive.List(ctx, f.opt.Objects, id))
	}
	if archiveErr != nil {
		return nil, errors.Join(err, archiveErr)
	}
	return t, nil
}

// Spool returns the open spool of a lineage, or nil.
func (f Files) Spool(branch uint32) *wal.Spool {
	spool, _ := f.spools.get(branch)
	return spool
}
