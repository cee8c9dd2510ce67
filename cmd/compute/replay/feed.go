package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"everpage/cmd/internal/restorecmd"
	"everpage/wal"
	"everpage/wal/pg"
)

// feed decodes the archive's WAL, and publishes accepted records in the server's pg_wal.
type feed struct {
	options *Options
	work    *workDir
	backup  *backup
	archive *archive
	size    wal.SegmentSize
	pgWAL   *os.Root
	note    func(format string, args ...any)

	history wal.History

	reader    *wal.Reader
	segments  map[uint64]*segment // those that are not completely published
	current   uint64              // the segment that the reader asked for last
	position  Position            // the end of the last accepted record
	previous  pg.LSN              // its start; 0 if there is none
	published pg.LSN              // at most position.LSN
}

// segment has the files that may contain a segment. Each is read as far as it is valid, and then the next is tried.
type segment struct {
	candidates []candidate
	file       *os.File // of candidates[0], if it is open
	damage     error    // the first that was found
	unfinished bool     // the restore command has returned a file whose WAL ends early
}

type candidate struct {
	wal.Segment
	origin string
	end    pg.LSN // of its timeline or of the segment
}

// archived reports whether the file is expected to be complete.
func (c candidate) archived() bool { return c.origin == fromCommand && !c.Partial }

var (
	errNotOpen = errors.New("the segment is not open")
	errEnd     = errors.New("no more WAL is available")
)

// ReadWAL implements wal.Source.
func (f *feed) ReadWAL(p []byte, at pg.LSN) (int, error) {
	f.current = f.size.Number(at)
	g := f.segments[f.current]
	if g == nil || g.file == nil {
		return 0, errNotOpen
	}
	end := g.candidates[0].end
	if at >= end {
		return 0, errEnd
	}
	n, err := g.file.ReadAt(p[:min(len(p), int(end-at))], int64(f.size.Offset(at)))
	if n > 0 {
		err = nil
	}
	return n, err
}

// next returns the record at the position, or errEnd. The caller must either accept or unread it.
func (f *feed) next(ctx context.Context) (*wal.Record, error) {
	for {
		rec, err := f.reader.Next()
		switch {
		case err == nil && (f.previous == 0 || rec.Prev == f.previous):
			return rec, nil
		case err == nil: // the reader cannot check this after Seek
			err = f.discard(&wal.CorruptError{LSN: rec.Start, Reason: "the record has an incorrect prev-link"})
		case errors.Is(err, errNotOpen):
			err = f.open(ctx)
		default:
			err = f.discard(err)
		}
		if err != nil {
			return nil, err
		}
	}
}

func (f *feed) accept(rec *wal.Record) {
	f.previous, f.position.LSN, f.position.Timeline = rec.Start, rec.End, f.history.TimelineAt(rec.Start)
}

func (f *feed) unread() { f.reader.Seek(f.position.LSN) }

// candidates returns the files for a segment: the newest timeline's first, and the primary's last.
func (f *feed) candidates(number uint64) (list []candidate) {
	segmentEnd := f.size.Start(number + 1)
	timelines := f.timelines(f.size.Start(number), segmentEnd)
	for _, tli := range slices.Backward(timelines) {
		end := segmentEnd
		if _, left, _ := f.history.Range(tli); left != 0 {
			end = min(end, left)
		}
		for _, partial := range []bool{false, true} {
			for _, origin := range f.archive.origins {
				list = append(list, candidate{wal.Segment{Timeline: tli, Number: number, Partial: partial}, origin, end})
			}
		}
	}
	if f.archive.primary != nil {
		newest := wal.Segment{Timeline: timelines[len(timelines)-1], Number: number, Partial: true}
		list = append(list, candidate{newest, fromPrimary, segmentEnd})
	}
	return list
}

// open opens the next candidate of the current segment.
func (f *feed) open(ctx context.Context) error {
	if err := cmp.Or(context.Cause(ctx), f.work.checkSpace(2*int64(f.size))); err != nil {
		return err
	}
	if f.segments[f.current] == nil {
		f.segments[f.current] = &segment{candidates: f.candidates(f.current)}
	}
	g := f.segments[f.current]
	for ; len(g.candidates) > 0; g.candidates = g.candidates[1:] {
		c := g.candidates[0]
		file, err := f.archive.openSegment(ctx, c.origin, c.Segment)
		switch {
		case errors.Is(err, restorecmd.ErrMissing):
		case errors.As(err, new(*DamagedError)):
			g.damage = cmp.Or(g.damage, err)
		case err != nil:
			return err
		default:
			g.file = file
			return nil
		}
	}
	return cmp.Or(g.damage, errEnd)
}

// pageHeader returns the zero value if there is no page at the offset.
func pageHeader(file *os.File, offset uint32) wal.PageHeader {
	var b [wal.LongPageHeaderSize]byte
	n, _ := file.ReadAt(b[:], int64(offset))
	h, _ := wal.ParsePageHeader(b[:n])
	return h
}

// discard closes the file in which the reader failed, and records whether that was due to damage.
func (f *feed) discard(cause error) error {
	g := f.segments[f.current]
	c := g.candidates[0]
	switch corrupt, invalid := errors.AsType[*wal.CorruptError](cause); {
	case errors.Is(cause, errEnd), errors.Is(cause, io.EOF) && c.Partial:
	case errors.Is(cause, io.EOF):
		g.damage = cmp.Or[error](g.damage, &DamagedError{c.Name(f.size), "the file is truncated"})
	case !invalid:
		return cause
	case !f.unwritten(g, max(corrupt.LSN, f.size.Start(c.Number))):
		g.damage = cmp.Or[error](g.damage, &DamagedError{c.Name(f.size), cause.Error()})
	case c.archived():
		g.unfinished = true
	}
	err := errors.Join(f.publish(f.position.LSN), g.file.Close())
	g.file, g.candidates = nil, g.candidates[1:]
	f.unread()
	return err
}

// unwritten reports whether a file has no WAL from an LSN on, as in a segment that is still being written. Its later pages
// have zeros or the remains of a recycled segment. A page is always written whole, so one that was copied at rest ends
// in zeros; one in a backup may be torn. The primary sends nothing but WAL.
func (f *feed) unwritten(g *segment, from pg.LSN) bool {
	c := g.candidates[0]
	if c.origin == fromPrimary {
		return false
	}
	written := func(page pg.LSN) bool { return pageHeader(g.file, f.size.Offset(page)).Address == page }
	page := from &^ (pg.BlockSize - 1)
	for later := page + pg.BlockSize; later < c.end; later += pg.BlockSize {
		if written(later) {
			return false
		}
	}
	if !c.archived() || (from == page && !written(page)) {
		return true
	}
	rest := make([]byte, page+pg.BlockSize-from)
	_, err := g.file.ReadAt(rest, int64(f.size.Offset(from)))
	return err == nil && !slices.ContainsFunc(rest, func(b byte) bool { return b != 0 })
}

// refetch publishes what was accepted and closes all files, so that the archive is asked again.
func (f *feed) refetch() error {
	if err := f.publish(f.position.LSN); err != nil {
		return err
	}
	f.closeSegments()
	f.unread()
	return nil
}

func (f *feed) closeSegments() {
	for _, g := range f.segments {
		_ = g.file.Close() // read-only, and may be nil
	}
	clear(f.segments)
}

func (f *feed) segmentOf(number uint64) wal.Segment {
	return wal.Segment{Timeline: f.history.TimelineAt(f.size.Start(number+1) - 1), Number: number}
}

// explainEnd returns errEnd if the WAL really ends in the current segment, and otherwise why it could not be read.
func (f *feed) explainEnd(ctx context.Context) error {
	g := f.segmentOf(f.current)
	if p := f.archive.primary; p != nil {
		return cmp.Or(p.findHole(g, f.size), errEnd)
	}
	unfinished := f.segments[f.current] != nil && f.segments[f.current].unfinished
	if err := f.archive.findHole(ctx, g, unfinished); err != nil {
		return err
	}
	if err := f.archive.recheck(ctx); err != nil {
		return err
	}
	if begin, _, _ := f.history.Range(f.history.Timeline); begin > f.position.LSN+wal.LongPageHeaderSize {
		return &HoleError{g.Name(f.size), fmt.Sprintf("timeline %d, which begins at %s,", f.history.Timeline, begin)}
	}
	// The history file of a short-lived timeline may never have been archived.
	for tli := f.archive.probed + 2; tli <= f.archive.probed+3 && !f.pinned(); tli++ {
		if h, err := f.loadHistory(ctx, tli); err == nil && f.backup.outline().precedes(h) {
			return &HoleError{wal.HistoryName(f.archive.probed + 1), wal.HistoryName(tli)}
		}
	}
	if unfinished && !f.options.Follow {
		f.note("segment %s is unfinished: it has no WAL after %s", g.Name(f.size), f.position.LSN)
	}
	return errEnd
}
