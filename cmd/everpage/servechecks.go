package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"everpage/cmd/everpage/internal/backups"
	"everpage/cmd/internal/sources"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/retry"
)

// This file runs prove and verify for --prove-every and --verify-every. The cluster records their results, so a restart
// does not repeat a run, and doctor reports a check that fails or is overdue.

var errNothingToCheck = errors.New("there is nothing to check yet")

// recurringCheck is a check that runs for each source.
type recurringCheck struct {
	every   time.Duration
	log     *slog.Logger
	sources func(context.Context) ([]*pb.SourceStatus, error)
	// last returns the time of the last recorded run, in µs since 1970 and 0 for none, or errNothingToCheck.
	last func(ctx context.Context, source string) (int64, error)
	run  func(ctx context.Context, source string) error
}

// checkAttempts spaces the runs for one source, also if the cluster does not record them.
type checkAttempts struct {
	failures  int
	notBefore time.Time
}

// checkPolls are frequent at first, when a new installation is waiting for its first results.
var checkPolls = retry.Backoff{Min: time.Second, Max: time.Minute}

// repeat runs the check whenever it is due, until ctx ends.
func (c recurringCheck) repeat(ctx context.Context) {
	attempts := map[string]checkAttempts{}
	for round := 1; retry.Sleep(ctx, checkPolls.After(round)) == nil; round++ {
		list, err := c.sources(ctx)
		if err != nil {
			c.log.Warn("could not list the sources to check", "error", err)
			continue
		}
		for _, source := range sources.UsableNames(list) {
			if time.Now().After(attempts[source].notBefore) && c.isDue(ctx, source) {
				attempts[source] = c.attempt(ctx, source, attempts[source].failures)
			}
		}
	}
}

func (c recurringCheck) isDue(ctx context.Context, source string) bool {
	last, err := c.last(ctx, source)
	if err != nil && !errors.Is(err, errNothingToCheck) {
		c.log.Warn("could not find out whether the check is due", "source", source, "error", err)
	}
	return err == nil && time.Since(time.UnixMicro(last)) >= c.every
}

// attempt runs the check once. One that could not run is retried early. One that has found a problem is not, since it
// has done its work, and the next result would replace its finding.
func (c recurringCheck) attempt(ctx context.Context, source string, failures int) checkAttempts {
	regular := checkAttempts{notBefore: time.Now().Add(c.every)}
	err := c.run(ctx, source)
	switch {
	case ctx.Err() != nil:
	case err == nil:
		c.log.Info("the check passed", "source", source)
	case exitCode(err) == exitVerify:
		c.log.Error("the check found a problem", "source", source, "error", err)
	default:
		wait := retry.Backoff{Min: min(time.Minute, c.every), Max: c.every}.After(failures + 1)
		c.log.Warn("the check could not run", "source", source, "error", err, "retry_in", wait)
		return checkAttempts{failures: failures + 1, notBefore: time.Now().Add(wait)}
	}
	return regular
}

// checker runs checks through a node.
type checker struct {
	node   *globals
	clones cloneFlags
}

func (c checker) of(source string) *globals {
	g := *c.node
	g.source = source
	g.wholeCluster = false
	g.quiet = true
	return &g
}

func (c checker) lastProof(ctx context.Context, source string) (int64, error) {
	info, err := callAdmin(ctx, c.of(source), pb.AdminServiceClient.Info, &pb.InfoRequest{})
	if err != nil {
		return 0, err
	}
	for _, b := range info.Branches {
		if b.Alias == "main" && b.OldestLsn != 0 && b.OldestLsn <= b.NewestLsn {
			return info.GetProof().GetBeganUs(), nil
		}
	}
	return 0, errNothingToCheck
}

func (c checker) prove(ctx context.Context, source string) error {
	p := defaultProof(c.of(source))
	p.on = c.clones
	p.seed = rand.Uint64()
	return p.run(ctx, os.Stderr)
}

func (c checker) lastVerification(ctx context.Context, source string) (last int64, err error) {
	status, err := callAdmin(ctx, c.of(source), pb.AdminServiceClient.Status, &pb.StatusRequest{})
	for _, n := range status.GetNodes() {
		last = max(last, n.GetHealth().GetVerifiedUs())
	}
	if err != nil || last != 0 {
		return last, err
	}
	// This costs requests to the object store, so it is asked only until the first run.
	state, err := callBackup(ctx, c.of(source), pb.BackupServiceClient.Backups, &pb.BackupsRequest{})
	if err != nil {
		return 0, err
	}
	if !slices.ContainsFunc(state.Branches, func(b *pb.BranchBackup) bool { return b.NewestLsn != 0 }) {
		return 0, errNothingToCheck
	}
	return 0, nil
}

func (c checker) verify(ctx context.Context, source string) error {
	client, err := c.node.clientFor(source)
	if err != nil {
		return err
	}
	defer client.Close()
	v, err := backups.Verify(ctx, client)
	if err != nil {
		return err
	}
	if len(v.Problems) > 0 {
		return verifyError{fmt.Errorf("the backup has %s; the first is: %s", count(len(v.Problems), "problem"), v.Problems[0])}
	}
	return nil
}
