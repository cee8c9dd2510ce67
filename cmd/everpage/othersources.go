package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/sources"
	"everpage/cmd/target"
	"everpage/pageapi"
)

// withoutSourceNote are the commands that take --source, but cover all sources without it or give no answer to a person.
var withoutSourceNote = []string{
	"everpage status", "everpage info", "everpage doctor", "everpage console", "everpage sql", "everpage backup now",
	"everpage verify", "everpage du", "everpage wal fetch",
}

// otherSources lists, while a command runs, the sources that it leaves out because --source is not set.
type otherSources struct {
	start   func() // called whenever the command connects to the implied source
	listing sync.WaitGroup
	names   []string
}

func (o *otherSources) wait() []string {
	if o == nil {
		return nil
	}
	o.listing.Wait()
	return o.names
}

// noteImpliedSource makes c and the commands below it say so if they answer about one of several sources.
func (g *globals) noteImpliedSource(c *cobra.Command) {
	for _, sub := range c.Commands() {
		g.noteImpliedSource(sub)
	}
	run := c.RunE
	if run == nil || !hint.TakesSource(c.CommandPath()) || slices.Contains(withoutSourceNote, c.CommandPath()) {
		return
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if g.source != "" || cmd.ErrOrStderr() == io.Discard {
			return run(cmd, args)
		}
		ctx, cancel := context.WithCancel(cmd.Context())
		defer cancel()
		cluster, others := *g, &otherSources{}
		others.start = sync.OnceFunc(func() {
			others.listing.Go(func() {
				list, _ := cluster.sources(ctx) // a developer may not list them
				names := sources.UsableNames(list)
				if i := slices.Index(names, pageapi.DefaultSource); i >= 0 { // no other is implied among several
					others.names = slices.Delete(names, i, i+1)
				}
			})
		})
		if g.backup != nil {
			others.names = g.backup.OtherSources()
		}
		g.others = others
		err := run(cmd, args)
		if code := exitCode(err); code == exitUsage || code == exitUnreachable {
			cancel()
		}
		if names := others.wait(); len(names) > 0 && ctx.Err() == nil {
			const shown = 8
			if len(names) > shown {
				names = append(names[:shown], fmt.Sprintf("and %d more", len(names)-shown))
			}
			fmt.Fprintf(cmd.ErrOrStderr(), "note: this is about source %s only; select another with --source: %s\n",
				pageapi.DefaultSource, strings.Join(names, ", "))
		}
		return err
	}
}

// otherSourceTimeout bounds each step of a search in a source that the user did not ask about.
const otherSourceTimeout = 3 * time.Second

// A sourceSearch describes what a source has, if anything, and returns the command that shows it.
type sourceSearch func(context.Context, *target.Resolver) (found, command string, err error)

// pointToOtherSources searches the sources that a command leaves out, and names those that have something.
func (g *globals) pointToOtherSources(cmd *cobra.Command, search sourceSearch) {
	ctx, cancel := context.WithTimeout(cmd.Context(), g.timeout)
	defer cancel()
	names, flags := g.others.wait(), g.inheritedFlags(cmd)
	notes := make([]string, len(names))
	var all errgroup.Group
	all.SetLimit(sourcesAtOnce)
	for i, name := range names {
		all.Go(func() error {
			var found, command string
			targets := &target.Resolver{Timeout: min(g.timeout, otherSourceTimeout), NoLeases: true, AllowLag: true, Messages: io.Discard}
			var err error
			if targets.Client, err = g.clientFor(name); err == nil {
				defer targets.Client.Close()
				found, command, err = search(ctx, targets)
			}
			switch {
			case found != "":
				notes[i] = fmt.Sprintf("note: source %s has %s:\n  %s%s --source %[1]s\n", name, found, command, flags)
			case err != nil:
				notes[i] = fmt.Sprintf("note: could not search source %s: %s\n", name, hint.For(name, err.Error()))
			case targets.Staleness() != "":
				notes[i] = fmt.Sprintf("note: found nothing in source %s, but %s\n", name, targets.Staleness())
			}
			return nil
		})
	}
	_ = all.Wait() // the errors are in the notes
	fmt.Fprint(cmd.ErrOrStderr(), strings.Join(notes, ""))
}
