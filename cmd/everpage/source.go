package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/call"
	"everpage/cmd/everpage/internal/sourcelist"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func newSource(g *globals) *cobra.Command {
	c := &cobra.Command{
		Use:   "source",
		Short: "List and remove sources",
		Long: `Manage sources. A source is a PostgreSQL server that the cluster follows, with its history,
retention policy and backup. "everpage attach CONNINFO --source NAME" adds one, and --source selects
it in other commands.`,
		Example: `  everpage attach 'host=billing.example user=replicator' --source billing
  everpage source list`,
	}
	c.AddCommand(newSourceList(g), newSourceRemove(g))
	return c
}

func newSourceList(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the sources with their state, history and nodes",
		Long: `List the sources of the cluster. LAG is how far reads are behind the primary, and HISTORY is the
time between the first and the last recoverable commit. PAGE STORE is summed over the nodes. ARCHIVE
LAG is the age of the oldest commit that the object store lacks, and PROOF that of the last
"everpage prove". Among NODES, an asterisk marks the one that directs the archiving of WAL. A dash
stands for a figure that is not known. What needs attention follows the table.

The exit code is 0 whatever the state of the sources. To check them, use "everpage doctor".`,
		Example: `  everpage source list
  everpage source list -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			resp, err := callAdmin(cmd.Context(), g, pb.AdminServiceClient.ListSources, &pb.ListSourcesRequest{})
			if err != nil {
				return err
			}
			list := sourcelist.New(resp)
			list.Selected = cmp.Or(g.source, list.Selected)
			return g.print(cmd.OutOrStdout(), list, func(w io.Writer) error {
				if len(list.Sources) == 0 {
					_, err := fmt.Fprintf(w, "cluster %s has no sources yet; run \"everpage attach CONNINFO\" to attach a primary\n", list.Cluster)
					return err
				}
				return sourcelist.All.Print(w, list.Sources)
			})
		},
	}
}

// severalSources lists the sources, but none if the cluster has only the default one.
func severalSources(ctx context.Context, c *pageapi.Client) (*pb.ListSourcesResponse, error) {
	return call.Admin(ctx, c, pb.AdminServiceClient.ListSources, &pb.ListSourcesRequest{UnlessSoleDefault: true})
}

// amongSources is the part of a command's JSON output that a cluster with only the default source lacks.
type amongSources struct {
	Source  string              `json:"source,omitempty"`  // that the rest of the output is about
	Sources []sourcelist.Source `json:"sources,omitempty"` // all, if there are others and --source is not set
}

// detail is a command's output about one source.
type detail struct {
	json  any
	table func(io.Writer) error
}

// printSources prints the selected source in detail. Without --source it adds a table of all sources if there are others,
// and prints only that if no source is implied, or the details fail. describe must embed its argument in the JSON.
func (g *globals) printSources(ctx context.Context, c *pageapi.Client, w io.Writer, table sourcelist.Table, describe func(amongSources) (detail, error)) error {
	var all sourcelist.List
	among := amongSources{Source: g.source}
	if g.source == "" {
		resp, err := severalSources(ctx, c)
		if err != nil {
			return err
		}
		all = sourcelist.New(resp)
		among.Source = all.Selected
	}
	if len(all.Sources) > 1 {
		among.Sources = all.Sources
	} else if among.Source == pageapi.DefaultSource {
		among.Source = ""
	}
	printAll := func() error {
		return g.print(w, all, func(w io.Writer) error { return table.Print(w, all.Sources) })
	}
	if len(all.Sources) > 0 && all.Selected == "" {
		return printAll()
	}
	if all.Selected != "" && c.Source() != "" && c.Source() != all.Selected {
		return fmt.Errorf("the implied source has changed from %q to %q; run the command again", c.Source(), all.Selected)
	}
	d, err := describe(among)
	if err != nil {
		if len(all.Sources) > 0 {
			return errors.Join(err, printAll())
		}
		return err
	}
	return g.print(w, d.json, func(w io.Writer) error {
		if err := d.table(w); err != nil || among.Sources == nil {
			return err
		}
		fmt.Fprintf(w, "\nThe above is about source %s; select another with --source.\n\n", among.Source)
		return table.Print(w, among.Sources)
	})
}
