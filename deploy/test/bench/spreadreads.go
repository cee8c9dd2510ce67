package main

// This file has the reads of the part spread. A node that has more reads in flight wakes less often for each, so clusters
// are compared with the same number for each node.

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"
)

// spreadWindow is how long the clients read at a time. Each window repeats the same sequence of pages.
const spreadWindow = 3 * time.Second

func (r *spreadRun) measureReads(ctx context.Context) error {
	oracle, err := readOracle(ctx, r.primary, r.shopLoad.table)
	if err != nil {
		return err
	}
	if err := r.drain(ctx); err != nil {
		return err
	}
	note := fmt.Sprintf("%d separate clients each keep as many reads in flight as there are nodes, uniformly of %d cached pages, at an LSN and over TLS. "+
		"CPU time is divided by all reads of the cluster, without the cost at rest", separateReaders.count, hotPages)
	var single measured
	for _, c := range r.clusters {
		f, err := r.readFrom(ctx, c, oracle)
		if err != nil {
			return err
		}
		busiest := of("busiest", "µs", f.busiest...)
		if len(c.nodes) == 1 {
			single = of("a single node", "µs", f.all...)
			continue
		}
		r.report.compare("the busiest node's CPU time for a read: "+counted(len(c.nodes), "node"), "", true, note,
			busiest, single, medianOnly("all nodes", "µs", f.all))
	}
	return nil
}

func (r *spreadRun) readFrom(ctx context.Context, c *spreadCluster, oracle *pageOracle) (_ *readFigures, err error) {
	pages := &pagesRun{bench: r.bench, nodes: len(c.nodes), dir: filepath.Dir(c.objects), primary: r.primary, cluster: c.servedCluster, oracle: oracle}
	defer func() { err = errors.Join(err, pages.disconnect()) }()
	if err := pages.connect(ctx); err != nil {
		return nil, err
	}
	if err := r.readWindow(ctx, pages, &readFigures{}); err != nil { // fills the caches of all replicas
		return nil, err
	}
	f := &readFigures{}
	for range r.coldRuns() {
		if err := r.readWindow(ctx, pages, f); err != nil {
			return nil, err
		}
	}
	return f, nil
}

// readWindow adds the CPU times of one window to f.
func (r *spreadRun) readWindow(ctx context.Context, pages *pagesRun, f *readFigures) error {
	who := readers{count: separateReaders.count * pages.nodes, separate: true}
	var reads latencies
	window, err := r.during(ctx, fmt.Sprint("reads", pages.nodes), func() (err error) {
		reads, err = pages.runReaders(ctx, who, time.Now().Add(r.shortened(spreadWindow)), f)
		return err
	})
	if err != nil {
		return err
	}
	if len(f.failures) > 0 {
		return fmt.Errorf("%s: %d reads failed: %w", pages.name(), len(f.failures), f.failures[0])
	}
	var micros series
	for _, n := range pages.cluster.nodes {
		micros = append(micros, r.beyondRest(n, window)*1e6/float64(len(reads)))
	}
	f.busiest = append(f.busiest, slices.Max(micros))
	f.all = append(f.all, micros.sum())
	return nil
}
