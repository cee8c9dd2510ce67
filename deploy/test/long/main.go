// Command long runs the long tests, which shares.go lists. It is run from the repository's root, by make long and
// make ci-long. Arguments after the flags go to the tests.
package main

import (
	"cmp"
	"crypto/sha256"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"everpage/deploy/postgres"
)

var (
	suite   = flag.String("suite", "", "the suite or share to run; without -ci, an empty name lists them")
	ci      = flag.Bool("ci", false, "run the slices that CI takes; the commit chooses them unless -suite does")
	major   = flag.Int("major", 0, "with -ci: the major version of PostgreSQL; 0: the commit chooses it")
	since   = flag.String("since", "HEAD", "with -ci: add the shares of the code that changed after this commit")
	minutes = flag.Int("minutes", 0, "with -ci: start an optional share only if it is expected to end within this time")
)

func main() {
	flag.Parse()
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "long:", err)
		os.Exit(1)
	}
}

func run() error {
	slow, err := slowShares(os.DirFS("."))
	if err != nil {
		return err
	}
	all := slices.Concat(shares, slow)
	switch {
	case *ci:
		return runSlices(all)
	case *suite != "":
		return runSuite(all)
	default:
		list(all)
		return nil
	}
}

func list(all []share) {
	fmt.Printf("Choose a suite or a share with make long SUITE=NAME.\n\n%-13s%-18s%s\n", "SUITE", "SHARE", "MINUTES IN CI")
	for _, s := range all {
		fmt.Printf("%-13s%-18s%d\n", s.suite, s.name, s.minutes)
	}
}

func runSuite(all []share) error {
	found, err := find(all, *suite)
	if err != nil {
		return err
	}
	var r results
	for _, s := range found {
		r.run("make long SUITE="+s.name, s.fullCommands(flag.Args()))
	}
	return r.err()
}

func runSlices(all []share) error {
	deadline := time.Now().Add(time.Duration(*minutes) * time.Minute)
	commit, err := git("rev-parse", "HEAD")
	if err != nil {
		return err
	}
	random := rand.New(rand.NewChaCha8(sha256.Sum256([]byte(commit))))
	version := cmp.Or(*major, postgres.Oldest+random.IntN(postgres.Newest-postgres.Oldest+1))
	if version < postgres.Oldest || version > postgres.Newest {
		return fmt.Errorf("the major version must be %d to %d", postgres.Oldest, postgres.Newest)
	}
	changed, err := git("diff", "--name-only", *since, "--", ".", ":!*_test.go")
	if err != nil {
		return err
	}
	required, optional := choose(all, random, strings.Split(changed, "\n"))
	if *suite != "" {
		optional = nil
		required, err = find(all, *suite)
		if err != nil {
			return err
		}
	}

	var r results
	run := func(s share) {
		r.run(fmt.Sprintf("make ci-long SHARE=%s MAJOR=%d", s.name, version), s.sliceCommands(version, flag.Args()))
	}
	for _, s := range required {
		run(s)
	}
	var omitted []string
	for _, s := range optional {
		if time.Until(deadline) < time.Duration(s.minutes)*time.Minute {
			omitted = append(omitted, s.name)
			continue
		}
		run(s)
	}
	if len(omitted) > 0 {
		fmt.Printf("No time was left for these shares: %s\n", strings.Join(omitted, ", "))
	}
	return r.err()
}

func git(args ...string) (string, error) {
	cmd := exec.Command("git", args...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("git %s: %w", args[0], err)
	}
	return strings.TrimSpace(string(out)), nil
}

// results collects the failures of a run, so that one share's failure does not hide another's.
type results struct {
	failed []string
}

// run runs the commands of one share, up to the first that fails. The title is the make command that repeats it.
func (r *results) run(title string, commands []command) {
	fmt.Printf("-- %s\n", title)
	began := time.Now()
	outcome := "passed"
	for _, c := range commands {
		cmd := exec.Command(c[0], c[1:]...)
		cmd.Stdout = os.Stdout
		cmd.Stderr = os.Stderr
		if err := cmd.Run(); err != nil {
			outcome = fmt.Sprintf("failed (%v)", err)
			r.failed = append(r.failed, title)
			break
		}
	}
	fmt.Printf("-- %s %s after %s\n", title, outcome, time.Since(began).Round(time.Second))
}

func (r *results) err() error {
	if len(r.failed) == 0 {
		return nil
	}
	return fmt.Errorf("to repeat what failed:\n  %s", strings.Join(r.failed, "\n  "))
}
