package replay

import (
	"context"
	"errors"
	"io"
	"os"
	"time"

	"everpage/cmd/internal/restorecmd"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// commitSearchSegments is how many segments before the end of a timeline are searched for a commit.
const commitSearchSegments = 8

// commitSearch is the result of lastCommit.
type commitSearch struct {
	end        pg.LSN    // no commit ends later
	time       time.Time // zero if none was found
	exhaustive bool      // if false, the search gave up at end
}

// lastCommit finds a timeline's last commit after an LSN. The timeline is known to reach at least as far as another.
func (a *archive) lastCommit(ctx context.Context, tli pg.TimelineID, after, reached pg.LSN) (commitSearch, error) {
	size := a.system.SegmentSize
	last, err := a.lastSegmentFrom(ctx, wal.Segment{Timeline: tli, Number: size.Number(reached)})
	if err != nil {
		return commitSearch{}, err
	}
	source := &timelineSource{ctx: ctx, archive: a, timeline: tli, files: map[uint64]*os.File{}}
	defer source.close()
	for number := last; last-number < commitSearchSegments; number-- {
		from := max(after, size.Start(number))
		found, err := source.lastCommit(from, size.Start(number+1))
		if err != nil || found.end != 0 {
			return found, err
		}
		if from == after {
			return commitSearch{end: after, exhaustive: true}, nil
		}
	}
	return commitSearch{end: size.Start(last - commitSearchSegments + 1)}, nil
}

// lastSegmentFrom returns the number of the last segment of a timeline, but no less than that of first. It doubles the
// distance until a segment is missing, and then bisects.
func (a *archive) lastSegmentFrom(ctx context.Context, first wal.Segment) (uint64, error) {
	present := first.Number
	var missing uint64 // 0 until one is found
	for distance := uint64(1); missing != present+1; distance *= 2 {
		next := present + distance
		if missing != 0 {
			next = present + (missing-present)/2
		}
		f, err := a.find(ctx, wal.Segment{Timeline: first.Timeline, Number: next})
		if errors.Is(err, restorecmd.ErrMissing) {
			missing = next
			continue
		}
		if err != nil {
			return 0, err
		}
		if pageHeader(f, 0).Address == a.system.SegmentSize.Start(next) {
			present = next
		} else { // it is only recycled
			missing = next
		}
		f.Close()
	}
	return present, nil
}

// timelineSource is a wal.Source for the files of one timeline.
type timelineSource struct {
	ctx      context.Context
	archive  *archive
	timeline pg.TimelineID
	files    map[uint64]*os.File // nil for a missing one
}

func (s *timelineSource) close() {
	for _, f := range s.files {
		_ = f.Close() // read-only, and may be nil
	}
}

// ReadWAL implements wal.Source.
func (s *timelineSource) ReadWAL(p []byte, at pg.LSN) (int, error) {
	size := s.archive.system.SegmentSize
	number := size.Number(at)
	f, tried := s.files[number]
	if !tried {
		var err error
		f, err = s.archive.find(s.ctx, wal.Segment{Timeline: s.timeline, Number: number})
		if err != nil && !errors.Is(err, restorecmd.ErrMissing) {
			return 0, err
		}
		s.files[number] = f
	}
	if f == nil {
		return 0, &wal.EndError{LSN: at, Reason: "the segment is missing"}
	}
	n, err := f.ReadAt(p, int64(size.Offset(at)))
	if n > 0 {
		return n, nil
	}
	if errors.Is(err, io.EOF) {
		return 0, &wal.EndError{LSN: at, Reason: "the segment is partial"}
	}
	return 0, err
}

// lastCommit returns the last commit that starts in a range, or the zero value.
func (s *timelineSource) lastCommit(from, to pg.LSN) (commitSearch, error) {
	system := s.archive.system
	reader, err := wal.NewReader(s, wal.ReaderOptions{SegmentSize: system.SegmentSize, Major: system.Major, SystemID: system.ID})
	if err != nil {
		return commitSearch{}, err
	}
	reader.Find(from)
	var found commitSearch
	var completion redo.Completion
	for {
		rec, err := reader.Next()
		if errors.As(err, new(*wal.EndError)) || (err == nil && rec.Start >= to) {
			return found, nil
		}
		if err != nil {
			return commitSearch{}, err
		}
		if completion.Decode(rec) && completion.Commit {
			found = commitSearch{end: rec.End, time: completion.Time.Time(), exhaustive: true}
		}
	}
}
