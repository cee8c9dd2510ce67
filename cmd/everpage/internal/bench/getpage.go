package bench

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi"
	"everpage/wal/pg"
)

// GetPage measures the latency and throughput of reads from a node.
type GetPage struct {
	Pages, Clients, Batch int
	Duration              time.Duration // of each phase
	Seed                  uint64
}

// GetPageResult is what bench getpage has measured. Latencies are in microseconds.
type GetPageResult struct {
	LSN     pg.LSN    `json:"lsn"`
	Pages   int       `json:"pages"` // distinct pages that were read
	Seed    uint64    `json:"seed"`
	Latency Latencies `json:"latency"` // of one client that asks for one page at a time

	Clients        int       `json:"clients"`
	Batch          int       `json:"batch"`
	PagesPerSecond float64   `json:"pages_per_second"` // of all clients, each with one request of a batch under way
	BatchLatency   Latencies `json:"batch_latency"`
}

// Latencies of requests in microseconds.
type Latencies struct {
	N    int     `json:"n"`
	P50  float64 `json:"p50"`
	P99  float64 `json:"p99"`
	P999 float64 `json:"p99_9"`
	Max  float64 `json:"max"`
}

type getPageBench struct {
	f       *GetPage
	c       *pageapi.Client
	at      pageapi.Position
	timeout time.Duration
	sets    []pageSet
	total   int
}

// pageSet is the pages of one relation fork that are read.
type pageSet struct {
	rel    pg.RelFork
	blocks []pg.BlockNumber
}

// Run takes the measurement. timeout limits the choice of the pages.
func (f *GetPage) Run(ctx context.Context, c *pageapi.Client, at pg.LSN, timeout time.Duration) (*GetPageResult, error) {
	b := &getPageBench{f: f, c: c, at: pageapi.Position{LSN: at}, timeout: timeout}
	if err := b.choose(ctx); err != nil {
		return nil, err
	}
	for _, s := range b.sets {
		for blocks := range slices.Chunk(s.blocks, pageapi.MaxBatch) {
			if _, err := b.c.Pages(ctx, b.at, s.rel, blocks, make([]byte, len(blocks)*pg.BlockSize)); err != nil {
				return nil, err
			}
		}
	}
	r := &GetPageResult{LSN: b.at.LSN, Pages: b.total, Seed: b.f.Seed, Clients: b.f.Clients, Batch: b.f.Batch}
	// The first client's first second is not counted: connections and streams are made in it.
	if _, err := b.client(ctx, 0, 1, time.Second); err != nil {
		return nil, err
	}
	single, err := b.client(ctx, 0, 1, b.f.Duration)
	if err != nil {
		return nil, err
	}
	r.Latency = summarise(single)
	all := make([][]time.Duration, b.f.Clients)
	g, gctx := errgroup.WithContext(ctx)
	began := time.Now()
	for i := range all {
		g.Go(func() (err error) {
			all[i], err = b.client(gctx, uint64(i)+1, b.f.Batch, b.f.Duration)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	took := time.Since(began)
	batches := slices.Concat(all...)
	r.PagesPerSecond = float64(len(batches)*b.f.Batch) / took.Seconds()
	r.BatchLatency = summarise(batches)
	return r, nil
}

// choose resolves the LSN and picks pages, evenly over all pages of all relations.
func (b *getPageBench) choose(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, b.timeout)
	defer cancel()
	type fork struct {
		rel    pg.RelFork
		blocks uint32
	}
	var forks []fork
	sum := uint64(0)
	lsn, err := b.c.Relations(ctx, b.at, func(rel pg.RelFork, blocks pg.BlockNumber) error {
		if blocks > 0 && rel.Fork != pg.InitFork {
			forks = append(forks, fork{rel, blocks})
			sum += uint64(blocks)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if sum == 0 {
		return errors.New("no pages to read: all relations are empty")
	}
	b.at.LSN = lsn
	rng := rand.New(rand.NewPCG(b.f.Seed, 0))
	want := uint64(b.f.Pages)
	seen, passed := uint64(0), uint64(0)
	// Every page has the same chance: so many of the rest are wanted from so many that are left.
	for _, f := range forks {
		s := pageSet{rel: f.rel}
		for block := range f.blocks {
			left := sum - seen
			seen++
			if rng.Uint64N(left) < want-passed {
				passed++
				s.blocks = append(s.blocks, block)
			}
			if passed == want {
				break
			}
		}
		if len(s.blocks) > 0 {
			rng.Shuffle(len(s.blocks), func(i, j int) { s.blocks[i], s.blocks[j] = s.blocks[j], s.blocks[i] })
			b.sets = append(b.sets, s)
			b.total += len(s.blocks)
		}
		if passed == want {
			break
		}
	}
	return nil
}

// client reads batches of random pages for a time and tells how long each took.
func (b *getPageBench) client(ctx context.Context, id uint64, batch int, d time.Duration) ([]time.Duration, error) {
	rng := rand.New(rand.NewPCG(b.f.Seed, id+1))
	took := make([]time.Duration, 0, 1<<16)
	blocks := make([]pg.BlockNumber, batch)
	dst := make([]byte, batch*pg.BlockSize)
	for end := time.Now().Add(d); ; {
		s := b.pick(rng)
		for i := range blocks {
			blocks[i] = s.blocks[rng.IntN(len(s.blocks))]
		}
		began := time.Now()
		if began.After(end) {
			return took, nil
		}
		if _, err := b.c.Pages(ctx, b.at, s.rel, blocks, dst); err != nil {
			return nil, err
		}
		took = append(took, time.Since(began))
	}
}

// pick chooses a relation in proportion to its pages.
func (b *getPageBench) pick(rng *rand.Rand) *pageSet {
	n := rng.IntN(b.total)
	for i := range b.sets {
		if n -= len(b.sets[i].blocks); n < 0 {
			return &b.sets[i]
		}
	}
	return &b.sets[len(b.sets)-1]
}

func summarise(took []time.Duration) Latencies {
	if len(took) == 0 {
		return Latencies{}
	}
	slices.Sort(took)
	at := func(q float64) float64 {
		return float64(took[min(len(took)-1, int(q*float64(len(took))))].Nanoseconds()) / 1000
	}
	return Latencies{N: len(took), P50: at(0.5), P99: at(0.99), P999: at(0.999), Max: at(1)}
}
