package main

// This file has the part spread, which measures what a further GB of WAL costs each node of a cluster. Its reads are in
// spreadreads.go.

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"everpage/wal/disk"
	"everpage/wal/retry"
)

const (
	defaultShards = 64

	spreadOrders = 500_000
	// spreadChunk is the number of blocks in a chunk. It gives the shop as many chunks as a database of 512 times its size has.
	spreadChunk = "256"
	// burstTransactions follow a checkpoint, and their WAL reaches the nodes all at once.
	burstTransactions = 14_000
	// warmUpBursts write enough that placement heeds the writes; see minWrites in cmd/node/internal/lead.
	warmUpBursts   = 2
	measuredBursts = 6
	// placementDelay covers one measurement of the nodes' usage, and one request of the leader for it.
	placementDelay = 65 * time.Second
)

// spreadGoals has the sizes of the clusters, and the most that the busiest node should take of a single node's time.
var spreadGoals = []struct {
	nodes int
	ratio float64
}{{6, 0.45}, {12, 0.35}}

// spreadCluster is a follower with an object store and the default number of replicas.
type spreadCluster struct {
	*servedCluster
	goal     float64 // see spreadGoals
	objects  string  // directory
	uploaded int64   // bytes by which that has grown during the load
}

// spreadRun is a shop that all clusters follow at the same time.
type spreadRun struct {
	*followedShop
	clusters []*spreadCluster // the first is a single node

	restBefore, load, restAfter period
}

// spread measures how the cost of one primary is shared among the nodes of a cluster.
//
// The primary's WAL senders are suspended during each round, so that its WAL arrives in a burst. Two further nodes have
// no object store, and one of them no pages. They divide a single node's cost into what every node pays, and what a
// cluster can share.
func (b *bench) spread(ctx context.Context) (err error) {
	if !b.wants("6", "12") {
		return nil
	}
	r := &spreadRun{followedShop: b.newFollowedShop("spread", spreadOrders)}
	defer func() { err = errors.Join(err, r.close()) }()
	for _, step := range []func(context.Context) error{r.start, r.startFollowers, r.warmUp, r.measureLoad, r.addCosts, r.measureReads, r.addFixedCosts} {
		if err := steps(ctx, step); err != nil {
			return err
		}
	}
	return nil
}

func (r *spreadRun) startFollowers(ctx context.Context) error {
	if err := r.startCluster(ctx, 1, 1); err != nil {
		return err
	}
	for _, goal := range spreadGoals {
		if !r.wants(strconv.Itoa(goal.nodes)) {
			continue
		}
		if err := r.startCluster(ctx, goal.nodes, goal.ratio); err != nil {
			return err
		}
	}
	return r.awaitPlacement(ctx)
}

func (r *spreadRun) startCluster(ctx context.Context, nodes int, goal float64) error {
	progress("spread: starting %s", counted(nodes, "node"))
	name := fmt.Sprint("of", nodes)
	c, err := r.follow(ctx, name, nodes, "--segment-blocks", spreadChunk)
	if err != nil {
		return err
	}
	r.clusters = append(r.clusters, &spreadCluster{servedCluster: c, goal: goal, objects: objectsIn(filepath.Join(r.dir, name))})
	return nil
}

// awaitPlacement waits until no shard is moving.
func (r *spreadRun) awaitPlacement(ctx context.Context) error {
	for _, c := range r.clusters {
		if err := c.Settled(ctx, defaultShards*min(len(c.nodes), defaultReplicas)); err != nil {
			return err
		}
	}
	return nil
}

// warmUp shows the clusters the load, lets them place their shards by it, and leaves them nothing to upload.
func (r *spreadRun) warmUp(ctx context.Context) (err error) {
	progress("spread: warming up")
	if err := r.runBursts(ctx, warmUpBursts); err != nil {
		return err
	}
	placed := time.Now().Add(r.shortened(placementDelay))
	if err := r.drain(ctx); err != nil {
		return err
	}
	if r.restBefore, err = r.atRest(ctx); err != nil {
		return err
	}
	if err := retry.Sleep(ctx, time.Until(placed)); err != nil {
		return err
	}
	if err := r.awaitPlacement(ctx); err != nil {
		return err
	}
	return r.drain(ctx)
}

// runBursts runs rounds of the load. The nodes get the WAL of each when it is over, as fast as they can take it.
func (r *spreadRun) runBursts(ctx context.Context, bursts int) error {
	for range bursts {
		if err := r.withholdWAL(ctx, func() error { return r.runRound(ctx, burstTransactions) }); err != nil {
			return err
		}
		if err := r.awaitIdle(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (r *spreadRun) measureLoad(ctx context.Context) (err error) {
	progress("spread: the load begins")
	var stored []int64
	for _, c := range r.clusters {
		stored = append(stored, disk.Used(c.objects))
	}
	r.load, err = r.during(ctx, "load", func() error {
		if err := r.runBursts(ctx, measuredBursts); err != nil {
			return err
		}
		return r.drain(ctx)
	})
	if err != nil {
		return err
	}
	for i, c := range r.clusters {
		c.uploaded = disk.Used(c.objects) - stored[i]
	}
	r.restAfter, err = r.atRest(ctx)
	return err
}

// restingCores returns what a node takes at rest. The calmer period counts, so that late work is not taken for a fixed cost.
func (r *spreadRun) restingCores(n *served) float64 {
	return min(r.restBefore.cpu[n]/r.restBefore.seconds, r.restAfter.cpu[n]/r.restAfter.seconds)
}

// beyondRest returns the CPU seconds that a node has taken in a period, less those that it would have taken at rest.
func (r *spreadRun) beyondRest(n *served, p period) float64 {
	return p.cpu[n] - r.restingCores(n)*p.seconds
}

// secondsPerGB returns each node's CPU time for a GB, without and with what it would have taken at rest meanwhile.
func (r *spreadRun) secondsPerGB(c *servedCluster) (further, whole series) {
	gb := r.load.wal / 1e9
	for _, n := range c.nodes {
		further = append(further, r.beyondRest(n, r.load)/gb)
		whole = append(whole, r.load.cpu[n]/gb)
	}
	return further, whole
}

func (r *spreadRun) addCosts(ctx context.Context) error {
	note := fmt.Sprintf("%.0f MB of the shop's WAL arrive in %d bursts at full speed. CPU time is counted for %.0f s, until all WAL is archived "+
		"and all pages are uploaded, and what each node takes at rest is subtracted. Clusters have %d replicas. "+
		"All nodes have `--segment-blocks %s`, which models a database of many segments",
		r.load.wal/1e6, measuredBursts, r.load.seconds, defaultReplicas, spreadChunk)
	further, _ := r.secondsPerGB(r.clusters[0].servedCluster)
	single := further[0]
	for _, c := range r.clusters {
		further, whole := r.secondsPerGB(c.servedCluster)
		progress("seconds for a further GB: %.1f\n%s", further, c.nodes[0].Run(ctx, "node", "list").Stdout)
		busiest := slices.Max(further)

		what := "the busiest node's CPU time for a further GB: " + counted(len(c.nodes), "node")
		ours := of("busiest", "s", busiest)
		withRest, uploaded := of("with the cost at rest", "s", slices.Max(whole)), of("uploaded", "MB", float64(c.uploaded)/1e6)
		if len(c.nodes) == 1 {
			r.report.add(what, "", true, note, ours, withRest, uploaded)
			continue
		}
		r.report.compare(what, "≤ "+factor(c.goal), busiest <= c.goal*single, note, ours, of("a single node", "s", single),
			withRest, uploaded, of("the mean node", "s", mean(further)), of("the least busy", "s", slices.Min(further)))
	}
	return nil
}

// addFixedCosts reports the CPU time at rest, and the memory.
func (r *spreadRun) addFixedCosts(context.Context) error {
	note := fmt.Sprintf("the share of one core, in the calmer of two periods of %.0f s with an idle primary", r.restAfter.seconds)
	for _, c := range r.clusters {
		var percent series
		for _, n := range c.nodes {
			percent = append(percent, 100*r.restingCores(n))
		}
		goal := ""
		if len(c.nodes) == 6 {
			goal = "≤ 1.5 %"
		}
		name, busiest := counted(len(c.nodes), "node"), slices.Max(percent)
		r.report.add("the busiest node at rest: "+name, goal, busiest <= 1.5, note, of("busiest", "%", busiest), of("the mean node", "%", mean(percent)))
		peak, err := c.peakMiB()
		if err != nil {
			return err
		}
		r.report.add("peak memory of a node: "+name, "≤ 512 MiB", peak <= 512, "", of("peak", "MiB", peak))
	}
	return nil
}
