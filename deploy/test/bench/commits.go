package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"everpage/deploy/test/pgtest"
	"everpage/wal/retry"
)

// This file compares what small commits cost with a node and with a stock standby. Each of these two followers has a
// primary of its own, and the primaries work in turn, so that neither follower competes with the other for the cores or
// the disk.

// followerName is the application_name of both followers.
const followerName = "node1"

// side is a primary with its only follower.
type side struct {
	*probedPrimary
	pid int // of the follower
}

// commitsRun is the two sides of the comparison.
type commitsRun struct {
	*bench
	node        *served
	ours, stock side
	usual       float64 // mean milliseconds of a commit that waits for the node beside the load
}

func (b *bench) compareCommits(ctx context.Context, dir string) (err error) {
	if !b.wants("asynchronous", "synchronous", "reload") {
		return nil
	}
	ours, err := startProbedPrimary(ctx, filepath.Join(dir, "ours"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, ours.close(ctx)) }()
	node, err := b.serve(ctx, filepath.Join(dir, "node"), nil, "--node", followerName)
	if err != nil {
		return err
	}
	defer node.Kill9()
	if err := node.call(ctx, nil, "attach", ours.URI("postgres"), "--wait"); err != nil {
		return err
	}

	stock, err := startProbedPrimary(ctx, filepath.Join(dir, "stock"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stock.close(ctx)) }()
	if _, err := stock.SQL(ctx, "postgres", "select pg_create_physical_replication_slot('standby', true)"); err != nil {
		return err
	}
	settings := map[string]string{"fsync": "on", "shared_buffers": "128MB", "primary_slot_name": "standby"}
	standby, err := stock.Standby(ctx, followerName, pgtest.Config{Dir: filepath.Join(dir, "standby"), Settings: settings})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, standby.Close()) }()

	r := &commitsRun{bench: b, node: node, ours: side{ours, node.Pid()}, stock: side{stock, standby.Pid()}}
	return steps(ctx, r.asynchronous, r.synchronous, r.madeSynchronous)
}

// smallCommitRate is the number of small commits a second at which their CPU time is measured.
const smallCommitRate = 1000

// smallCommits runs so many transactions of pgbench -N.
func smallCommits(ctx context.Context, primary *pgtest.Server, count int) error {
	_, err := primary.Pgbench(ctx, "-n", "-N", "-M", "prepared", "-c", strconv.Itoa(loadClients),
		"-R", strconv.Itoa(smallCommitRate), "-t", strconv.Itoa(count/loadClients))
	return err
}

// warmPgbench changes every page of pgbench's accounts, so that the commits that follow write hardly any page images.
func warmPgbench(ctx context.Context, primary *pgtest.Server) error {
	_, err := primary.SQL(ctx, "postgres", "update pgbench_accounts set abalance = 1 where aid % 50 = 0")
	return err
}

func (r *commitsRun) asynchronous(ctx context.Context) error {
	if !r.wants("asynchronous") {
		return nil
	}
	count := r.runs * 3 * smallCommitRate
	for _, s := range []side{r.stock, r.ours} {
		if err := warmPgbench(ctx, s.Server); err != nil {
			return err
		}
	}
	settle()
	// The standby goes first, while the node finishes what the preparation has caused.
	peer, err := r.stock.cpuPerCommit(ctx, count, r.flushDelay())
	if err != nil {
		return err
	}
	if err := awaitFirstLook(ctx, r.ours.Server); err != nil {
		return err
	}
	defer r.node.profile(ctx, "asynchronous")()
	ours, err := r.ours.cpuPerCommit(ctx, count, r.flushDelay())
	if err != nil {
		return err
	}
	note := fmt.Sprintf("%d transactions of `pgbench -N` at %d a second, and a rest in which the node writes its pages. The node has no object store, "+
		"and the standby makes no restartpoint. Each has a primary of its own, and they work in turn", count, smallCommitRate)
	r.report.compare("CPU time for a small asynchronous commit", "≤ 0.5×", ours <= 0.5*peer, note,
		of("node", "µs", ours), of("standby", "µs", peer))
	return nil
}

// cpuPerCommit returns the microseconds that the follower spends on each of so many small commits, including
// the work that it defers to a rest after them.
func (s side) cpuPerCommit(ctx context.Context, count int, rest time.Duration) (float64, error) {
	before, err := usageOf(s.pid)
	if err != nil {
		return 0, err
	}
	if err := smallCommits(ctx, s.Server, count); err != nil {
		return 0, err
	}
	if err := retry.Sleep(ctx, rest); err != nil {
		return 0, err
	}
	after, err := usageOf(s.pid)
	return after.minus(before).cpu * 1e6 / float64(count), err
}

// nameStandby sets synchronous_standby_names.
func (s side) nameStandby(ctx context.Context, name string) error {
	if _, err := s.conn.Exec(ctx, "alter system set synchronous_standby_names = '"+name+"'"); err != nil {
		return err
	}
	_, err := s.conn.Exec(ctx, "select pg_reload_conf()")
	return err
}

func (r *commitsRun) synchronous(ctx context.Context) error {
	if !r.wants("synchronous", "reload") {
		return nil
	}
	for _, s := range []side{r.ours, r.stock} {
		if err := s.nameStandby(ctx, followerName); err != nil {
			return err
		}
		if err := s.WaitTrue(ctx, "select exists (select from pg_stat_replication where sync_state = 'sync')"); err != nil {
			return err
		}
	}
	if err := retry.Sleep(ctx, lookDelay); err != nil { // the node may batch until then
		return err
	}
	defer r.node.profile(ctx, "synchronous")()
	if _, err := r.compareLatency(ctx, "a synchronous commit of the only client", "", side.timeCommits); err != nil {
		return err
	}
	note := fmt.Sprintf("the load is %s transactions of pgbench a second, which wait for no follower", steadyRate)
	all, err := r.compareLatency(ctx, "a synchronous commit beside a load", note, side.timeCommitsUnderLoad)
	r.usual = mean(all)
	return err
}

// compareLatency times commits on both sides in turn, and returns the milliseconds of all that waited for the node.
func (r *commitsRun) compareLatency(ctx context.Context, what, note string, measure func(side, context.Context) (series, error)) (series, error) {
	var medians, all [2]series
	for range 2 * r.runs {
		for i, s := range []side{r.ours, r.stock} {
			times, err := measure(s, ctx)
			if err != nil {
				return nil, err
			}
			medians[i] = append(medians[i], times.quantile(0.5))
			all[i] = append(all[i], times...)
		}
	}
	ours, peer := of("node", "ms", medians[0]...), of("standby", "ms", medians[1]...)
	r.report.compare(what, "≤ 1×", ours.Median <= peer.Median, note, ours, peer,
		of("p99", "ms", all[0].quantile(0.99)), of("the standby's p99", "ms", all[1].quantile(0.99)))
	return all[0], nil
}

// timeCommits returns the milliseconds of some commits that wait for the follower if it is synchronous.
func (s side) timeCommits(ctx context.Context) (series, error) {
	return sample(ctx, 200, probePause, func() error {
		_, err := s.conn.Exec(ctx, "set local synchronous_commit = on; insert into probe values (1)")
		return err
	})
}

func (s side) timeCommitsUnderLoad(ctx context.Context) (times series, err error) {
	err = s.underLoad(ctx, func() error {
		times, err = s.timeCommits(ctx)
		return err
	})
	return times, err
}

// madeSynchronous measures the commits that follow a reload which names a batching node.
func (r *commitsRun) madeSynchronous(ctx context.Context) error {
	if !r.wants("reload") {
		return nil
	}
	var longest, delays series
	err := r.ours.underLoad(ctx, func() error {
		for range r.coldRuns() {
			times, err := r.timeReload(ctx)
			if err != nil {
				return err
			}
			longest = append(longest, slices.Max(times))
			delays = append(delays, untilUsual(times, r.usual))
		}
		return nil
	})
	if err != nil {
		return err
	}
	worst := slices.Max(longest)
	note := fmt.Sprintf("the worst of %d reloads beside that load. Latency is usual from the first %d commits on whose mean is at most twice "+
		"that of the row above", r.coldRuns(), usualCommits)
	r.report.add("the longest commit while a batching node is made synchronous", "≤ 100 ms", worst <= 100, note,
		of("longest", "ms", worst), of("until the latency is usual", "ms", delays...))
	return nil
}

// timeReload lets the node batch, makes it synchronous, and returns the milliseconds of the commits until it has
// noticed that.
func (r *commitsRun) timeReload(ctx context.Context) (series, error) {
	if err := r.ours.nameStandby(ctx, ""); err != nil {
		return nil, err
	}
	if err := r.ours.awaitBatching(ctx, time.Minute); err != nil {
		return nil, err
	}
	if err := r.ours.nameStandby(ctx, followerName); err != nil {
		return nil, err
	}
	var all series
	for began := time.Now(); time.Since(began) < lookDelay; {
		times, err := r.ours.timeCommits(ctx)
		if err != nil {
			return nil, err
		}
		all = append(all, times...)
	}
	return all, nil
}

// awaitBatching waits until the follower's flush position advances less than half as often as the primary's.
func (s side) awaitBatching(ctx context.Context, patience time.Duration) error {
	const query = "select pg_current_wal_flush_lsn()::text, coalesce(max(flush_lsn)::text, '') from pg_stat_replication"
	for began := time.Now(); time.Since(began) < patience; {
		written, acknowledged := map[string]bool{}, map[string]bool{}
		for range 100 {
			if err := retry.Sleep(ctx, 5*time.Millisecond); err != nil {
				return err
			}
			var primary, follower string
			if err := s.conn.QueryRow(ctx, query).Scan(&primary, &follower); err != nil {
				return err
			}
			written[primary] = true
			acknowledged[follower] = true
		}
		if 2*len(acknowledged) < len(written) {
			return nil
		}
	}
	return fmt.Errorf("the asynchronous node does not batch after %s of load", patience)
}

// usualCommits is enough commits that one slow fsync does not double their mean, and so few that a wait for a batch does.
const usualCommits = 10

// untilUsual returns the milliseconds that passed before commits had about their usual latency.
func untilUsual(times series, usual float64) (passed float64) {
	for len(times) >= usualCommits && mean(times[:usualCommits]) > 2*usual {
		passed += times[0] + probePause.Seconds()*1000
		times = times[1:]
	}
	return passed
}

func mean(values series) float64 { return values.sum() / float64(len(values)) }

func (s series) sum() (sum float64) {
	for _, v := range s {
		sum += v
	}
	return sum
}

// quantile returns the value that a share of the values lie below. The share is less than 1.
func (s series) quantile(share float64) float64 {
	return slices.Sorted(slices.Values(s))[int(share*float64(len(s)))]
}
