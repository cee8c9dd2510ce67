package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/wal/retry"
)

// This file measures the cost of each role, which is a duty that some nodes have and others lack. A role costs the difference
// between two nodes that differ in little else. These follow one primary:
//
//   - three single nodes: one with an object store, one without, and one without that commits wait for;
//   - a small cluster, in which every node has a slot;
//   - a large cluster, in which each node with a slot feeds fedByEach others.
//
// The clusters have no object store and one replica of a single shard, so all their nodes but one store no pages.

const fedByEach = 2

// roleCost is CPU time, in seconds. That for a commit and for a GB excludes what the same time at rest would have cost.
type roleCost struct {
	Rest   float64 `json:"per_second_at_rest"`
	Commit float64 `json:"per_commit"`
	GB     float64 `json:"per_gb"`
}

func (c roleCost) plus(d roleCost) roleCost {
	return roleCost{c.Rest + d.Rest, c.Commit + d.Commit, c.GB + d.GB}
}

// beyond returns by how much c exceeds d. No role saves time, so a negative difference is noise.
func (c roleCost) beyond(d roleCost) roleCost {
	return roleCost{max(0, c.Rest-d.Rest), max(0, c.Commit-d.Commit), max(0, c.GB-d.GB)}
}

func (c roleCost) times(factor float64) roleCost {
	return roleCost{c.Rest * factor, c.Commit * factor, c.GB * factor}
}

// roleCosts are the results. The first three are whole nodes, and the others are what a role adds to a node.
type roleCosts struct {
	Single roleCost `json:"single"` // with all pages and uploads
	Slot   roleCost `json:"slot"`   // without either
	Fed    roleCost `json:"fed"`    // without either

	Feeding     roleCost `json:"feeding"` // of one node
	Leading     roleCost `json:"leading"` // of three nodes
	Member      roleCost `json:"member"`  // leading one more
	Synchronous roleCost `json:"synchronous"`
	Pages       roleCost `json:"pages"`   // one replica of all
	Uploads     roleCost `json:"uploads"` // of all WAL and pages
}

// pageless are the nodes of a cluster that store no pages. The leader has a slot, but is not among withSlot.
type pageless struct {
	leader        *served
	withSlot, fed []*served
}

// rolesRun is the followers, and the periods in which they were measured.
type rolesRun struct {
	*followedShop
	single, storeless, synchronous, small, large *servedCluster

	load, commits, rest period
}

func (b *bench) measureRoles(ctx context.Context) (err error) {
	if !b.wants("roles") {
		return nil
	}
	progress("spread: the cost of each role")
	r := &rolesRun{followedShop: b.newFollowedShop("roles", spreadOrders)}
	defer func() { err = errors.Join(err, r.close()) }()
	for _, step := range []func(context.Context) error{r.start, r.startFollowers, r.drain, r.measureCosts} {
		if err := step(ctx); err != nil {
			return fmt.Errorf("roles: %w", err)
		}
	}
	return nil
}

func (r *rolesRun) startFollowers(ctx context.Context) (err error) {
	if _, err := r.primary.Pgbench(ctx, "-i", "-q"); err != nil {
		return err
	}
	if r.small, err = r.followWithOneShard(ctx, "small", defaultSlots); err != nil {
		return err
	}
	if r.large, err = r.followWithOneShard(ctx, "large", defaultSlots*(1+fedByEach)); err != nil {
		return err
	}
	if r.single, err = r.follow(ctx, r.everpage, "single", 1); err != nil {
		return err
	}
	if r.storeless, err = r.follow(ctx, r.everpage, "storeless", 1, withoutStore); err != nil {
		return err
	}
	if r.synchronous, err = r.follow(ctx, r.everpage, "synchronous", 1, withoutStore, "--node", "awaited"); err != nil {
		return err
	}
	_, err = r.primary.SQL(ctx, "postgres", "alter system set synchronous_standby_names = 'awaited'", "select pg_reload_conf()")
	return err
}

// followWithOneShard starts a cluster whose last node has all pages.
func (r *rolesRun) followWithOneShard(ctx context.Context, name string, nodes int) (*servedCluster, error) {
	c, err := r.follow(ctx, r.everpage, name, nodes, withoutStore, "--shards", "1", "--replicas", "1")
	if err != nil {
		return nil, err
	}
	if err := c.Settled(ctx, 1); err != nil {
		return nil, err
	}
	members, err := r.membersOf(ctx, c)
	if err != nil {
		return nil, err
	}
	for _, m := range members[:nodes-1] {
		if m.Full == 0 {
			continue
		}
		if err := c.nodes[0].call(ctx, nil, "shard", "move", "0", nodeName(nodes-1), "--from", m.Name); err != nil {
			return nil, err
		}
	}
	return c, c.Settled(ctx, 1)
}

// pagelessOf sorts the nodes of a cluster. It fails if the shard or the leadership has moved, since their costs are mixed then.
func (r *rolesRun) pagelessOf(ctx context.Context, c *servedCluster) (pageless, error) {
	members, err := r.membersOf(ctx, c)
	if err != nil {
		return pageless{}, err
	}
	members = members[:len(members)-1]
	if slices.ContainsFunc(members, func(m member) bool { return m.Full+m.Joining > 0 }) {
		return pageless{}, errors.New("the shard has left the last node")
	}
	if !members[0].Leader || !members[0].hasSlot {
		return pageless{}, errors.New("the first node has lost the lead or its slot; repeat on an idle machine")
	}
	p := pageless{leader: members[0].node}
	for _, m := range members[1:] {
		if m.hasSlot {
			p.withSlot = append(p.withSlot, m.node)
		} else {
			p.fed = append(p.fed, m.node)
		}
	}
	return p, nil
}

func (r *rolesRun) commitCount() int { return int(15 * smallCommitRate * r.share) }

func (r *rolesRun) measurePeriods(ctx context.Context) (err error) {
	r.load, err = r.during(ctx, "load", func() error {
		if err := r.runRounds(ctx, spreadRounds); err != nil {
			return err
		}
		if err := warmPgbench(ctx, r.primary); err != nil { // its page images belong to this period
			return err
		}
		return r.finish(ctx)
	})
	if err != nil {
		return err
	}
	r.commits, err = r.during(ctx, "commits", func() error {
		if err := smallCommits(ctx, r.primary, r.commitCount()); err != nil {
			return err
		}
		return r.finish(ctx)
	})
	if err != nil {
		return err
	}
	r.rest, err = r.atRest(ctx)
	return err
}

// finish drains the nodes, and lets those without an object store write their pages, too.
func (r *rolesRun) finish(ctx context.Context) error {
	flushed := time.Now().Add(r.flushDelay())
	if err := r.drain(ctx); err != nil {
		return err
	}
	return retry.Sleep(ctx, time.Until(flushed))
}

// meanCost returns the cost of nodes that have the same roles.
func (r *rolesRun) meanCost(nodes ...*served) (mean roleCost) {
	for _, n := range nodes {
		rest := r.rest.cpu[n] / r.rest.seconds
		work := func(p period) float64 { return max(0, p.cpu[n]-rest*p.seconds) }
		own := roleCost{Rest: rest, Commit: work(r.commits) / float64(r.commitCount()), GB: work(r.load) / (r.load.wal / 1e9)}
		mean = mean.plus(own.times(1 / float64(len(nodes))))
	}
	return mean
}

func (r *rolesRun) measureCosts(ctx context.Context) error {
	if err := r.measurePeriods(ctx); err != nil {
		return err
	}
	small, err := r.pagelessOf(ctx, r.small)
	if err != nil {
		return err
	}
	large, err := r.pagelessOf(ctx, r.large)
	if err != nil {
		return err
	}
	slot, feeder := r.meanCost(small.withSlot...), r.meanCost(large.withSlot...)
	single, storeless := r.meanCost(r.single.nodes...), r.meanCost(r.storeless.nodes...)
	leading := r.meanCost(small.leader).beyond(slot)
	r.report.Parts[len(r.report.Parts)-1].Roles = &roleCosts{
		Single:      single,
		Slot:        slot,
		Fed:         r.meanCost(large.fed...),
		Feeding:     feeder.beyond(slot).times(1.0 / fedByEach),
		Leading:     leading,
		Member:      r.meanCost(large.leader).beyond(feeder.plus(leading)).times(1.0 / (defaultSlots * fedByEach)),
		Synchronous: r.meanCost(r.synchronous.nodes...).beyond(storeless),
		Pages:       storeless.beyond(slot),
		Uploads:     single.beyond(storeless),
	}
	return nil
}
