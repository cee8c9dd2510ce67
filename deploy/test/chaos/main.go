// Command chaos kills, stops, cuts off and fills up the nodes of real clusters that follow a real PostgreSQL under load, and looks on: readers hold every page
// against what it was and against what the stopped primary has, a client's log says which commits returned, and what nodes agree on is checked for
// contradictions. It needs root, for networks of its own; nothing of the machine's own is touched.
package main

import (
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

	"everpage/deploy/test/internal/runstate"
	"everpage/deploy/test/pgtest"
)

func main() {
	binary := flag.String("binary", "bin/everpage", "the everpage binary")
	injections := flag.Int("injections", 20, "of each kind of fault")
	fewer := flag.Int("fewer", 5, "of each kind that is repeated with two replicas or on seven nodes")
	nodes := flag.Int("nodes", 0, "only clusters of this size: 3 or 7")
	seed := flag.Uint64("seed", uint64(time.Now().UnixNano()%1_000_000), "of all that is random")
	kinds := flag.String("kinds", "", "only these, separated by commas")
	shards := flag.Int("shards", 64, "of each cluster")
	resume := flag.Bool("resume", false, "skip the kinds that have passed with at least as many injections, according to the journal")
	var to files
	flag.StringVar(&to.journal, "journal", "", "file that records progress for -resume (default: in the cache directory)")
	flag.StringVar(&to.results, "results", "", "JSON file in which to publish the outcome of each kind; its other kinds are kept")
	flag.StringVar(&to.page, "page", "", "Markdown file to generate from -results")
	pageOnly := flag.Bool("page-only", false, "generate -page without injecting faults")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var err error
	switch {
	case to.page != "" && to.results == "":
		err = errors.New("-page requires -results")
	case *pageOnly:
		err = to.writePage()
	default:
		o := options{binary: *binary, seed: *seed, shards: *shards, commit: commit(ctx), shape: shape{nodes: *nodes}}
		err = errors.Join(runAll(ctx, o, *injections, *fewer, *kinds, to, *resume), to.writePage())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "chaos:", err)
		stop()
		os.Exit(1)
	}
}

// commit names the code, "" where that is not known.
func commit(ctx context.Context) string {
	out, err := exec.CommandContext(ctx, "git", "rev-parse", "--short", "HEAD").Output()
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(out))
}

// runAll injects all kinds of fault into clusters of each shape, or of the size in the options. A cluster that did not
// survive one is left as it is; another goes on with the next.
func runAll(ctx context.Context, o options, injections, fewer int, only string, to files, resume bool) error {
	var err error
	if o.binary, err = filepath.Abs(o.binary); err != nil {
		return err
	}
	if to.journal, err = runstate.Path(ctx, to.journal, "chaos.json"); err != nil {
		return err
	}
	journal, err := openJournal(to.journal)
	if err != nil {
		return err
	}
	published, err := openJournal(to.results)
	if err != nil {
		return err
	}
	record := func(out outcome) error { return errors.Join(journal.add(out), published.add(out)) }
	o.logf = func(format string, args ...any) { fmt.Printf(format+"\n", args...) }
	bad, all := 0, 0
	chosen := slices.DeleteFunc(slices.Clone(shapes), func(s shape) bool { return o.nodes != 0 && s.nodes != o.nodes })
	if len(chosen) == 0 {
		return fmt.Errorf("-nodes must be %d or %d", nodeCount, largeCount)
	}
	for _, s := range chosen {
		for _, b := range plan(s, injections, fewer, only) {
			o.shape, o.injections = s, b.injections
			o.kinds = nil
			for _, k := range b.kinds {
				if !resume || !journal.has(k, s, b.injections) {
					o.kinds = append(o.kinds, k)
				}
			}
			for len(o.kinds) > 0 {
				outcomes, err := oneCluster(ctx, o, record)
				for _, out := range outcomes {
					all++
					if !out.ok() {
						bad++
					}
				}
				if err != nil {
					return err
				}
				o.kinds = o.kinds[len(outcomes):]
				if ctx.Err() != nil {
					return context.Cause(ctx)
				}
			}
		}
	}
	if bad > 0 {
		return fmt.Errorf("%d of %d kinds of fault failed", bad, all)
	}
	return nil
}

// oneCluster injects kinds into one cluster until one is not survived.
func oneCluster(ctx context.Context, o options, record func(outcome) error) ([]outcome, error) {
	dir, err := pgtest.TempDir("", "everpage-chaos-")
	if err != nil {
		return nil, err
	}
	o.dir = dir
	fmt.Printf("%d nodes, %d replicas, seed %d, in %s\n", o.nodes, o.replicas, o.seed, dir)
	var kept error
	o.each = func(out outcome) { kept = errors.Join(kept, record(out)) }
	outcomes, err := chaos(ctx, o)
	if len(outcomes) == 0 && err == nil {
		err = errors.New("nothing was injected")
	}
	return outcomes, errors.Join(err, kept)
}

// batch is what is injected into one cluster.
type batch struct {
	injections int // of each kind
	kinds      []string
}

// plan tells which kinds are injected how often into a cluster. Those that the first shape has too are injected less.
func plan(s shape, injections, fewer int, only string) []batch {
	first, again := batch{injections: injections}, batch{injections: fewer}
	for _, k := range kindsFor(s) {
		switch {
		case only != "" && !slices.Contains(strings.Split(only, ","), k):
		case s != shapes[0] && slices.Contains(kindsFor(shapes[0]), k):
			again.kinds = append(again.kinds, k)
		default:
			first.kinds = append(first.kinds, k)
		}
	}
	return slices.DeleteFunc([]batch{first, again}, func(b batch) bool { return b.injections == 0 || len(b.kinds) == 0 })
}
