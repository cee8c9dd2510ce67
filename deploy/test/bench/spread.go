package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"everpage/wal/retry"
)

// This file has the part spread, and its comparison of the busiest node of a cluster with a single node. roles.go has the
// rest of the part.

// layout is a cluster whose cost is compared with a single node's.
type layout struct{ nodes, replicas int }

// layouts are in the order of their measurement. The last is also measured at rest, when the others are gone.
var layouts = []layout{{12, 1}, {12, defaultReplicas}, {6, 1}, {6, defaultReplicas}}

func (l layout) String() string {
	if l.replicas == 1 {
		return fmt.Sprintf("%d nodes, 1 replica", l.nodes)
	}
	return fmt.Sprintf("%d nodes, %d replicas", l.nodes, l.replicas)
}

// step is the layout's name in -step and in the names of profiles.
func (l layout) step() string { return fmt.Sprintf("%dx%d", l.nodes, l.replicas) }

const (
	defaultShards = 64
	defaultSlots  = 3

	// spreadChunk is the number of blocks in a chunk. It gives the shop as many chunks as a database of 512 times its size has.
	spreadChunk = "256"
	// warmUpRounds write enough that placement heeds the writes; see minWrites in cmd/node/internal/lead.
	warmUpRounds = 2
	// placementDelay covers one measurement of the nodes' usage, and one request of the leader for it.
	placementDelay = 65 * time.Second
)

// spreadRun is a shop that a cluster and two single nodes follow at the same time.
type spreadRun struct {
	*followedShop
	layout
	cluster, single, baseline *servedCluster
	placed                    time.Time // when the leader knows the load
}

// spread measures how the cost of one primary is shared among the nodes of a cluster.
func (b *bench) spread(ctx context.Context) error {
	compareErr := b.compareLayouts(ctx) // its steps have their own time limits
	rolesErr := steps(ctx, b.measureRoles)
	return errors.Join(compareErr, rolesErr)
}

// compareLayouts prepares all layouts before it measures the first, so that they wait for their placement together.
func (b *bench) compareLayouts(ctx context.Context) (err error) {
	var measurements []func(context.Context) error
	for _, l := range layouts {
		if !b.wants(l.step()) {
			continue
		}
		progress("spread: preparing %s", l)
		r := &spreadRun{followedShop: b.newFollowedShop(l.step(), spreadOrders), layout: l}
		defer func() { err = errors.Join(err, r.close()) }()
		if err := steps(ctx, r.prepare); err != nil {
			return fmt.Errorf("%s: %w", l, err)
		}
		measurements = append(measurements, func(ctx context.Context) error {
			failure := r.measureLayout(ctx)
			return errors.Join(failure, r.close())
		})
	}
	return steps(ctx, measurements...)
}

// prepare starts all servers, and shows the cluster the load.
func (r *spreadRun) prepare(ctx context.Context) error {
	old, err := r.baselineBinary(ctx)
	if err != nil {
		return err
	}
	if err := r.start(ctx); err != nil {
		return err
	}
	const chunks = "--segment-blocks=" + spreadChunk
	if r.cluster, err = r.follow(ctx, r.everpage, "cluster", r.nodes, chunks, "--replicas", strconv.Itoa(r.replicas)); err != nil {
		return err
	}
	if r.single, err = r.follow(ctx, r.everpage, "single", 1, chunks); err != nil {
		return err
	}
	if r.baseline, err = r.follow(ctx, old, "baseline", 1, chunks); err != nil {
		return err
	}
	if err := r.cluster.Settled(ctx, defaultShards*r.replicas); err != nil {
		return err
	}
	if err := r.runRounds(ctx, warmUpRounds); err != nil {
		return err
	}
	r.placed = time.Now().Add(r.shortened(placementDelay))
	return nil
}

func (r *spreadRun) measureLayout(ctx context.Context) error {
	if err := retry.Sleep(ctx, time.Until(r.placed)); err != nil {
		return err
	}
	if err := r.cluster.Settled(ctx, defaultShards*r.replicas); err != nil {
		return err
	}
	if err := r.drain(ctx); err != nil {
		return err
	}
	if r.layout == layouts[len(layouts)-1] {
		if err := r.measureRest(ctx); err != nil {
			return err
		}
	}
	return r.measureLoad(ctx)
}

func (r *spreadRun) measureRest(ctx context.Context) error {
	rest, err := r.atRest(ctx)
	if err != nil {
		return err
	}
	members, err := r.membersOf(ctx, r.cluster)
	if err != nil {
		return err
	}
	percent := func(n *served) float64 { return 100 * rest.cpu[n] / rest.seconds }
	var leader float64
	var others series
	for _, m := range members {
		if m.Leader {
			leader = percent(m.node)
		} else {
			others = append(others, percent(m.node))
		}
	}
	r.report.add(fmt.Sprintf("the leader of %d nodes at rest", r.nodes), "≤ 1.5 %", leader <= 1.5,
		fmt.Sprintf("the share of one core during %.0f s, with %d replicas, an object store and an idle primary", rest.seconds, r.replicas),
		of("leader", "%", leader), of("the other nodes", "%", others...), of("a single node", "%", percent(r.single.nodes[0])))
	return nil
}

func (r *spreadRun) measureLoad(ctx context.Context) error {
	load, err := r.during(ctx, "load", func() error {
		if err := r.runRounds(ctx, spreadRounds); err != nil {
			return err
		}
		return r.drain(ctx)
	})
	if err != nil {
		return err
	}
	var cpu series
	for _, n := range r.cluster.nodes {
		cpu = append(cpu, load.cpu[n])
	}
	progress("CPU seconds: %.1f\n%s", cpu, r.cluster.nodes[0].Run(ctx, "node", "list").Stdout)
	busiest, baseline := slices.Max(cpu), load.cpu[r.baseline.nodes[0]]
	note := fmt.Sprintf("%.0f MB of the shop's WAL in %.0f s, until the last upload. All nodes have `--segment-blocks %s`, "+
		"which models a database of many segments", load.wal/1e6, load.seconds, spreadChunk)
	r.report.compare(r.layout.String()+": CPU time of the busiest node", "≤ 0.45×", busiest <= 0.45*baseline, note,
		of("busiest", "s", busiest), of(r.baselineName(), "s", baseline), of("of this release", "s", load.cpu[r.single.nodes[0]]),
		of("the least busy node", "s", slices.Min(cpu)), of("all nodes", "s", cpu.sum()))
	peak, err := r.cluster.peakMiB()
	if err != nil {
		return err
	}
	r.report.add(r.layout.String()+": peak memory of a node", "≤ 512 MiB", peak <= 512, "", of("peak", "MiB", peak))
	return nil
}
