package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"everpage/cluster/command"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/sources"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// refuseSource are the commands that would do more than --source suggests.
var refuseSource = []string{
	"everpage backup copy", "everpage backup forget-copy",
	"everpage node drain", "everpage node remove", "everpage node force-new-cluster", "everpage cluster set",
	"everpage cert revoke", "everpage cert init", "everpage cert rotate-ca", "everpage cert rotate-gossip",
}

// checkSource checks the value of --source, and that the command can honor it.
func (g *globals) checkSource(cmd *cobra.Command) error {
	switch {
	case g.source == "":
		return nil
	case slices.Contains(refuseSource, cmd.CommandPath()), cmd.CommandPath() == "everpage serve" && !cmd.Flags().Changed("sql"):
		return fmt.Errorf("%q affects all sources, so --source cannot be used with it", cmd.CommandPath())
	case cmd.Flag("branch") != nil && !cmd.Flag("branch").Hidden && isBranchName(g.source):
		return nil
	}
	return command.CheckSourceName(g.source)
}

// hint makes the commands that a text suggests act on the source or branch of this one.
func (g *globals) hint(text string) string {
	if g.branch != "" {
		return hint.ForBranch(g.branch, text)
	}
	return hint.For(g.source, text)
}

// ofSource completes a prompt or a notice. It is empty unless a source was named or pinned.
func (g *globals) ofSource() string {
	if g.source == "" {
		return ""
	}
	return fmt.Sprintf(" of source %q", g.source)
}

// clientFor connects to one source, whatever --source says. The caller closes the client.
func (g *globals) clientFor(source string) (*pageapi.Client, error) {
	c, err := g.client()
	if err == nil {
		c.UseSource(source)
	}
	return c, err
}

// sources is sources.List with a client of its own.
func (g *globals) sources(ctx context.Context) ([]*pb.SourceStatus, error) {
	c, err := g.clientFor(pageapi.DefaultSource)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, g.timeout)
	defer cancel()
	return sources.List(ctx, c)
}

// pinSource makes an implied source explicit, so that what a command shows and what it then deletes are of the same one.
// It changes nothing in a cluster that has only the default source.
func (g *globals) pinSource(ctx context.Context) error {
	if g.source != "" {
		return nil
	}
	list, err := g.sources(ctx)
	switch names := sources.UsableNames(list); {
	case len(list) > 1 && slices.Contains(names, pageapi.DefaultSource):
		g.source = pageapi.DefaultSource
	case len(names) == 1 && names[0] != pageapi.DefaultSource:
		g.source = names[0]
	}
	return err
}

// completeSource offers the names of the sources to a shell.
func (g *globals) completeSource(cmd *cobra.Command, _ []string, begun string) ([]cobra.Completion, cobra.ShellCompDirective) {
	if g.complete(cmd) != nil { // for --server and the certificate
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	list, _ := g.sources(cmd.Context())
	return slices.DeleteFunc(sources.UsableNames(list), func(name string) bool { return !strings.HasPrefix(name, begun) }), cobra.ShellCompDirectiveNoFileComp
}
