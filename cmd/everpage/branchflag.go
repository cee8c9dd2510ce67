package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"everpage/cluster/command"
	"everpage/cmd/internal/hint"
	"everpage/cmd/target"
	"everpage/pageapi"
)

// --branch takes the name of a branch, or selects a lineage by number or as main. Nodes address a branch as they do a
// source, so a name ends up in g.source, and the commands see only lineages in their own flag.

const branchUsage = "`name` of a branch; a number or main selects a lineage"

// nameOnly annotates the --branch of a command that cannot select a lineage.
const nameOnly = "name-only"

// branchCommands work on a branch, but not on a single lineage.
var branchCommands = []string{
	"info", "bisect", "history list", "retention show", "bench getpage",
	"clone list", "clone start", "clone stop", "clone hydrate", "clone keep", "clone rm",
}

// acceptBranch adds --branch to c and the commands below it. Those that apply only to sources get a hidden flag, so
// that the node explains the mistake.
func (g *globals) acceptBranch(c *cobra.Command) {
	for _, sub := range c.Commands() {
		g.acceptBranch(sub)
	}
	run, listed := c.RunE, slices.Contains(branchCommands, strings.TrimPrefix(c.CommandPath(), "everpage "))
	if run == nil || !listed && !hint.TakesSource(c.CommandPath()) {
		return
	}
	if c.Flags().Lookup("branch") == nil {
		c.Flags().String("branch", "", "`name` of a branch")
		f := c.Flags().Lookup("branch")
		f.Hidden, f.Annotations = !listed, map[string][]string{nameOnly: {}}
	}
	c.RunE = func(cmd *cobra.Command, args []string) (err error) {
		for _, name := range []*string{&g.source, &g.branch} {
			if g.wholeCluster {
				*name, _ = command.BranchID(*name) // it is valid or empty
			} else if *name, err = g.branchID(cmd.Context(), *name); err != nil {
				return err
			}
		}
		if g.branch != "" && !g.wholeCluster { // a clone outlives its branch
			b, err := g.callBranch(cmd.Context(), g.branch, getBranch)
			if err != nil && pageapi.CodeOf(err) != pageapi.Denied { // the command may need fewer privileges
				return err
			}
			if err == nil && !slices.Contains([]string{"", b.Source, b.Name}, g.source) {
				return usageError{fmt.Errorf("branch %q belongs to source %q, not to %q", b.Name, b.Source, g.source)}
			}
		}
		g.source = cmp.Or(g.branch, g.source)
		return run(cmd, args)
	}
}

func isBranchName(name string) bool {
	_, err := command.BranchID(name)
	return err == nil
}

// selectBranch moves a name from --branch to g.branch. The environment and the file cannot name a branch, because that
// would override the source that a standby's restore_command sets there.
func (g *globals) selectBranch(cmd *cobra.Command) error {
	f := cmd.Flags().Lookup("branch")
	if f == nil {
		return nil
	}
	name := f.Value.String()
	switch number, err := target.ParseBranch(name); {
	case number != 0 && g.typed["branch"] && f.Annotations[nameOnly] != nil:
		return fmt.Errorf("%q cannot select a lineage by number", cmd.CommandPath())
	case err == nil, !g.typed["branch"] && f.Annotations[nameOnly] != nil:
		return nil
	case !isBranchName(name):
		return fmt.Errorf("invalid --branch %q: use the name of a branch, the number of a lineage, or main", name)
	case !g.typed["branch"]:
		return fmt.Errorf("only the command line can name a branch with --branch; elsewhere, set the source: EVERPAGE_SOURCE=%s", name)
	case g.typed["source"]:
		g.branch = name
	default:
		g.branch, g.source = name, ""
	}
	f.Changed = false
	return unguarded(f.Value).Set(f.DefValue)
}

// selection returns the flag that selects the same branch or source, whatever the environment of another shell has.
func (g *globals) selection() string {
	if g.branch != "" {
		return " --branch " + g.branch
	} else if g.source != "" {
		return " --source " + g.source
	}
	return ""
}

// currentLabel describes the lineage that nodes report as main. A branch may also have been selected with --source.
func (g *globals) currentLabel(ctx context.Context) string {
	if g.source != "" {
		if b, err := g.callBranch(ctx, g.source, getBranch); err == nil {
			return "branch " + b.Name
		}
	}
	return "main"
}
