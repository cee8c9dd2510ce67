package main

// This file has the steps of the part "pages" that measure throughput and CPU time: at rest, during ingest, without an
// LSN, and while a node is killed.

import (
	"context"
	"fmt"
	"slices"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/wal/retry"
)

const (
	readWindow = 500 * time.Millisecond
	killWindow = 3 * time.Second
	// batchingResumes is how long after a waiting read, such as that of caughtUp, all nodes batch again.
	batchingResumes = 4 * time.Second
)

// readerCounts are the readers with which every cluster is measured in every condition.
var readerCounts = []readers{oneReader, sharingReaders, manyReaders}

// byTurns gives each kind of readers a window in turn, once for each repetition. A round before those fills the
// caches of further replicas. No read may fail.
func (r *pagesRun) byTurns(ctx context.Context, step string, kinds ...readers) (map[readers]*readFigures, error) {
	if err := r.warm(ctx); err != nil {
		return nil, err
	}
	if _, err := r.rounds(ctx, 1, kinds); err != nil {
		return nil, err
	}
	defer r.profileStep(ctx, step)()
	return r.rounds(ctx, r.runs, kinds)
}

func (r *pagesRun) rounds(ctx context.Context, rounds int, kinds []readers) (map[readers]*readFigures, error) {
	figures := map[readers]*readFigures{}
	for _, who := range kinds {
		figures[who] = &readFigures{}
	}
	for _, who := range slices.Repeat(kinds, rounds) {
		f := figures[who]
		if err := r.window(ctx, who, readWindow, r.cluster, f); err != nil {
			return nil, fmt.Errorf("%s: %w", who, err)
		}
		if len(f.failures) > 0 {
			return nil, fmt.Errorf("%s: %d reads failed: %w", who, len(f.failures), f.failures[0])
		}
	}
	return figures, nil
}

func (r *pagesRun) profileStep(ctx context.Context, step string) (stop func()) {
	return r.cluster.profile(ctx, fmt.Sprintf("%s-%d", step, r.nodes))
}

// medianOnly leaves out the range, which would crowd a row with many details.
func medianOnly(name, unit string, values series) measured {
	return of(name, unit, of(name, unit, values...).Median)
}

// addReads reports the figures of some readers in a condition.
func (r *pagesRun) addReads(condition string, who readers, f *readFigures, note string, more ...measured) {
	details := []measured{medianOnly("p50", "µs", f.p50), medianOnly("p99", "µs", f.p99), medianOnly("CPU", "µs", f.all)}
	if r.nodes > 1 {
		details = append(details, medianOnly("busiest", "µs", f.busiest))
	}
	what := fmt.Sprintf("%s: %s, %s", condition, r.name(), who)
	r.report.add(what, "", true, note, of("reads", "pages/s", f.rate...), append(details, more...)...)
}

func (r *pagesRun) atRest(ctx context.Context) error {
	figures, err := r.byTurns(ctx, "rest", readerCounts...)
	if err != nil {
		return err
	}
	note := fmt.Sprintf("routed GetPage@LSN over TLS, uniformly of up to %d cached pages of %s orders (%s). "+
		"Chunks of %d pages (`--segment-blocks`) model a table of many segments; other settings are the defaults. "+
		"A client has one read in flight, and clients share one `pageapi.Client` unless they are called separate. "+
		"CPU is the time of all nodes, and busiest that of the busiest node, each divided by all reads. "+
		"All share this machine's cores, so more nodes cannot raise the rate", hotPages, r.orders(), r.shopLoad.origin, pagesChunkBlocks)
	for _, who := range readerCounts {
		r.addReads("at rest", who, figures[who], note)
	}
	return nil
}

func (r *pagesRun) duringIngest(ctx context.Context) error {
	const note = "beside `pgbench -N` at up to " + smallCommitsRate + " commits a second. The CPU time includes ingest"
	if err := awaitFirstLook(ctx, r.primary); err != nil {
		return err
	}
	return whileRepeating(ctx, func(ctx context.Context) error {
		figures, err := r.byTurns(ctx, "ingest", readerCounts...)
		if err != nil {
			return err
		}
		for _, who := range readerCounts {
			r.addReads("during ingest", who, figures[who], note, medianOnly("commits/s", "", figures[who].commits))
		}
		return nil
	}, r.smallCommits)
}

// withoutLSN compares reads of the latest state with reads at an LSN.
func (r *pagesRun) withoutLSN(ctx context.Context) error {
	if err := r.caughtUp(ctx); err != nil {
		return err
	}
	for _, who := range []readers{sharingReaders, separateReaders, oneReader} {
		goal := ""
		if r.nodes == 12 && who == sharingReaders {
			goal = "≤ 2×"
		}
		figures, err := r.byTurns(ctx, "latest", who, who.withoutLSN())
		if err != nil {
			return err
		}
		r.addLatest(who, figures, "at rest", goal)
	}
	return whileRepeating(ctx, r.withoutLSNDuringIngest, r.smallCommits)
}

// withoutLSNDuringIngest takes no turns. Reads without an LSN keep the nodes from batching for some seconds, which would
// make the reads with one look dearer than they are.
func (r *pagesRun) withoutLSNDuringIngest(ctx context.Context) error {
	if err := retry.Sleep(ctx, r.shortened(batchingResumes)); err != nil {
		return err
	}
	figures := map[readers]*readFigures{}
	for _, who := range []readers{sharingReaders, sharingReaders.withoutLSN()} {
		own, err := r.byTurns(ctx, "latest", who)
		if err != nil {
			return err
		}
		figures[who] = own[who]
	}
	r.addLatest(sharingReaders, figures, "during ingest", "")
	return nil
}

func (r *pagesRun) addLatest(who readers, figures map[readers]*readFigures, condition, goal string) {
	f := figures[who.withoutLSN()]
	ours := of("without an LSN", "µs", f.all...)
	peer := of("with an LSN", "µs", figures[who].all...)
	ratio := ours.Median / peer.Median
	r.report.compare(fmt.Sprintf("all nodes' CPU for a read without an LSN: %s, %s, %s", r.name(), who, condition), goal, ratio <= 2,
		"the rate and latencies are those without an LSN. During ingest, both CPU times include it, and reads without an LSN "+
			"keep all nodes from batching", ours, peer,
		medianOnly("rate", "pages/s", f.rate), medianOnly("p50", "µs", f.p50), medianOnly("p99", "µs", f.p99))
}

// withKills kills the leader once for each number of readers, and starts it again in between.
func (r *pagesRun) withKills(ctx context.Context) error {
	for _, who := range readerCounts {
		leader, err := r.awaitLeader(ctx)
		if err != nil {
			return err
		}
		measure := func(ctx context.Context) error { return r.killDuringWindow(ctx, who, leader) }
		if err := whileRepeating(ctx, measure, r.smallCommits); err != nil {
			return err
		}
		if err := r.cluster.nodes[leader].StartAgain(ctx); err != nil {
			return err
		}
		if err := r.caughtUp(ctx); err != nil {
			return err
		}
	}
	return nil
}

// awaitLeader returns the leader's index, once the shared client reads from it. A client avoids a node that was down,
// and killing a node that nobody reads from would prove nothing.
func (r *pagesRun) awaitLeader(ctx context.Context) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		members, err := r.cluster.nodes[0].Members(ctx)
		if err != nil {
			return 0, err
		}
		for i, n := range r.cluster.nodes {
			if !slices.ContainsFunc(members, func(m nodetest.Member) bool { return m.Leader && m.Name == nodeName(i) }) {
				continue
			}
			reads, err := n.increase(ctx, r.warm, memoryReadsMetric, diskReadsMetric)
			if err != nil {
				return 0, fmt.Errorf("wait for reads from the leader: %w", err)
			}
			if reads[memoryReadsMetric]+reads[diskReadsMetric] > 0 {
				return i, nil
			}
		}
		if err := retry.Sleep(ctx, 100*time.Millisecond); err != nil {
			return 0, fmt.Errorf("wait for reads from the leader: %w", err)
		}
	}
}

func (r *pagesRun) killDuringWindow(ctx context.Context, who readers, victim int) error {
	if err := r.recordPeak(); err != nil {
		return err
	}
	if err := retry.Sleep(ctx, r.shortened(batchingResumes)); err != nil {
		return err
	}
	others := &servedCluster{nodes: slices.Delete(slices.Clone(r.cluster.nodes), victim, victim+1)}
	const killAfter = 200 * time.Millisecond
	d := killAfter + r.shortened(killWindow)
	node := r.cluster.nodes[victim]
	time.AfterFunc(killAfter, node.Kill9)
	var f readFigures
	err := r.window(ctx, who, d, others, &f)
	<-node.Done()
	if err != nil {
		return err
	}
	if len(f.failures) > 0 {
		progress("a read failed: %v", f.failures[0])
	}
	note := fmt.Sprintf("one run of %.1f s during that ingest, in which the leader gets SIGKILL after %.1f s. The CPU time is that of the other nodes. "+
		"A pause is the time between two pages of one client", d.Seconds(), killAfter.Seconds())
	r.addReads("a node is killed", who, &f, note,
		of("failed reads", "", float64(len(f.failures))), of("longest pause", "ms", f.longestPause.Seconds()*1000))
	return nil
}
