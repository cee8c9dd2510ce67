package target

import (
	"context"
	"fmt"
	"slices"
	"time"

	"everpage/cmd/internal/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// AdviseOnExpired names a target of main that can replace an expired time. It returns "" if no history has expired.
func AdviseOnExpired(ctx context.Context, c *pageapi.Client) (string, error) {
	latest, err := c.Resolve(ctx, pageapi.Target{})
	if err != nil {
		return "", err
	}
	ancestors, err := ancestryOf(ctx, c, latest.Branch)
	if err != nil {
		return "", err
	}
	if !slices.ContainsFunc(ancestors, func(b *pb.BranchInfo) bool { return b.PlannedLsn != 0 }) {
		return "", nil
	}
	oldest, err := oldestLSN(ctx, c, latest.Branch)
	if err != nil {
		return "", err
	}
	start, err := c.Resolve(ctx, pageapi.Target{Branch: latest.Branch, LSN: oldest})
	if err != nil {
		return "", err
	}
	for _, e := range start.Around {
		if e.End > oldest {
			return adviseMargin(e.Time.Time(), Point{Resolution: *latest}.LastCommit()), nil
		}
	}
	return "All commits are older than the retained history; use --time now.", nil
}

// adviseMargin suggests a later time than the first commit's, which may expire before the next command is typed.
func adviseMargin(first, last time.Time) string {
	margin := min(time.Minute, max(0, last.Sub(first)/2))
	return fmt.Sprintf("The history now begins at %s. A retention policy keeps moving that start, so leave a margin: --time '%s'",
		values.Time(pg.TimestampOf(first)), values.Time(pg.TimestampOf(first.Add(margin))))
}
