package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"everpage/deploy/test/internal/runstate"
)

// check is a release check, which can take several invocations.
type check struct {
	parts   []part
	journal journal
	commit  func() (string, error) // names the code that a part is about to test
	output  io.Writer
}

const resultsPage = "deploy/test/long/results.md"

func runReleaseCheck(ctx context.Context, parts []part, lastRelease, selection string) error {
	dir, err := runstate.Path(ctx, "", "release-check-after-"+lastRelease)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	j := journal{page: resultsPage, logs: dir, lastRelease: lastRelease, parts: parts}
	c := check{parts: parts, journal: j, commit: currentCommit, output: os.Stdout}
	return c.run(selection)
}

// currentCommit marks the commit if any tracked file but the table has changed.
func currentCommit() (string, error) {
	commit, err := exec.Command("git", "rev-parse", "--short=8", "HEAD").Output()
	if err != nil {
		return "", fmt.Errorf("git rev-parse: %w", err)
	}
	changes, err := exec.Command("git", "status", "--porcelain", "--untracked-files=no", "--", ":(exclude)"+resultsPage).Output()
	if err != nil {
		return "", fmt.Errorf("git status: %w", err)
	}
	name := strings.TrimSpace(string(commit))
	if len(changes) > 0 {
		name += ".changed"
	}
	return name, nil
}

// run runs the selected parts, or without a selection those that have not passed. Either way, it fails unless all
// parts have passed in the end.
func (c check) run(selection string) error {
	parts := c.parts
	if selection != "" {
		var err error
		parts, err = c.selected(selection)
		if err != nil {
			return err
		}
		if err := c.reset(parts); err != nil {
			return err
		}
	}
	for _, p := range parts {
		if err := c.attempt(p); err != nil {
			return err
		}
	}
	return c.report()
}

func (c check) selected(selection string) ([]part, error) {
	if selection == "all" {
		return c.parts, nil
	}
	var names []string
	for _, p := range c.parts {
		names = append(names, p.name)
	}
	var parts []part
	for name := range strings.SplitSeq(selection, ",") {
		i := slices.Index(names, name)
		if i < 0 {
			return nil, fmt.Errorf("no part is named %q; the parts are: %s", name, strings.Join(names, ", "))
		}
		parts = append(parts, c.parts[i])
	}
	return parts, nil
}

// reset discards results before any part is repeated, so that they do not count after an interruption.
func (c check) reset(parts []part) error {
	for _, p := range parts {
		r, err := c.journal.read(p)
		if err != nil {
			return err
		}
		if err := c.journal.write(p, record{Result: notRun, Failures: r.Failures}); err != nil {
			return err
		}
	}
	return nil
}

// attempt runs a part unless it has passed. The part's own failure is recorded, and is not an error.
func (c check) attempt(p part) error {
	r, err := c.journal.read(p)
	if err != nil {
		return err
	}
	if r.Result == passed {
		return nil
	}
	commit, err := c.commit()
	if err != nil {
		return err
	}
	r = record{Result: interrupted, Commit: commit, Failures: r.Failures}
	if err := c.journal.write(p, r); err != nil {
		return err
	}
	log, err := os.Create(c.journal.logPath(p, r))
	if err != nil {
		return err
	}
	defer log.Close()

	fmt.Fprintf(c.output, "-- %s, with its output in %s\n", p.name, log.Name())
	began := time.Now()
	r.Result = passed
	if err := execute(p.commands, log); err != nil {
		fmt.Fprintln(log, err)
		r.Result = failed
		r.Failures++
	}
	r.Duration = time.Since(began).Round(time.Second)
	fmt.Fprintf(c.output, "-- %s %s after %s\n", p.name, r.Result, r.Duration)
	return c.journal.write(p, r)
}

// report prints the table of all parts, and fails if any has not passed.
func (c check) report() error {
	table := tabwriter.NewWriter(c.output, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nPART\tMAJOR\tRESULT\tCOMMIT\tTIME\tFAILED ATTEMPTS")
	remaining := 0
	for _, p := range c.parts {
		r, err := c.journal.read(p)
		if err != nil {
			return err
		}
		if r.Result != passed {
			remaining++
		}
		fmt.Fprintln(table, strings.Join(cells(p, r), "\t"))
	}
	if err := table.Flush(); err != nil {
		return err
	}
	if remaining > 0 {
		return fmt.Errorf(`%d of %d parts have not passed; "make release-check" runs them, and the logs are in %s`, remaining, len(c.parts), c.journal.logs)
	}
	fmt.Fprintf(c.output, "All %d parts have passed at the commits above. \"make release-check PARTS=all\" starts over.\n", len(c.parts))
	return nil
}
