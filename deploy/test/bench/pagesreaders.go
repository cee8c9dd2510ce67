package main

// This file reads pages for the part "pages". A reader is a goroutine that reads one random page after another; the
// report calls it a client. A window is one period in which some readers run and the nodes' CPU time is counted.

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi"
	"everpage/wal/pg"
)

// hotPages is how many pages the readers choose from. They fit into the page cache of a single node.
const hotPages = 4096

// readers says who reads in a window.
type readers struct {
	count    int
	separate bool // they are spread over all of the run's clients, which stand for separate processes
	latest   bool // they name no LSN
}

var (
	oneReader       = readers{count: 1}
	sharingReaders  = readers{count: 16}
	separateReaders = readers{count: 16, separate: true}
	manyReaders     = readers{count: 256}
)

func (who readers) withoutLSN() readers {
	who.latest = true
	return who
}

func (who readers) String() string {
	if who.separate {
		return counted(who.count, "separate client")
	}
	return counted(who.count, "client")
}

// latencies are the durations of requests.
type latencies []time.Duration

// micros sorts the latencies and returns a quantile in microseconds.
func (l latencies) micros(quantile float64) float64 {
	slices.Sort(l)
	return l[int(quantile*float64(len(l)-1))].Seconds() * 1e6
}

// pageReader reads pages and checks them.
type pageReader struct {
	client *pageapi.Client
	at     pageapi.Position
	oracle *pageOracle
	random *rand.Rand
	page   pg.Page

	took         latencies // of the reads that succeeded
	failures     []error
	longestPause time.Duration // without a page
}

func (r *pagesRun) newReader(who readers, index int) *pageReader {
	p := &pageReader{client: r.clients[0], oracle: r.oracle, page: make(pg.Page, pg.BlockSize)}
	p.random = rand.New(rand.NewPCG(uint64(r.seed), uint64(index)))
	if who.separate {
		p.client = r.clients[index%len(r.clients)]
	}
	if !who.latest {
		p.at.LSN = r.oracle.lsn
	}
	return p
}

// read reads one page. Its check does not count as latency.
func (p *pageReader) read(ctx context.Context, block pg.BlockNumber) error {
	began := time.Now()
	if _, err := p.client.Pages(ctx, p.at, p.oracle.table, []pg.BlockNumber{block}, p.page); err != nil {
		return err
	}
	p.took = append(p.took, time.Since(began))
	return p.oracle.check(block, p.page)
}

func (p *pageReader) readEach(ctx context.Context, blocks []pg.BlockNumber) error {
	for _, block := range blocks {
		if err := p.read(ctx, block); err != nil {
			return err
		}
	}
	return nil
}

func (p *pageReader) readAny(ctx context.Context, blocks []pg.BlockNumber) error {
	return p.read(ctx, blocks[p.random.IntN(len(blocks))])
}

// readUntil reads at least once. It records a read that fails and continues, but a wrong page is an error.
func (p *pageReader) readUntil(ctx context.Context, blocks []pg.BlockNumber, end time.Time) error {
	lastPage := time.Now()
	for {
		err := p.readAny(ctx, blocks)
		now := time.Now()
		p.longestPause = max(p.longestPause, now.Sub(lastPage))
		switch {
		case err == nil:
			lastPage = now
		case errors.Is(err, errWrongPage), ctx.Err() != nil:
			return err
		default:
			p.failures = append(p.failures, err)
		}
		if now.After(end) {
			return nil
		}
	}
}

// warm reads each hot page once.
func (r *pagesRun) warm(ctx context.Context) error {
	return r.newReader(oneReader, 0).readEach(ctx, r.oracle.evenBlocks(hotPages))
}

// readFigures are the results of the same readers, with a value for each window.
type readFigures struct {
	rate, commits series // pages and the primary's transactions a second
	p50, p99      series // µs
	busiest, all  series // µs of CPU time, divided by all reads of the window

	failures     []error
	longestPause time.Duration
}

// window runs readers for a duration, counts the CPU time of some nodes, and adds the results to f.
func (r *pagesRun) window(ctx context.Context, who readers, d time.Duration, nodes *servedCluster, f *readFigures) error {
	firstTransaction, err := r.transactions(ctx)
	if err != nil {
		return err
	}
	before, err := nodes.cpuSeconds()
	if err != nil {
		return err
	}
	began := time.Now()
	took, err := r.runReaders(ctx, who, began.Add(d), f)
	if err != nil {
		return err
	}
	seconds := time.Since(began).Seconds()
	after, err := nodes.cpuSeconds()
	if err != nil {
		return err
	}
	lastTransaction, err := r.transactions(ctx)
	if err != nil {
		return err
	}
	reads := float64(len(took))
	var busiest, all float64
	for i := range after {
		micros := (after[i] - before[i]) * 1e6 / reads
		busiest = max(busiest, micros)
		all += micros
	}
	f.rate = append(f.rate, reads/seconds)
	f.commits = append(f.commits, (lastTransaction-firstTransaction)/seconds)
	f.p50 = append(f.p50, took.micros(0.5))
	f.p99 = append(f.p99, took.micros(0.99))
	f.busiest = append(f.busiest, busiest)
	f.all = append(f.all, all)
	return nil
}

// runReaders returns the latencies of all readers, and adds their failures and pauses to f.
func (r *pagesRun) runReaders(ctx context.Context, who readers, end time.Time, f *readFigures) (took latencies, _ error) {
	blocks := r.oracle.evenBlocks(hotPages)
	group, ctx := errgroup.WithContext(ctx)
	all := make([]*pageReader, who.count)
	for i := range all {
		all[i] = r.newReader(who, i)
		group.Go(func() error { return all[i].readUntil(ctx, blocks, end) })
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	for _, p := range all {
		took = append(took, p.took...)
		f.failures = append(f.failures, p.failures...)
		f.longestPause = max(f.longestPause, p.longestPause)
	}
	if len(took) == 0 {
		return nil, fmt.Errorf("all reads failed: %w", f.failures[0])
	}
	return took, nil
}
