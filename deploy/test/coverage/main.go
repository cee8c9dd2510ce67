// Command coverage runs workloads on every PostgreSQL major under a pairwise covering array of settings. It compares the
// pages that redo produces with the after-images in the WAL and with the data directories of the stopped servers, and
// reports the coverage by record type. A corpus is removed once it is verified.
//
// A journal outside the repository records each run. A run that passed is repeated only on a newer minor release. The
// totals for each release are published in results.json, from which the coverage page is generated.
//
// The published totals also have "-runs 1" on each other minor release, and "-seed 1400017" and its counterparts on the
// majors with nine rows, which wrap the commit timestamps around a third time.
//
// With the argument "newest" it does one run on each release that the package sources currently offer, and lists record
// forms that it has not seen before.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"everpage/chunk/verify"
	"everpage/deploy/postgres"
	"everpage/deploy/test/internal/runstate"
	"everpage/wal/pg"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	run, args := command, os.Args[1:]
	if len(args) > 0 && args[0] == "newest" {
		run, args = newest, args[1:]
	}
	if err := run(ctx, args, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "coverage:", err)
		os.Exit(1)
	}
}

type options struct {
	majors  []int
	release string
	runs    int
	budget  time.Duration
	journal string
	results string
	page    string
	forms   string
	dir     string
	only    bool
	verbose bool
	seed    int64
}

func command(ctx context.Context, args []string, out io.Writer) error {
	o := options{}
	f := flag.NewFlagSet("coverage", flag.ContinueOnError)
	majors := f.String("majors", allMajors(), "PostgreSQL majors")
	f.StringVar(&o.release, "release", "", "minor release of the servers of one major, which fetch.sh knows or has installed; empty: the newest that is pinned")
	f.IntVar(&o.runs, "runs", 0, "runs of each major, those in the journal included; 0: one for each row of its array")
	f.DurationVar(&o.budget, "budget", 0, "start no run that would not be done by then; 0: no limit")
	f.StringVar(&o.journal, "journal", "", "file that records each run (default: in the cache directory)")
	f.StringVar(&o.results, "results", "deploy/test/coverage/results.json", "file with the published totals of each release")
	f.StringVar(&o.page, "page", "deploy/test/coverage/results.md", "Markdown file to generate from the totals")
	f.StringVar(&o.forms, "forms", formsFile, "file that gets the forms of records that are new")
	f.StringVar(&o.dir, "dir", "", "where corpora are made and removed; one that fails is kept. Empty: a temporary directory")
	f.BoolVar(&o.only, "page-only", false, "generate the page without running anything")
	f.Int64Var(&o.seed, "seed", 0, "do this one run, also if it is in the journal")
	f.BoolVar(&o.verbose, "v", false, "tell each step")
	if err := f.Parse(args); err != nil {
		return err
	}
	var err error
	if o.majors, err = parseMajors(*majors); err != nil {
		return err
	}
	published, err := readResults(o.results)
	if err != nil {
		return err
	}
	if o.only {
		return os.WriteFile(o.page, []byte(render(published)), 0o644)
	}
	if o.journal, err = runstate.Path(ctx, o.journal, "coverage.jsonl"); err != nil {
		return err
	}
	fmt.Fprintf(out, "progress is recorded in %s; delete it to start over\n", o.journal)
	return errors.Join(runAll(ctx, o, out), publish(o, published))
}

// formsFile is the inventory of what records look like.
const formsFile = "deploy/test/coverage/forms.txt"

func allMajors() string {
	var names []string
	for _, m := range pg.Majors() {
		names = append(names, fmt.Sprint(m))
	}
	return strings.Join(names, ",")
}

func parseMajors(list string) (majors []int, err error) {
	for m := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(m)
		if err != nil {
			return nil, fmt.Errorf("majors: %w", err)
		}
		majors = append(majors, n)
	}
	return majors, nil
}

// publish merges the journal into the published results and regenerates the page.
func publish(o options, published results) error {
	entries, err := readJournal(o.journal)
	if err != nil {
		return err
	}
	merged := published.merge(entries)
	return errors.Join(merged.write(o.results), os.WriteFile(o.page, []byte(render(merged)), 0o644))
}

// runAll goes through the plans of all majors side by side. It goes on after a run that went wrong, and says so in the end.
func runAll(ctx context.Context, o options, out io.Writer) error {
	if o.dir == "" {
		dir, err := os.MkdirTemp("", "everpage-coverage-")
		if err != nil {
			return err
		}
		o.dir = dir
		defer os.Remove(dir) // empty unless a run went wrong
	}
	entries, err := readJournal(o.journal)
	if err != nil {
		return err
	}
	known, err := readInventory(o.forms)
	if err != nil {
		return err
	}
	releases, err := servers(ctx, o)
	if err != nil {
		return err
	}
	began := time.Now()
	var longest time.Duration
	var wrong []string
	for _, p := range plans(o) {
		p.Release = o.release
		if o.seed == 0 && slices.ContainsFunc(entries, func(e *entry) bool { return e.Seed == p.Seed && e.release() == releases[p.Major] && e.ok() }) {
			continue
		}
		if o.budget > 0 && time.Since(began)+longest > o.budget {
			fmt.Fprintln(out, "the budget is used up")
			break
		}
		start := time.Now()
		e, seen, err := p.execute(ctx, filepath.Join(o.dir, strconv.FormatInt(p.Seed, 10)), func(step string) {
			if o.verbose {
				fmt.Fprintf(out, "%s %d: %s\n", time.Now().UTC().Format(time.TimeOnly), p.Seed, step)
			}
		})
		if ctx.Err() != nil {
			return errors.Join(context.Cause(ctx), os.RemoveAll(filepath.Join(o.dir, strconv.FormatInt(p.Seed, 10))))
		}
		if err != nil {
			wrong = append(wrong, fmt.Sprintf("%s: %v", p, err))
			fmt.Fprintf(out, "FAILED %s: %v\n", p, err)
		}
		if e == nil {
			continue
		}
		longest = max(longest, time.Since(start))
		e.Seconds = int(time.Since(start).Seconds())
		fmt.Fprintf(out, "%s: %d records, %d pages with images, %d in %d directories, %d mismatches, %d s\n",
			p, e.Records, e.Compared, e.Final, e.Stops, e.Mismatches, e.Seconds)
		known.add(p.Major, seen)
		if err := errors.Join(appendJournal(o.journal, e), known.write(o.forms)); err != nil {
			return err
		}
	}
	if len(wrong) > 0 {
		return fmt.Errorf("%d runs went wrong: %s", len(wrong), strings.Join(wrong, "; "))
	}
	return nil
}

// servers finds which minor releases the majors' servers are.
func servers(ctx context.Context, o options) (map[int]string, error) {
	releases := map[int]string{}
	for _, major := range o.majors {
		bin, err := postgres.FetchRelease(ctx, major, o.release)
		if err != nil {
			return nil, err
		}
		if releases[major], err = postgres.Release(ctx, bin); err != nil {
			return nil, err
		}
	}
	return releases, nil
}

// plans are the runs of all majors: those of seldom changed pages, of states and the large one of each, then the first of the workloads of each, then the second.
func plans(o options) []plannedRun {
	if o.seed != 0 {
		return []plannedRun{plan(int(o.seed/seedsPerMajor), int(o.seed%seedsPerMajor))}
	}
	var all []plannedRun
	for _, major := range o.majors {
		all = append(all, plan(major, pagesFrom))
	}
	for _, major := range o.majors {
		all = append(all, plan(major, statesFrom), plan(major, largeFrom))
	}
	for i := 0; ; i++ {
		before := len(all)
		for _, major := range o.majors {
			n := o.runs
			if n == 0 {
				n = len(array(factors(major)))
			}
			if i < n {
				all = append(all, plan(major, i))
			}
		}
		if len(all) == before {
			return all
		}
	}
}

// execute makes the corpus, looks at the forms of its records and verifies it. The entry is nil if verification ended early. What went wrong stays in dir.
func (p plannedRun) execute(ctx context.Context, dir string, log func(step string)) (*entry, forms, error) {
	if err := os.RemoveAll(dir); err != nil {
		return nil, nil, err
	}
	c, err := makeCorpus(ctx, dir, p, log)
	if err != nil {
		return nil, nil, fmt.Errorf("corpus: %w (kept in %s)", err, dir)
	}
	log("forms")
	seen, err := formsOf(c.wal)
	if err != nil {
		return nil, nil, fmt.Errorf("forms: %w (kept in %s)", err, dir)
	}
	maps.Copy(seen, c.server)
	o := verify.Options{Base: c.base, WAL: c.wal, Final: c.final, Store: filepath.Join(dir, "store")}
	for _, s := range c.stops {
		o.Stops = append(o.Stops, verify.Stop{Dir: s})
	}
	log("verify")
	report, err := verify.Run(ctx, o)
	if err != nil {
		return nil, seen, fmt.Errorf("verify: %w (kept in %s)", err, dir)
	}
	e := newEntry(p, c, report)
	if !e.ok() {
		return e, seen, fmt.Errorf("%s (kept in %s)", e.Failed, dir)
	}
	return e, seen, os.RemoveAll(dir)
}

func newEntry(p plannedRun, c *corpus, r *verify.Report) *entry {
	e := &entry{
		Major: p.Major, Seed: p.Seed, Settings: p.settings(), Server: c.version,
		Records: r.Records, Compared: r.Compared, Mismatches: r.Mismatches, Types: map[string]typeEntry{}, Forms: map[string]typeEntry{},
	}
	for _, f := range append(r.Stops, r.Final) {
		if f != nil {
			e.Final += f.Pages
			e.Objects += f.Objects
			e.Stops++
		}
	}
	for name, t := range r.Types {
		e.Types[name] = typeEntry{Records: t.Records, Pages: t.Pages, Mismatches: t.Mismatches, Stops: t.Stops}
	}
	for name, t := range r.Forms {
		e.Forms[name] = typeEntry{Records: t.Records, Pages: t.Pages, Mismatches: t.Mismatches, Stops: t.Stops}
	}
	if !r.OK() {
		text := fmt.Sprintf("%d mismatches, %d damaged pages, damaged in the base %q, unknown %q, broken invariants %q", r.Mismatches, r.Damaged,
			r.DamagedInBase, r.Unknown, r.Violations)
		for _, m := range r.Found[:min(len(r.Found), 5)] {
			text += fmt.Sprintf("; %+v", m)
		}
		e.Failed = text
	}
	return e
}
