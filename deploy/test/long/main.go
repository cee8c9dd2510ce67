// Command long runs the long tests, which shares.go lists, and the release check. It is run from the repository's root,
// by make long and make release-check. Arguments after the flags go to the tests of a suite.
package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

var (
	suite   = flag.String("suite", "", "the suite or share to run in full; an empty name lists them")
	release = flag.String("check-after", "", "run the check for the release that follows this one")
	repeat  = flag.String("parts", "", `with -check-after: run only these parts, separated by commas, even if they have passed; or "all"`)
)

func main() {
	flag.Parse()
	if err := run(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, "long:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	slow, err := slowShares(os.DirFS("."))
	if err != nil {
		return err
	}
	all := slices.Concat(slow, shares)
	switch {
	case *release != "":
		return runReleaseCheck(ctx, releaseParts(all), *release, *repeat)
	case *suite != "":
		return runSuite(all)
	default:
		list(all)
		return nil
	}
}

func list(all []share) {
	fmt.Printf("A share is a group of long tests, and a suite a group of shares. make long SUITE=NAME runs either in full.\n\n%-14s%-21s%s\n", "SUITE", "SHARE", "MINUTES IN THE RELEASE CHECK")
	for _, s := range all {
		fmt.Printf("%-14s%-21s%d\n", s.suite, s.name, s.minutes)
	}
}

// runSuite continues after a failure, so that one share's failure does not hide another's.
func runSuite(all []share) error {
	found, err := find(all, *suite)
	if err != nil {
		return err
	}
	var failures []string
	for _, s := range found {
		title := "make long SUITE=" + s.name
		fmt.Printf("-- %s\n", title)
		began := time.Now()
		result := passed
		var output bytes.Buffer
		if err := execute(s.fullCommands(flag.Args()), io.MultiWriter(os.Stdout, &output)); err != nil {
			fmt.Print(failureSummary(output.String()))
			fmt.Println(err)
			result = failed
			failures = append(failures, title)
		}
		fmt.Printf("-- %s %s after %s\n", title, result, time.Since(began).Round(time.Second))
	}
	if len(failures) > 0 {
		return fmt.Errorf("to repeat what failed:\n  %s", strings.Join(failures, "\n  "))
	}
	return nil
}

// execute runs commands up to the first that fails.
func execute(commands []command, output io.Writer) error {
	for _, c := range commands {
		cmd := exec.Command(c[0], c[1:]...)
		cmd.Stdout = output
		cmd.Stderr = output
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("%s: %w", c[0], err)
		}
	}
	return nil
}
