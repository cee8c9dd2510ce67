package target

import (
	"context"
	"fmt"
	"strings"
	"time"

	"everpage/chunk"
	"everpage/chunk/ingest"
	"everpage/cmd/node/internal/clocks"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// timeTarget finds the first commit or abort in WAL order whose time is after t, or at t with before. If the primary's
// clock has jumped, the time must mean a single place; see clocks.History.Places.
func (rs *Resolver) timeTarget(ctx context.Context, branch uint32, progress chunk.Progress, t pg.Timestamp, before bool) (*pageapi.Resolution, error) {
	began, err := baseBackupTime(progress)
	if err != nil {
		return nil, rs.Coded(err)
	}
	history, err := clocks.HistoryOf(ctx, rs.Store, branch)
	if err != nil {
		return nil, rs.Coded(err)
	}
	var shift pg.Timestamp
	if before {
		shift = 1
	}
	places, err := history.Places(t-shift, began-shift)
	text := t.Time().Format(timeLayout)
	switch {
	case err != nil:
		return nil, rs.Coded(err)
	case len(places) > 1:
		return nil, ambiguousTime(text, places, progress)
	case len(places) == 0 && t < began:
		return nil, pageapi.Errorf(pageapi.OutOfWindow, "%s is before the base backup of %s", text, began.Time().Format(timeLayout))
	case len(places) == 0:
		return rs.expiredTime(branch, history.Runs[0].First, t-shift)
	}
	p := places[0]
	r := &pageapi.Resolution{LSN: lsnOf(p, progress)}
	first, found, err := history.FirstAfter(t - shift)
	switch {
	case err != nil:
		return nil, rs.Coded(err)
	case found && first.Start < r.LSN && !clocks.InFuture(first.Time):
		r.Note = fmt.Sprintf("the primary's clock was set back, and this is the state after that; it had already passed %s by %s", text, first.Start)
	case p.After != nil && clocks.InFuture(p.After.Time) && !clocks.InFuture(t):
		r.Note = fmt.Sprintf("the next commit is dated %s, in the future; if the primary's clock is wrong, the target may lack earlier commits",
			clocks.Format(p.After.Time))
	case p.After != nil:
	case p.Before == nil:
		r.Note = fmt.Sprintf("%s is after the last commit received; using the latest readable LSN %s", text, r.LSN)
	case p.Before.Time == t:
		r.Note = fmt.Sprintf("%s is the time of the last commit received; using the latest readable LSN %s", text, r.LSN)
	default:
		r.Note = fmt.Sprintf("%s is after the last commit received (%s, LSN %s); using the latest readable LSN %s",
			text, p.Before.Time.Time().Format(timeLayout), p.Before.End, r.LSN)
	}
	return r, nil
}

// expiredTime resolves a time that precedes the oldest retained commit. The result is too old to be read on this
// lineage, but it tells which ancestor of a restored branch has the time.
func (rs *Resolver) expiredTime(branch uint32, oldest chunk.Commit, t pg.Timestamp) (*pageapi.Resolution, error) {
	c, ok, err := rs.Store.FirstCommitInRun(branch, chunk.ClockRun{Last: oldest}, t)
	if err != nil {
		return nil, rs.Coded(err)
	}
	if !ok {
		c = oldest
	}
	return &pageapi.Resolution{LSN: c.Start}, nil
}

// lsnOf returns the last LSN of a place.
func lsnOf(p clocks.Place, progress chunk.Progress) pg.LSN {
	switch {
	case p.After != nil:
		return p.After.Start
	case p.Before != nil: // it may have arrived since progress was read
		return max(progress.Readable, p.Before.End)
	}
	return progress.Readable
}

func ambiguousTime(text string, places []clocks.Place, progress chunk.Progress) error {
	var choices []string
	for _, p := range places[:min(len(places), maxListed)] {
		from, to := "the start of the history", "the end of the history"
		if p.Before != nil {
			from = "a commit dated " + clocks.Format(p.Before.Time)
		}
		if p.After != nil {
			to = "a commit dated " + clocks.Format(p.After.Time)
		}
		choices = append(choices, fmt.Sprintf("%s (between %s and %s)", lsnOf(p, progress), from, to))
	}
	if more := len(places) - len(choices); more > 0 {
		choices = append(choices, fmt.Sprintf("one of %d later places", more))
	}
	return pageapi.Errorf(pageapi.Invalid, "%s is ambiguous, because the primary's clock has jumped; specify an LSN instead: %s",
		text, strings.Join(choices, " or "))
}

// baseBackupTime returns the time of the checkpoint with which a branch's history begins. It reads the note of the
// import, which every fork inherits and garbage collection never deletes.
func baseBackupTime(progress chunk.Progress) (pg.Timestamp, error) {
	note, err := ingest.NoteOf(progress.Note)
	if err != nil {
		return 0, err
	}
	control, err := pg.ReadControl(note.ControlFile)
	return pg.TimestampOf(time.Unix(control.Copy.Time, 0)), err
}
