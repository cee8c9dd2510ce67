package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"everpage/deploy/test/pgtest"
)

// sizes are what the two modes differ in. Bytes of WAL are lower bounds.
type sizes struct {
	runs        int // of everything that is repeated; medians are reported
	smallScale  int // pgbench's, of the database whose WAL is mostly small records
	smallWAL    int64
	imageScale  int // of the one whose WAL is mostly images
	imageWAL    int64
	nodeScale   int // of the database that a node follows
	nodeWAL     int64
	lostScale   int // of the database whose node is lost
	readSeconds int // each measurement of page reads

	share float64 // of the full size of the lasting loads

	cloneScale     int // of the largest database that clones are made of
	cloneRelations int

	shopOrders   int // rows of the table whose changes are read
	shopAccident int // rows that are undone
	shopWAL      int64

	jobTransactions int // of the smaller runaway job

	idleSources   int
	idleFor       time.Duration // that they are measured; they are left alone for twice as long before
	spreadSources int           // on six nodes

	manyBranches int // that sleep, and wakes of one

	mount mountSizes
}

var (
	full = sizes{runs: 5, smallScale: 5, smallWAL: 512 << 20, imageScale: 40, imageWAL: 1 << 30, nodeScale: 140, nodeWAL: 2 << 30, lostScale: 70, readSeconds: 5, cloneScale: 100, cloneRelations: 30_000,
		shopOrders: 3_700_000, shopAccident: 1_000_000, shopWAL: 5e9, jobTransactions: 10_000, share: 1, idleSources: 50, idleFor: 50 * time.Second, spreadSources: 12, manyBranches: 1000,
		mount: mountSizes{orders: 2_000_000, largeOrders: 20_000_000, duration: time.Minute}}
	quick = sizes{runs: 3, smallScale: 2, smallWAL: 96 << 20, imageScale: 10, imageWAL: 192 << 20, nodeScale: 10, nodeWAL: 160 << 20, lostScale: 10, readSeconds: 2, cloneScale: 20, cloneRelations: 3000,
		shopOrders: 100_000, shopAccident: 30_000, shopWAL: 100e6, jobTransactions: 500, share: 0.1, idleSources: 10, idleFor: 10 * time.Second, spreadSources: 4, manyBranches: 20,
		mount: mountSizes{orders: 20_000, largeOrders: 200_000, duration: 6 * time.Second}}
)

// part is a group of measurements that can be run, and is stored, on its own.
type part struct {
	name  string
	title string
	run   func(*bench, context.Context) error
	// target is the make target of a part that needs so much time, disk or memory that it runs only on request.
	target string
}

// parts lists all parts in the order in which they run and appear on the page.
var parts = []part{
	{name: "cost", title: "A lasting load", run: (*bench).cost},
	{name: "wide", title: "Wide rows and bulk loads", run: (*bench).wide},
	{name: "growth", title: "Ten times the size", run: (*bench).growth, target: "bench-growth"},
	{name: "small", title: "A burst of small records", run: func(b *bench, ctx context.Context) error { return b.recovery(ctx, smallRecords) }},
	{name: "images", title: "A burst of page images", run: func(b *bench, ctx context.Context) error { return b.recovery(ctx, imageHeavy) }},
	{name: "node", title: "Cached pages", run: (*bench).node},
	{name: "pages", title: "The page service", run: (*bench).pageService},
	{name: "spread", title: "More nodes", run: (*bench).spread},
	{name: "latency", title: "The latency of commits", run: (*bench).latency},
	{name: "rereplicate", title: "Re-replication", run: (*bench).rereplicate},
	{name: "sources", title: "Many sources", run: (*bench).sources},
	{name: "clones", title: "Clones", run: (*bench).clones},
	{name: "mounts", title: "Primaries and replicas on mounts", run: (*bench).mounts},
	{name: "replica", title: "A small replica", run: (*bench).replica},
	{name: "primary", title: "A primary on a small disk", run: (*bench).day},
	{name: "flush", title: "Commits of a primary on the nodes", run: (*bench).flush},
	{name: "slots", title: "Logical slots of a primary on the nodes", run: (*bench).slots},
	{name: "failover", title: "Failover", run: (*bench).failover},
	{name: "reader", title: "A reader of a small primary", run: (*bench).reader},
	{name: "moves", title: "A hundred moves", run: (*bench).moves},
	{name: "miss", title: "A missed page", run: (*bench).miss},
	{name: "rows", title: "Changes and undo", run: (*bench).rows},
	{name: "deleted", title: "An emptied table", run: (*bench).deleted},
	{name: "job", title: "A runaway job", run: (*bench).job},
	{name: "nofuse", title: "An undo without FUSE", run: (*bench).withoutFUSE},
	{name: "import", title: "Importing a backup", run: (*bench).importBackup},
	{name: "store", title: "A backup without its nodes", run: (*bench).fromStore},
	{name: "branches", title: "Branches", run: (*bench).branches},
	{name: "scale", title: "Commands on a large database", run: (*bench).scale, target: "bench-scale"},
	{name: "files", title: "The files of terabytes", run: (*bench).files, target: "bench-files"},
	{name: "outgrow", title: "A database of a hundred times its disk", run: (*bench).outgrow, target: "bench-outgrow"},
	{name: "large", title: "Clones of a large database", run: (*bench).largeClones, target: "bench-large"},
}

type bench struct {
	sizes
	work     string // directory for everything big
	everpage string // the binary under test
	self     string // this program, for the other end of the echo
	report   report
	release  string // minor release of PostgreSQL
	seed     int64

	profiles string // directory for CPU profiles of the node, or empty
	fixtures string // directory that keeps the large node of the part files, or empty

	pagesNodes      []int // sizes of the clusters in the part pages
	shopLoad        workload
	onlyStep        string // empty: all
	largeScale      int    // pgbench scale of the large part
	measureUncached bool   // also measure clones whose pages are not in memory
}

func main() {
	if len(os.Args) == 3 && os.Args[1] == echoArg {
		exit(serveEcho(os.Args[2]))
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	exit(run(ctx))
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

func run(ctx context.Context) (err error) {
	isQuick := flag.Bool("quick", false, "use small sizes and 3 runs, which takes minutes instead of hours")
	runs := flag.Int("runs", 0, "number of repetitions of each measurement (default 5, 3 with -quick)")
	only := flag.String("only", "", "comma-separated parts: cost, wide, growth, ingest (small and images), node, pages, spread, latency, rereplicate, "+
		"sources, clones, mounts, replica, primary, flush, slots, failover, reader, moves, miss, rows, deleted, job, nofuse, import, store, branches, scale, files, outgrow, large (default: all but growth, scale, files, outgrow and large)")
	binary := flag.String("binary", "", "everpage binary to measure (default: build this checkout)")
	share := flag.Float64("share", 0, "`fraction` of the full size and duration of the parts cost, wide, growth, pages, spread, latency, primary, reader, moves, miss, nofuse, import, store and files (default 1, 0.1 with -quick)")
	profiles := flag.String("profiles", "", "`directory` for CPU profiles of the node in those parts, named PART-STEP-*.pprof")
	fixtures := flag.String("fixtures", "", "`directory` that keeps the large node of the part files for later runs")
	work := flag.String("dir", "", "directory for databases and WAL, tens of GB in a full run (default: a temporary one)")
	large := flag.Int("clone-scale", 1000, "pgbench `scale` of the large part; 1000 is 15 GB")
	shopDir := flag.String("shop", "", "`directory` with other versions of shop.sql and shop.pgbench, the database and the load of the parts cost, growth, rows, job, nofuse, import and store")
	seed := flag.Int64("seed", time.Now().UnixNano()%1_000_000, "seed for pgbench and for the choice of pages")
	against := flag.String("against", "", "directory with the results.json of an earlier run to compare with")
	out := flag.String("out", "", "directory whose results.json receives the measured parts; its other parts are kept")
	page := flag.String("page", "", "Markdown file to generate from the results in -out")
	pageOnly := flag.Bool("page-only", false, "generate -page without measuring")
	onlyStep := flag.String("step", "", "`name` of the only step to measure: asynchronous, synchronous, reload or readable in the part latency; "+
		"rest, ingest, latest, kill, cold, echo or heavy in the part pages; "+
		"6 or 12 (nodes) in the part spread; loopback or delay in the part flush; small, large or one (node, at the large size) in the part primary")
	mount := mountFlags()
	pagesNodes := flag.String("pages-nodes", "1,3,6,12", "comma-separated `sizes` of the clusters in the part pages")
	flag.Parse()
	switch {
	case *page != "" && *out == "":
		return errors.New("-page requires -out")
	case *pageOnly && *page == "":
		return errors.New("-page-only requires -page")
	case *share < 0:
		return errors.New("-share must be positive")
	case *pageOnly:
		return writePage(*page, *out)
	}
	chosen := slices.DeleteFunc(slices.Clone(parts), func(p part) bool { return p.target != "" })
	if *only != "" {
		if chosen, err = choose(strings.Split(*only, ",")); err != nil {
			return err
		}
	}
	var baseline *report
	if *against != "" {
		if baseline, err = readReport(*against); err != nil {
			return err
		}
	}
	b := &bench{sizes: full, seed: *seed, largeScale: *large, profiles: *profiles, fixtures: *fixtures}
	b.onlyStep = *onlyStep
	if b.shopLoad, err = readShop(*shopDir); err != nil {
		return err
	}
	if *isQuick {
		b.sizes = quick
	}
	if *runs > 0 {
		b.runs = *runs
	}
	if b.pagesNodes, err = parseClusterSizes(*pagesNodes); err != nil {
		return err
	}
	b.mount = mount.or(b.mount)
	b.share = cmp.Or(*share, b.share)
	if b.self, err = os.Executable(); err != nil {
		return err
	}
	if b.work, err = pgtest.TempDir(*work, "everpage-bench-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(b.work)) }()
	info, err := describeRun(ctx, b, *binary)
	if err != nil {
		return err
	}
	b.release = info.Postgres
	if b.everpage, err = b.install(ctx, *binary); err != nil {
		return err
	}
	info.WithoutProfile = builtWithoutProfile(b.everpage)

	err = b.measure(ctx, info, chosen)
	err = errors.Join(err, b.report.write(os.Stdout))
	if baseline != nil {
		err = errors.Join(err, writeLines(os.Stdout, b.report.moved(baseline)))
	}
	if *out != "" {
		err = errors.Join(err, b.report.save(*out))
	}
	if *page != "" {
		err = errors.Join(err, writePage(*page, *out))
	}
	return err
}

// choose picks parts by their names, in the order of a whole run.
func choose(names []string) (chosen []part, err error) {
	if i := slices.Index(names, "ingest"); i >= 0 {
		names = append(slices.Delete(slices.Clone(names), i, i+1), "small", "images")
	}
	for _, p := range parts {
		if slices.Contains(names, p.name) {
			chosen = append(chosen, p)
		}
	}
	for _, name := range names {
		if !slices.ContainsFunc(parts, func(p part) bool { return p.name == name }) {
			err = errors.Join(err, fmt.Errorf("-only %s: no such part", name))
		}
	}
	return chosen, err
}

// measure runs the given parts. A part that fails keeps the rows it has produced, and the other parts still run. A part
// that is interrupted is discarded, so that it does not replace stored results.
func (b *bench) measure(ctx context.Context, info runInfo, parts []part) (failed error) {
	for _, p := range parts {
		began := time.Now()
		last := len(b.report.Parts)
		b.report.Parts = append(b.report.Parts, section{Part: p.name, Run: info})
		err := p.run(b, ctx)
		if ctx.Err() != nil {
			b.report.Parts = b.report.Parts[:last]
			return errors.Join(failed, fmt.Errorf("%s: %w", p.name, context.Cause(ctx)))
		}
		if err == nil && b.onlyStep != "" && b.report.Parts[last].empty() {
			err = fmt.Errorf("-step %s: no such step", b.onlyStep)
		}
		took := time.Since(began).Round(time.Second)
		if err != nil {
			b.report.Parts[last].Failed = err.Error()
			failed = errors.Join(failed, fmt.Errorf("%s: %w", p.name, err))
			progress("%s failed after %s: %v", p.name, took, err)
			continue
		}
		progress("%s took %s", p.name, took)
	}
	return failed
}

// wants reports whether any of these steps of a part is to be measured.
func (b *bench) wants(steps ...string) bool {
	return b.onlyStep == "" || slices.Contains(steps, b.onlyStep)
}

// install puts a binary into the work directory, where the servers' user can run it, and returns its path there. Without
// a given binary it builds this checkout.
func (b *bench) install(ctx context.Context, binary string) (string, error) {
	path := filepath.Join(b.work, "everpage")
	cmd := exec.CommandContext(ctx, "go", "build", "-o", path, "everpage/cmd/everpage")
	if binary != "" {
		cmd = exec.CommandContext(ctx, "cp", "--", binary, path)
	}
	if text, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("%s: %w: %s", cmd, err, text)
	}
	return path, nil
}

func progress(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "%s "+format+"\n", append([]any{time.Now().Format(time.TimeOnly)}, args...)...)
}
