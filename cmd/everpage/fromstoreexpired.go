package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"everpage/cmd/internal/sources"
	"everpage/cmd/internal/values"
	"everpage/cmd/target"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file tells a user of --from-store whose target has expired what the object store still has.

// keepListHint matches the advice with which a node refuses an expired target.
var keepListHint = regexp.MustCompile(`; "everpage keep list[^"]*" shows the [a-z ]*kept`)

// explainExpired adds the oldest targets to an error about an expired one, and returns any other error as it is.
func (g *globals) explainExpired(ctx context.Context, failure error) error {
	if failure == nil || pageapi.CodeOf(failure) != pageapi.OutOfWindow {
		return failure
	}
	lines := []string{keepListHint.ReplaceAllString(failure.Error(), "")}
	targets, err := g.oldestTargets(ctx)
	lines = append(lines, targets...)
	return errors.Join(pageapi.Errorf(pageapi.OutOfWindow, "%s", strings.Join(lines, "\n")), err)
}

// awaitFirstCommits replays the lineages whose layers have no commit, since the first one gives the oldest time.
func (g *globals) awaitFirstCommits(ctx context.Context) error {
	client, err := g.backup.Client(g.source)
	if err != nil {
		return err
	}
	defer client.Close()
	short, cancel := context.WithTimeout(ctx, g.timeout)
	defer cancel()
	info, err := sources.Info(short, client)
	if err != nil {
		return err
	}
	resolver := &target.Resolver{Client: client, Timeout: g.timeout, Messages: io.Discard, Quiet: true}
	for _, b := range info.Branches {
		if b.OldestTimeUs == nil && !b.Expired && b.DroppedHours == 0 {
			_, _ = resolver.Resolve(ctx, target.Spec{Branch: fmt.Sprint(b.Number)}) // its oldest LSN is known in any case
		}
	}
	return nil
}

// oldestTargets describes the start of each readable lineage, and the kept points.
func (g *globals) oldestTargets(ctx context.Context) (lines []string, err error) {
	if err := g.awaitFirstCommits(ctx); err != nil {
		return nil, err
	}
	info, err := callAdmin(ctx, g, pb.AdminServiceClient.Info, &pb.InfoRequest{})
	if err != nil {
		return nil, err
	}
	for _, b := range info.Branches {
		if b.OldestLsn == 0 || b.Expired || b.DroppedHours != 0 {
			continue
		}
		line := fmt.Sprintf("lineage %d is recoverable from %s", b.Number, pg.LSN(b.OldestLsn))
		if b.OldestTimeUs != nil {
			line += ", and its oldest time is " + values.Time(pg.Timestamp(*b.OldestTimeUs))
		}
		lines = append(lines, line)
	}
	if g.branch != "" {
		return lines, nil
	}
	points, err := listPoints(ctx, g)
	for _, p := range points {
		line := "kept point: --name " + p.Name
		if p.LastCommit != 0 {
			line += fmt.Sprintf(" (last commit: %s)", p.LastCommit)
		}
		lines = append(lines, line)
	}
	return lines, err
}
