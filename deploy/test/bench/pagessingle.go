package main

// This file has the steps of the part "pages" that measure the latency of one reader on a single node: of cold pages,
// and of cached pages beside an echo while the node ingests.

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync/atomic"
	"time"

	"everpage/wal/retry"
)

const (
	smallCommitsFor = 10 * time.Second
	heavyLoadFor    = 45 * time.Second
	turnRequests    = 100 // reads, and then as many echoes
)

// coldPages reads one page of each chunk after a restart, first with the node's files in memory, and then without.
func (r *pagesRun) coldPages(ctx context.Context) error {
	if err := r.coldReads(ctx, "files in memory", func(string) error { return nil }); err != nil {
		return err
	}
	return r.coldReads(ctx, "files on disk", uncache)
}

// coldReads calls prepare with the data directory while the node is stopped.
func (r *pagesRun) coldReads(ctx context.Context, where string, prepare func(dir string) error) error {
	node := r.cluster.nodes[0]
	var f readFigures
	for range r.coldRuns() {
		if err := node.stop(); err != nil {
			return err
		}
		if err := prepare(node.Data()); err != nil {
			return err
		}
		if err := node.StartAgain(ctx); err != nil {
			return err
		}
		if err := r.caughtUp(ctx); err != nil {
			return err
		}
		if err := r.readEachChunk(ctx, &f); err != nil {
			return err
		}
	}
	r.report.add("a cold GetPage at p50: 1 node, "+where, "", true,
		"after a restart, one client reads one page of each chunk in random order",
		of("p50", "µs", f.p50...), of("p99", "µs", f.p99...), of("CPU", "µs", f.all...))
	return nil
}

func (r *pagesRun) readEachChunk(ctx context.Context, f *readFigures) error {
	defer r.profileStep(ctx, "cold")()
	p := r.newReader(oneReader, 0)
	blocks := r.oracle.evenBlocks(max(1, len(r.oracle.pages)/pagesChunkBlocks))
	p.random.Shuffle(len(blocks), func(i, j int) { blocks[i], blocks[j] = blocks[j], blocks[i] })
	before, err := processCPU(r.cluster.nodes[0].Pid())
	if err != nil {
		return err
	}
	if err := p.readEach(ctx, blocks); err != nil {
		return err
	}
	after, err := processCPU(r.cluster.nodes[0].Pid())
	if err != nil {
		return err
	}
	f.p50 = append(f.p50, p.took.micros(0.5))
	f.p99 = append(f.p99, p.took.micros(0.99))
	f.all = append(f.all, (after-before)*1e6/float64(len(blocks)))
	return nil
}

// echoTurns are the latencies of reads and echoes that took turns, and what happened meanwhile.
type echoTurns struct {
	reads, echoes latencies
	counters      map[string]float64 // increases of the node's metrics
	elapsed       time.Duration
	walMB         float64
}

func (r *pagesRun) besideSmallCommits(ctx context.Context) error {
	enough := func(elapsed time.Duration) bool { return elapsed >= r.shortened(smallCommitsFor) }
	turns, err := r.besideEcho(ctx, "echo", enough, r.smallCommits)
	if err != nil {
		return err
	}
	r.addTurns("small commits", turns, fmt.Sprintf("one client alternates between %d reads and %d echoes of 8 KiB, both over TLS, "+
		"for %.0f s of `pgbench -N` at up to %s commits a second", turnRequests, turnRequests, turns.elapsed.Seconds(), smallCommitsRate))
	return nil
}

// besideHeavyLoad lasts until the node has compacted, but at most four times heavyLoadFor. Only a run of less than the
// full size may end without a compaction.
func (r *pagesRun) besideHeavyLoad(ctx context.Context) error {
	var uploads int
	tables := tableWatch{dir: r.cluster.nodes[0].Data(), seen: map[string]bool{}}
	upload := func(ctx context.Context) error {
		if err := r.upload(ctx); err != nil {
			return err
		}
		uploads++
		return nil
	}
	shop := func(ctx context.Context) error { return r.runShop(ctx, "-T", "600") }
	enough := func(elapsed time.Duration) bool {
		if tables.gone.Load() == 0 {
			return elapsed >= r.shortened(4*heavyLoadFor)
		}
		return elapsed >= r.shortened(heavyLoadFor)
	}
	turns, err := r.besideEcho(ctx, "heavy", enough, shop, r.checkpointSoon, upload, tables.lookSoon)
	if err != nil {
		return err
	}
	r.addTurns("a heavy load", turns, fmt.Sprintf("%.0f s of the shop's load without a rate limit, with a checkpoint every second and one `backup now` "+
		"after another, wrote %.0f MB of WAL. The node flushed %.0f times, uploaded %d times, and compacted %d tables",
		turns.elapsed.Seconds(), turns.walMB, turns.counters[flushesMetric], uploads, tables.gone.Load()))
	if r.share >= 1 && tables.gone.Load() == 0 {
		return errors.New("the load caused no compaction")
	}
	return nil
}

// besideEcho lets reads of cached pages and echoes take turns under some loads, until enough accepts the elapsed time.
func (r *pagesRun) besideEcho(ctx context.Context, step string, enough func(time.Duration) bool, loads ...func(context.Context) error) (*echoTurns, error) {
	if err := awaitFirstLook(ctx, r.primary); err != nil {
		return nil, err
	}
	if err := r.warm(ctx); err != nil {
		return nil, err
	}
	start, err := walPosition(ctx, r.primary)
	if err != nil {
		return nil, err
	}
	defer r.profileStep(ctx, step)()
	turns := &echoTurns{}
	measure := func(ctx context.Context) error { return r.takeTurns(ctx, enough, turns) }
	loaded := func(ctx context.Context) error { return whileRepeating(ctx, measure, loads...) }
	turns.counters, err = r.cluster.nodes[0].increase(ctx, loaded, flushesMetric, memoryReadsMetric, diskReadsMetric)
	if err != nil {
		return nil, err
	}
	end, err := walPosition(ctx, r.primary)
	if err != nil {
		return nil, err
	}
	turns.walMB = float64(end-start) / 1e6
	return turns, nil
}

func (r *pagesRun) takeTurns(ctx context.Context, enough func(time.Duration) bool, turns *echoTurns) (err error) {
	address, stop, err := r.start(ctx, echoArg, overTLS)
	if err != nil {
		return err
	}
	defer func() { err = stop(err) }()
	conn, err := dialEcho(address, overTLS)
	if err != nil {
		return err
	}
	defer conn.Close()
	p := r.newReader(oneReader, 0)
	blocks := r.oracle.evenBlocks(hotPages)
	for began := time.Now(); !enough(turns.elapsed); turns.elapsed = time.Since(began) {
		for range turnRequests {
			if err := p.readAny(ctx, blocks); err != nil {
				return err
			}
		}
		for range turnRequests {
			took, err := echoOnce(conn, p.page)
			if err != nil {
				return err
			}
			turns.echoes = append(turns.echoes, took)
		}
	}
	turns.reads = p.took
	return nil
}

func (r *pagesRun) addTurns(load string, t *echoTurns, note string) {
	cached := t.counters[memoryReadsMetric] / (t.counters[memoryReadsMetric] + t.counters[diskReadsMetric])
	note += fmt.Sprintf(". There were %d reads, and %.1f %% of the node's page reads came from its cache", len(t.reads), 100*cached)
	ours := of("p99", "µs", t.reads.micros(0.99))
	peer := of("echo", "µs", t.echoes.micros(0.99))
	ratio := ours.Median / peer.Median
	r.report.compare("a cached GetPage at p99 beside "+load+": 1 node", "≤ 2×", ratio <= 2, note, ours, peer,
		of("p50", "µs", t.reads.micros(0.5)), of("the echo's", "µs", t.echoes.micros(0.5)),
		of("p99.9", "µs", t.reads.micros(0.999)), of("the echo's", "µs", t.echoes.micros(0.999)))
}

// tableWatch counts the tables that compactions remove from a node's page store.
type tableWatch struct {
	dir  string
	seen map[string]bool
	gone atomic.Int64 // of those seen, at the last look
}

// lookSoon lists the tables after a second.
func (w *tableWatch) lookSoon(ctx context.Context) error {
	if err := retry.Sleep(ctx, time.Second); err != nil {
		return err
	}
	present := 0
	err := filepath.WalkDir(w.dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil && !ended(err) {
			return err
		}
		if filepath.Ext(path) == ".sst" && filepath.Base(filepath.Dir(path)) == "pebble" {
			w.seen[path] = true
			present++
		}
		return nil
	})
	w.gone.Store(int64(len(w.seen) - present))
	return err
}
