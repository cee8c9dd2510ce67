package main

// This file sets up the part "pages", which measures the page service on clusters of several sizes. Each cluster
// follows a primary of its own with the shop, and its readers read the table of orders. The measurements are in
// pagescluster.go and pagessingle.go.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"everpage/cluster/link"
	"everpage/cluster/pki"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
)

const (
	pagesOrders       = 300_000
	pagesTransactions = 20_000 // of the shop's load, which give the pages a history
	pagesChunkBlocks  = 16     // so that the table has as many chunks as one of a terabyte
	defaultReplicas   = 3
)

// pagesStep is a measurement that -step can select.
type pagesStep struct {
	name    string
	applies func(nodes, largest int) bool
	run     func(*pagesRun, context.Context) error
}

func onAll(int, int) bool               { return true }
func onSingle(nodes, _ int) bool        { return nodes == 1 }
func onSeveral(nodes, _ int) bool       { return nodes > 1 }
func onLargest(nodes, largest int) bool { return nodes == largest }

// pagesSteps run in this order. Only the last changes the orders, so the oracle also holds for reads without an LSN.
var pagesSteps = []pagesStep{
	{"rest", onAll, (*pagesRun).atRest},
	{"ingest", onAll, (*pagesRun).duringIngest},
	{"latest", onLargest, (*pagesRun).withoutLSN},
	{"kill", onSeveral, (*pagesRun).withKills},
	{"cold", onSingle, (*pagesRun).coldPages},
	{"echo", onSingle, (*pagesRun).besideSmallCommits},
	{"heavy", onSingle, (*pagesRun).besideHeavyLoad},
}

// parseClusterSizes parses -pages-nodes. The result is ascending.
func parseClusterSizes(list string) (sizes []int, _ error) {
	for text := range strings.SplitSeq(list, ",") {
		nodes, err := strconv.Atoi(text)
		if err != nil || nodes < 1 {
			return nil, fmt.Errorf("-pages-nodes: %q is not a number of nodes", text)
		}
		sizes = append(sizes, nodes)
	}
	slices.Sort(sizes)
	return slices.Compact(sizes), nil
}

// pagesStepsOn returns the wanted steps that apply to a cluster of a size.
func (b *bench) pagesStepsOn(nodes int) (chosen []pagesStep) {
	for _, step := range pagesSteps {
		if b.wants(step.name) && step.applies(nodes, slices.Max(b.pagesNodes)) {
			chosen = append(chosen, step)
		}
	}
	return chosen
}

// pagesRun is a primary, a cluster that follows it, and the cluster's clients.
type pagesRun struct {
	*bench
	nodes   int
	dir     string
	primary *pgtest.Server
	cluster *servedCluster
	oracle  *pageOracle
	clients []*pageapi.Client
	peak    float64 // the largest resident set so far, in MiB
}

// pageService compares every page, masked, with the primary's file. A wrong one fails the part, and so does a failed read
// unless a node was killed. Readers that share a client share system calls, which favors small clusters. A reader waits
// for each answer, so a stall counts as only one slow read. -binary replaces only the nodes; the client is the
// checkout's.
func (b *bench) pageService(ctx context.Context) error {
	var runs []func(context.Context) error
	for _, nodes := range b.pagesNodes {
		if len(b.pagesStepsOn(nodes)) > 0 {
			r := &pagesRun{bench: b, nodes: nodes, dir: filepath.Join(b.work, "pages")}
			runs = append(runs, r.run)
		}
	}
	if len(runs) == 0 {
		return fmt.Errorf("-step %s: no such step on clusters of %v nodes", b.onlyStep, b.pagesNodes)
	}
	return steps(ctx, runs...)
}

func (r *pagesRun) name() string { return counted(r.nodes, "node") }

func counted(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

func (r *pagesRun) run(ctx context.Context) (err error) {
	progress("pages: %s", r.name())
	defer func() { err = errors.Join(err, r.close()) }()
	for _, prepare := range []func(context.Context) error{r.startPrimary, r.startCluster, r.writeHistory, r.connect} {
		if err := prepare(ctx); err != nil {
			return fmt.Errorf("%s: %w", r.name(), err)
		}
	}
	for _, step := range r.pagesStepsOn(r.nodes) {
		if err := step.run(r, ctx); err != nil {
			return fmt.Errorf("%s, step %s: %w", r.name(), step.name, err)
		}
	}
	if err := r.recordPeak(); err != nil {
		return err
	}
	r.report.add(r.name()+": peak memory of a node", "≤ 512 MiB", r.peak <= 512, "", of("peak", "MiB", r.peak))
	return nil
}

func (r *pagesRun) disconnect() (err error) {
	for _, c := range r.clients {
		err = errors.Join(err, c.Close())
	}
	return err
}

func (r *pagesRun) close() error {
	err := r.disconnect()
	if r.cluster != nil {
		r.cluster.kill()
	}
	if r.primary != nil {
		err = errors.Join(err, r.primary.Close())
	}
	r.oracle = nil // a large heap would make the next run's garbage collections rarer
	return errors.Join(err, os.RemoveAll(r.dir))
}

func (r *pagesRun) recordPeak() error {
	peak, err := r.cluster.peakMiB()
	r.peak = max(r.peak, peak)
	return err
}

func (r *pagesRun) orders() string { return strconv.Itoa(int(pagesOrders * r.share)) }

func (r *pagesRun) startPrimary(ctx context.Context) error {
	primary, err := pgtest.Start(ctx, pgtest.Config{
		Dir: filepath.Join(r.dir, "primary"), InitdbArgs: []string{"--data-checksums"},
		Settings: map[string]string{"shared_buffers": "512MB", "max_wal_size": "2GB", "autovacuum": "off", "max_wal_senders": "30", "max_replication_slots": "30"},
	})
	if err != nil {
		return err
	}
	r.primary = primary
	if _, err := primary.Psql(ctx, "postgres", r.shopLoad.schema, map[string]string{"orders": r.orders()}); err != nil {
		return err
	}
	if _, err := primary.Pgbench(ctx, "-i", "-q"); err != nil {
		return err
	}
	return os.WriteFile(r.shopScript(), []byte(r.shopLoad.load), 0o644)
}

func (r *pagesRun) startCluster(ctx context.Context) (err error) {
	r.cluster, err = r.serveCluster(ctx, r.dir, r.nodes, "--segment-blocks", strconv.Itoa(pagesChunkBlocks))
	if err != nil {
		return err
	}
	if err := r.cluster.nodes[0].call(ctx, nil, "attach", r.primary.URI("postgres"), "--wait"); err != nil {
		return err
	}
	return r.caughtUp(ctx)
}

// caughtUp waits until all replicas are in place and have what the primary has written.
func (r *pagesRun) caughtUp(ctx context.Context) error {
	at, err := quiet(ctx, r.primary)
	if err != nil {
		return err
	}
	if err := r.cluster.Settled(ctx, defaultShards*min(r.nodes, defaultReplicas)); err != nil {
		return err
	}
	return r.cluster.Readable(ctx, at)
}

// writeHistory changes orders, takes the oracle, and leaves the nodes nothing to flush or upload.
func (r *pagesRun) writeHistory(ctx context.Context) (err error) {
	transactions := int(pagesTransactions * r.share / loadClients)
	if err := r.runShop(ctx, "-t", strconv.Itoa(transactions), "--random-seed", fmt.Sprint(r.seed)); err != nil {
		return err
	}
	if r.oracle, err = readOracle(ctx, r.primary, r.shopLoad.table); err != nil {
		return err
	}
	if err := r.caughtUp(ctx); err != nil {
		return err
	}
	return r.upload(ctx)
}

func (r *pagesRun) upload(ctx context.Context) error {
	return r.cluster.nodes[0].call(ctx, nil, "backup", "now")
}

// connect makes the clients. They have a certificate, so they use TLS over TCP, as they would from another machine.
func (r *pagesRun) connect(ctx context.Context) error {
	certificate := filepath.Join(r.dir, "reader.pem")
	if err := r.cluster.nodes[0].call(ctx, nil, "cert", "issue", "bench", "--role", "reader", "--out", certificate); err != nil {
		return err
	}
	dialer, err := link.Access{TLS: pki.Files{Certificate: certificate}}.Dialer()
	if err != nil {
		return err
	}
	for i := range separateReaders.count {
		c, err := pageapi.NewClientWith(strings.Split(r.cluster.Addresses(), ","), dialer)
		if err != nil {
			return err
		}
		r.clients = append(r.clients, c)
		// These reads open the connections, so that no measurement includes the handshakes.
		if err := r.newReader(separateReaders, i).readEach(ctx, r.oracle.evenBlocks(10*r.nodes)); err != nil {
			return err
		}
	}
	return nil
}
