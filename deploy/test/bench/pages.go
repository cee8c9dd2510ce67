package main

// This file sets up the part "pages", which measures the page service on clusters of several sizes. Each cluster
// follows a primary of its own with the shop, and its readers read the table of orders. The measurements are in
// pagescluster.go and pagessingle.go.

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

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

// pagesStep is a measurement that -pages-steps can select.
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

// pagesChoice is what the flags select of the part.
type pagesChoice struct {
	nodes []int // ascending, since the single node is the baseline of the others
	steps []string
}

func pagesFlags() *pagesChoice {
	c := &pagesChoice{nodes: []int{1, 3, 6, 12}}
	for _, step := range pagesSteps {
		c.steps = append(c.steps, step.name)
	}
	flag.Func("pages-nodes", "comma-separated `sizes` of the clusters in the part pages (default 1,3,6,12)", c.setNodes)
	flag.Func("pages-steps", "comma-separated `steps` of the part pages (default "+strings.Join(c.steps, ",")+")", c.setSteps)
	return c
}

func (c *pagesChoice) setNodes(list string) error {
	c.nodes = nil
	for text := range strings.SplitSeq(list, ",") {
		nodes, err := strconv.Atoi(text)
		if err != nil || nodes < 1 {
			return fmt.Errorf("%q is not a number of nodes", text)
		}
		c.nodes = append(c.nodes, nodes)
	}
	slices.Sort(c.nodes)
	c.nodes = slices.Compact(c.nodes)
	return nil
}

func (c *pagesChoice) setSteps(list string) error {
	c.steps = strings.Split(list, ",")
	for _, name := range c.steps {
		if !slices.ContainsFunc(pagesSteps, func(s pagesStep) bool { return s.name == name }) {
			return fmt.Errorf("there is no step %q", name)
		}
	}
	return nil
}

// stepsOn returns the chosen steps that apply to a cluster of a size.
func (c *pagesChoice) stepsOn(nodes int) (chosen []pagesStep) {
	for _, step := range pagesSteps {
		if slices.Contains(c.steps, step.name) && step.applies(nodes, slices.Max(c.nodes)) {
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

	single map[readers]*readFigures // of the single node at rest; all runs share it
}

func (b *bench) pageService(ctx context.Context) error {
	single := map[readers]*readFigures{}
	var runs []func(context.Context) error
	for _, nodes := range b.pagesChoice.nodes {
		if len(b.pagesChoice.stepsOn(nodes)) > 0 {
			r := &pagesRun{bench: b, nodes: nodes, dir: filepath.Join(b.work, "pages"), single: single}
			runs = append(runs, r.run)
		}
	}
	if len(runs) == 0 {
		return errors.New("none of -pages-steps applies to a cluster of -pages-nodes")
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

// scaled shortens a duration by -share.
func (r *pagesRun) scaled(d time.Duration) time.Duration { return time.Duration(float64(d) * r.share) }

func (r *pagesRun) run(ctx context.Context) (err error) {
	progress("pages: %s", r.name())
	defer func() { err = errors.Join(err, r.close()) }()
	for _, prepare := range []func(context.Context) error{r.startPrimary, r.startCluster, r.writeHistory, r.connect} {
		if err := prepare(ctx); err != nil {
			return fmt.Errorf("%s: %w", r.name(), err)
		}
	}
	for _, step := range r.pagesChoice.stepsOn(r.nodes) {
		if err := step.run(r, ctx); err != nil {
			return fmt.Errorf("%s, step %s: %w", r.name(), step.name, err)
		}
	}
	if err := r.recordPeak(); err != nil {
		return err
	}
	r.report.add(r.name()+": peak memory of a node", "≤ 512 MiB", r.peak <= 512, 0, "", of("peak", "MiB", r.peak))
	return nil
}

func (r *pagesRun) close() (err error) {
	for _, c := range r.clients {
		err = errors.Join(err, c.Close())
	}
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
	r.cluster, err = r.serveCluster(ctx, r.everpage, r.dir, r.nodes, "--segment-blocks", strconv.Itoa(pagesChunkBlocks))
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
	for range separateReaders.count {
		c, err := pageapi.NewClientWith(strings.Split(r.cluster.Addresses(), ","), dialer)
		if err != nil {
			return err
		}
		r.clients = append(r.clients, c)
	}
	return nil
}
