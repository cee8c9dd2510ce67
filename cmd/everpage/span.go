package main

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/pflag"

	"everpage/cmd/internal/rowout"
	"everpage/cmd/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// wholeHistory as the default length of a span makes it begin at the oldest readable LSN.
const wholeHistory time.Duration = 0

// spanFlags choose a part of one branch. A branch includes the history that it forked from, so a span can cross a failover.
type spanFlags struct{ from, to, branch string }

// flags adds --from, --to and --branch. fromDefault describes the default of --from, if it has one.
func (s *spanFlags) flags(f *pflag.FlagSet, fromDefault string) {
	usage := "`target` at which the span begins"
	if fromDefault != "" {
		usage += " (default: " + fromDefault + ")"
	}
	f.StringVar(&s.from, "from", "", usage)
	f.StringVar(&s.to, "to", "", "`target` at which the span ends (default: now)")
	f.StringVar(&s.branch, "branch", "", "branch `number`, or main (default: main, or the only other branch that contains --to)")
}

// resolve finds the span. Without --from it has the given length, or less if the history is shorter.
func (s *spanFlags) resolve(ctx context.Context, g *globals, c *pageapi.Client, length time.Duration) (span rowout.Span, err error) {
	last := targetFlags{}
	if s.to != "" {
		last = targetOf(s.to, nil)
	}
	last.branch = s.branch
	to, err := last.settled(ctx, g, c)
	if err != nil {
		if s.to != "" {
			err = fmt.Errorf("--to %q: %w", s.to, err)
		}
		return span, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*g.timeout)
	defer cancel()
	if s.to != "" {
		if err := checkHistorySince(ctx, c, to); err != nil {
			return span, fmt.Errorf("--to %q: %w", s.to, err)
		}
	}
	span = rowout.Span{Branch: to.Branch, To: to.LSN, ToTime: last.reading.At}
	if span.ToTime.IsZero() {
		if span.ToTime, err = commitTimeAt(ctx, c, span.Branch, span.To); err != nil {
			return span, err
		}
	}
	if s.from != "" {
		err = s.resolveFrom(ctx, g, c, &span)
	} else {
		err = defaultFrom(ctx, c, &span, length)
	}
	if err == nil && span.FromTime.IsZero() {
		span.FromTime, err = commitTimeAt(ctx, c, span.Branch, span.From)
	}
	if err != nil {
		return span, err
	}
	if span.From > span.To {
		return span, usageError{fmt.Errorf("--from (%s) is later than --to (%s)", span.From, span.To)}
	}
	if span.FromTime.After(span.ToTime) { // nothing has committed since
		span.ToTime = span.FromTime
	}
	span.FromTime, span.ToTime = span.FromTime.UTC().Truncate(time.Microsecond), span.ToTime.UTC().Truncate(time.Microsecond)
	return span, nil
}

func (s *spanFlags) resolveFrom(ctx context.Context, g *globals, c *pageapi.Client, span *rowout.Span) error {
	first := targetOf(s.from, nil)
	first.branch = strconv.FormatUint(uint64(span.Branch), 10)
	from, err := first.position(ctx, g, c)
	if err == nil {
		err = checkHistorySince(ctx, c, from)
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
		return fmt.Errorf("--from %q: %w", s.from, err)
	}
	span.From, span.FromTime = from.LSN, first.reading.At
	if s.to == "" && !lsnText.MatchString(s.from) { // more WAL may have arrived since the end was found
		span.From = min(span.From, span.To)
	}
	return nil
}

// checkHistorySince fails for a kept point below the horizon, which can be read although what followed it cannot.
func checkHistorySince(ctx context.Context, c *pageapi.Client, at pageapi.Position) error {
	lineage, err := lineageOf(ctx, c, at.Branch)
	if err == nil && at.LSN < pg.LSN(lineage[0].OldestLsn) {
		err = pageapi.Errorf(pageapi.OutOfWindow, "the history from %s to %s is no longer kept", at.LSN, pg.LSN(lineage[0].OldestLsn))
	}
	return err
}

// defaultFrom begins a span some time before its end, or where the history begins.
func defaultFrom(ctx context.Context, c *pageapi.Client, span *rowout.Span, length time.Duration) (err error) {
	if length != wholeHistory && !span.ToTime.IsZero() {
		at := pg.TimestampOf(span.ToTime.Add(-length))
		r, err := c.Resolve(ctx, pageapi.Target{Branch: span.Branch, Time: &at})
		if err == nil {
			span.From, span.FromTime = min(r.LSN, span.To), at.Time()
		}
		if pageapi.CodeOf(err) != pageapi.OutOfWindow {
			return err
		}
	}
	span.From, err = oldestLSN(ctx, c, span.Branch)
	return err
}

// oldestLSN returns the oldest readable LSN of a branch that garbage collection has not announced to delete.
func oldestLSN(ctx context.Context, c *pageapi.Client, branch uint32) (pg.LSN, error) {
	lineage, err := lineageOf(ctx, c, branch)
	if err != nil {
		return 0, err
	}
	oldest := lineage[0].OldestLsn
	for _, b := range lineage {
		if b.PlannedLsn > b.ForkLsn {
			return pg.LSN(max(oldest, b.PlannedLsn)), nil
		}
	}
	return pg.LSN(oldest), nil
}

// lineageOf returns a readable branch, its parent, and so on.
func lineageOf(ctx context.Context, c *pageapi.Client, branch uint32) (lineage []*pb.BranchInfo, err error) {
	admin, address, err := c.Admin(ctx)
	if err != nil {
		return nil, err
	}
	branches, err := branchesOf(ctx, admin, address)
	if err != nil {
		return nil, err
	}
	byNumber := map[uint32]*pb.BranchInfo{}
	for _, b := range branches {
		byNumber[b.Number] = b
	}
	if byNumber[branch].GetOldestLsn() == 0 {
		return nil, pageapi.Errorf(pageapi.OutOfWindow, "branch %d has no readable history yet", branch)
	}
	for b := byNumber[branch]; b != nil && len(lineage) < len(branches); b = byNumber[b.Parent] {
		lineage = append(lineage, b)
	}
	return lineage, nil
}

// commitTimeAt returns the time of the last commit at an LSN, or else of the next one, or else zero.
func commitTimeAt(ctx context.Context, c *pageapi.Client, branch uint32, lsn pg.LSN) (time.Time, error) {
	before, after, err := around(ctx, c, pageapi.Position{Branch: branch, LSN: lsn})
	if commit := cmp.Or(before, after); commit != nil {
		return commit.Time.Time(), nil
	}
	return time.Time{}, err
}
