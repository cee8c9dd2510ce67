package target

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"everpage/cmd/internal/sources"
	"everpage/cmd/internal/values"
	"everpage/cmd/rows/change/rowout"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// SpanSpec is a part of one lineage as the user wrote it. A lineage includes the history that it forked from, so a span
// can cross a failover.
type SpanSpec struct {
	From, To, Branch string
	// Without From, the span begins at Since or else Length before its end. If both are zero, or the history is
	// shorter, it begins where the history does.
	Since  time.Time
	Length time.Duration
}

// spanEnd returns a span that lacks its beginning.
func (r *Resolver) spanEnd(ctx context.Context, s SpanSpec) (span rowout.Span, err error) {
	var spec Spec
	if s.To != "" {
		spec = Text(s.To)
	}
	spec.Branch = s.Branch
	spec.Flag = "--to"
	spec.boundsSpan = true
	last, err := r.resolveWithNote(ctx, spec)
	if err != nil {
		return span, err
	}
	r.warnOfOmission(omittedByTo(s.To, last))
	to, err := r.await(ctx, last.Position())
	if err != nil {
		return span, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*r.Timeout)
	defer cancel()
	if s.To != "" {
		err = checkHistorySince(ctx, r.Client, to)
	}
	span = rowout.Span{Branch: to.Branch, To: to.LSN, ToTime: last.Reading.At}
	if err == nil && span.ToTime.IsZero() {
		span.ToTime, err = commitTimeAt(ctx, r.Client, span.Branch, span.To)
	}
	return span, err
}

func (r *Resolver) resolveSpan(ctx context.Context, s SpanSpec) (rowout.Span, error) {
	span, err := r.spanEnd(ctx, s)
	if err != nil {
		if s.To != "" {
			err = fmt.Errorf("--to %q: %w", s.To, err)
		}
		return span, err
	}
	ctx, cancel := context.WithTimeout(ctx, 3*r.Timeout)
	defer cancel()
	if s.From != "" {
		err = r.resolveFrom(ctx, s, &span)
	} else {
		err = defaultFrom(ctx, r.Client, s, &span)
	}
	if err == nil && span.FromTime.IsZero() {
		span.FromTime, err = commitTimeAt(ctx, r.Client, span.Branch, span.From)
	}
	if err != nil {
		return span, err
	}
	if span.From > span.To {
		return span, invalid("--from (%s) is later than --to (%s)", span.From, span.To)
	}
	if span.FromTime.After(span.ToTime) { // nothing has committed since
		span.ToTime = span.FromTime
	}
	span.FromTime, span.ToTime = span.FromTime.UTC().Truncate(time.Microsecond), span.ToTime.UTC().Truncate(time.Microsecond)
	return span, nil
}

func (r *Resolver) resolveFrom(ctx context.Context, s SpanSpec, span *rowout.Span) error {
	c, first := r.Client, Text(s.From)
	first.Branch = strconv.FormatUint(uint64(span.Branch), 10)
	first.Flag = "--from"
	first.boundsSpan = true
	from, err := r.resolveWithNote(ctx, first)
	if err == nil {
		err = checkHistorySince(ctx, c, from.Position())
	}
	if pageapi.CodeOf(err) == pageapi.OutOfWindow {
		if oldest, _ := oldestLSN(ctx, c, span.Branch); oldest != 0 { // only a hint
			err = fmt.Errorf("%w; use --from %s to begin where the history does", err, oldest)
			if at, _ := commitTimeAt(ctx, c, span.Branch, oldest); !at.IsZero() {
				err = fmt.Errorf("%w, at about %s", err, values.Time(pg.TimestampOf(at.Truncate(time.Second))))
			}
		}
	}
	if err != nil {
		return fmt.Errorf("--from %q: %w", s.From, err)
	}
	r.warnOfOmission(omittedByFrom(from))
	span.From, span.FromTime = from.LSN, from.Reading.At
	if s.To == "" && !lsnText.MatchString(s.From) { // more WAL may have arrived since the end was found
		span.From = min(span.From, span.To)
	}
	return nil
}

// checkHistorySince fails for a kept point below the horizon, which can be read although what followed it cannot.
func checkHistorySince(ctx context.Context, c *pageapi.Client, at pageapi.Position) error {
	ancestors, err := ancestryOf(ctx, c, at.Branch)
	if err == nil && at.LSN < pg.LSN(ancestors[0].OldestLsn) {
		err = notKept(at.LSN, pg.LSN(ancestors[0].OldestLsn))
	}
	return err
}

// Preceding returns the span from a time, or from the start of the history, up to the start of another span.
func Preceding(ctx context.Context, c *pageapi.Client, next rowout.Span, since time.Time) (rowout.Span, error) {
	span := rowout.Span{Branch: next.Branch, To: next.From, ToTime: next.FromTime}
	err := defaultFrom(ctx, c, SpanSpec{Since: since}, &span)
	if err == nil && span.FromTime.IsZero() {
		span.FromTime, err = commitTimeAt(ctx, c, span.Branch, span.From)
	}
	return span, err
}

// defaultFrom begins a span some time before its end, or where the history begins.
func defaultFrom(ctx context.Context, c *pageapi.Client, s SpanSpec, span *rowout.Span) error {
	oldest, err := oldestLSN(ctx, c, span.Branch)
	span.From = min(oldest, span.To)
	if s.Since.IsZero() && s.Length != 0 && !span.ToTime.IsZero() {
		ahead := max(0, time.Until(span.ToTime)) // a commit in the future must not hide the recent ones
		s.Since = span.ToTime.Add(-ahead).Add(-s.Length)
	}
	if err != nil || s.Since.IsZero() {
		return err
	}
	found, err := c.Resolve(ctx, pageapi.Target{Branch: span.Branch, Time: new(pg.TimestampOf(s.Since))})
	if err == nil && found.LSN >= oldest {
		span.From, span.FromTime = min(found.LSN, span.To), s.Since
	}
	if code := pageapi.CodeOf(err); code == pageapi.OutOfWindow || code == pageapi.Invalid { // too old, or ambiguous
		return nil
	}
	return err
}

// oldestLSN returns the oldest readable LSN of a lineage that garbage collection has not announced to delete.
func oldestLSN(ctx context.Context, c *pageapi.Client, branch uint32) (pg.LSN, error) {
	ancestors, err := ancestryOf(ctx, c, branch)
	if err != nil {
		return 0, err
	}
	oldest := ancestors[0].OldestLsn
	for _, b := range ancestors {
		if b.PlannedLsn > b.ForkLsn {
			return pg.LSN(max(oldest, b.PlannedLsn)), nil
		}
		if oldest >= b.ForkLsn { // the horizon of a branch's parent can lie beyond the fork
			break
		}
	}
	return pg.LSN(oldest), nil
}

// ancestryOf returns a readable lineage, its parent, and so on.
func ancestryOf(ctx context.Context, c *pageapi.Client, branch uint32) (ancestors []*pb.BranchInfo, err error) {
	info, err := sources.Info(ctx, c)
	if err != nil {
		return nil, err
	}
	branches := info.Branches
	byNumber := map[uint32]*pb.BranchInfo{}
	for _, b := range branches {
		byNumber[b.Number] = b
	}
	if byNumber[branch].GetOldestLsn() == 0 {
		return nil, pageapi.Errorf(pageapi.OutOfWindow, "lineage %d has no readable history yet", branch)
	}
	for b := byNumber[branch]; b != nil && len(ancestors) < len(branches); b = byNumber[b.Parent] {
		ancestors = append(ancestors, b)
	}
	return ancestors, nil
}

// commitTimeAt returns the time of the last commit at an LSN, or else of the next one, or else zero.
func commitTimeAt(ctx context.Context, c *pageapi.Client, branch uint32, lsn pg.LSN) (time.Time, error) {
	found, err := c.Resolve(ctx, pageapi.Target{Branch: branch, LSN: lsn})
	if err != nil || len(found.Around) == 0 {
		return time.Time{}, err
	}
	return found.Around[0].Time.Time(), nil
}
