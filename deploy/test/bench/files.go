package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"time"

	"everpage/pageapi"
	"everpage/wal/pg"
)

const (
	// A database of 2 TB, with 100 GB of WAL a day for 35 days, has about manyTables tables, and about as many layers as
	// manyUploads make here.
	manyTables  = 135_000
	manyUploads = 22
	fewTables   = 700 // those of a node of 11 GB
	coldPages   = 500
	loadRows    = 2_000_000
)

// cost holds the repetitions of a step, in seconds.
type cost struct{ wall, cpu series }

// filesRun holds the figures of one fixture.
type filesRun struct {
	filesFixture
	dir    string // parent of the fixture's directory
	client *pageapi.Client
	random *rand.Rand

	start, settle, cold, upload, load cost
	latency                           series // µs, the median of each repetition
	fewestTables                      int
}

// files measures a node that has the files, chunks and layers of terabytes, and a small one.
//
// The node has the counts of a 2 TB database, but not its bytes. It has 256 shards instead of 64, because small layers
// are merged sooner than large ones. A real node's tables lie in four or five levels instead of one or two, so a cold
// page costs it more. It also compacts and collects all the time, and has weeks of WAL in its object store.
func (b *bench) files(ctx context.Context) error {
	small := &filesRun{filesFixture: filesFixture{pages: fewTables, uploads: 1}}
	large := &filesRun{filesFixture: filesFixture{pages: max(int(manyTables*b.share), 2*fewTables), uploads: manyUploads}}
	small.dir = b.work // what earlier runs wrote would slow down the baseline
	large.dir = cmp.Or(b.fixtures, b.work)
	for _, r := range []*filesRun{small, large} {
		err := r.measure(ctx, b)
		if err := errors.Join(err, r.close()); err != nil {
			return err
		}
	}

	baseline := fmt.Sprintf("with %d tables", small.pages)
	compare := func(what, goal string, met bool, note string, many, few cost) {
		b.report.add(what, goal, met, note, of("large", "s", many.wall...), of(baseline, "s", few.wall...),
			of("CPU time", "s", many.cpu...), of("CPU time "+baseline, "s", few.cpu...))
	}
	compare("start", "≤ 30 s", of("", "s", large.start.wall...).Median <= 30, fmt.Sprintf(
		"until the first page is served. The node has at least %d tables of about 6 kB, %d chunks, and %d layers in %d shards. "+
			"Its files are removed from the page cache before, but not their inodes",
		large.fewestTables, large.pages/fixtureChunk, large.uploads*fixtureShards, fixtureShards), large.start, small.start)
	compare("background work after a start", "", true, "until the node has been idle for two seconds", large.settle, small.settle)
	ours := of("large", "µs", large.latency...)
	peer := of(baseline, "µs", small.latency...)
	b.report.compare("a cold page", "≤ 2×", ours.Median <= 2*peer.Median,
		fmt.Sprintf("the median of %d random pages that are in no cache, each from another table", coldPages),
		ours, peer, of("CPU time for all", "s", large.cold.cpu...), of("CPU time "+baseline, "s", small.cold.cpu...))
	compare("`backup now` after a change of one page", "", true, "", large.upload, small.upload)
	compare(fmt.Sprintf("inserting %d rows", loadRows), "", true, "until they are readable on the node", large.load, small.load)
	b.report.compare("peak memory of the node", "≤ 1024 MiB", large.node.peak <= 1024,
		"the largest resident set in all steps", of("large", "MiB", large.node.peak), of(baseline, "MiB", small.node.peak))
	return nil
}

func (r *filesRun) measure(ctx context.Context, b *bench) error {
	dir, err := filepath.Abs(filepath.Join(r.dir, fmt.Sprint("files-", r.pages)))
	if err != nil {
		return err
	}
	if err := r.open(ctx, b, dir); err != nil {
		return err
	}
	r.random = rand.New(rand.NewPCG(uint64(b.seed), 0))
	r.fewestTables = r.tables()
	for run := range b.coldRuns() {
		if err := r.measureProcess(ctx, run == b.coldRuns()-1); err != nil {
			return err
		}
		if err := r.node.stop(); err != nil {
			return err
		}
		r.fewestTables = min(r.fewestTables, r.tables())
	}
	return nil
}

// measureProcess starts the node and measures it. Only the last one gets writes, since compactions merge small tables.
func (r *filesRun) measureProcess(ctx context.Context, last bool) (err error) {
	if err := uncache(r.node.Data()); err != nil {
		return err
	}
	began := time.Now()
	if err := r.node.StartAgain(ctx); err != nil {
		return err
	}
	r.client, err = pageapi.NewClient([]string{r.node.Address()})
	if err != nil {
		return err
	}
	defer r.client.Close()
	if _, err := r.read(ctx, 1); err != nil {
		return err
	}
	if err := r.record(&r.start, "start", began, usage{}); err != nil {
		return err
	}
	if err := r.step(ctx, &r.settle, "settle", func() error { return waitIdle(ctx, r.node.Pid(), 2*time.Second) }); err != nil {
		return err
	}
	if err := uncache(r.node.Data()); err != nil {
		return err
	}
	if err := r.step(ctx, &r.cold, "cold", func() error { return r.latency.add(r.read(ctx, coldPages)) }); err != nil {
		return err
	}
	if !last {
		return nil
	}
	if err := r.step(ctx, &r.upload, "upload", func() error { return r.changeAndUpload(ctx, r.pages) }); err != nil {
		return err
	}
	if _, err := r.read(ctx, min(r.pages, 20_000)); err != nil { // fills the node's caches
		return err
	}
	const load = "drop table if exists load; create table load as select i, md5(i::text) from generate_series(1, %d) i"
	return r.step(ctx, &r.load, "load", func() error { return r.write(ctx, fmt.Sprintf(load, loadRows)) })
}

// step runs fn, and records what it costs the node.
func (r *filesRun) step(ctx context.Context, c *cost, name string, fn func() error) error {
	defer r.node.profile(ctx, fmt.Sprint(name, "-", r.pages))()
	before, err := usageOf(r.node.Pid())
	if err != nil {
		return err
	}
	began := time.Now()
	if err := fn(); err != nil {
		return fmt.Errorf("%s with %d tables: %w", name, r.pages, err)
	}
	return r.record(c, name, began, before)
}

func (r *filesRun) record(c *cost, name string, began time.Time, before usage) error {
	seconds := time.Since(began).Seconds()
	after, err := usageOf(r.node.Pid())
	if err != nil {
		return err
	}
	cpu := after.minus(before).cpu
	c.wall = append(c.wall, seconds)
	c.cpu = append(c.cpu, cpu)
	progress("files: %s with %d tables took %.2f s, and %.2f s of CPU time", name, r.pages, seconds, cpu)
	return nil
}

// read reads and checks n different pages at random, one at a time. It returns the median latency in microseconds.
func (r *filesRun) read(ctx context.Context, n int) (float64, error) {
	var at pageapi.Position // the newest LSN, which is then kept as in a clone
	var latencies series
	page := make([]byte, pg.BlockSize)
	for _, block := range r.random.Perm(r.pages)[:n] {
		began := time.Now()
		lsn, err := r.client.Pages(ctx, at, r.fork, []pg.BlockNumber{pg.BlockNumber(block)}, page)
		if err != nil {
			return 0, err
		}
		latencies = append(latencies, time.Since(began).Seconds()*1e6)
		if !bytes.Contains(page, fmt.Appendf(nil, "page %d.", block)) {
			return 0, fmt.Errorf("WRONG ANSWER at %s: block %d lacks its row", lsn, block)
		}
		at.LSN = lsn
	}
	return of("", "µs", latencies...).Median, nil
}
