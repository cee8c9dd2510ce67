package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/call"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func newDetach(g *globals) *cobra.Command {
	var force, abandon bool
	c := &cobra.Command{
		Use:   "detach",
		Short: "Detach the primary and drop the replication slots",
		Long: `Stop streaming WAL from the primary, and drop the cluster's replication slots on it and on former
primaries. If a server is unreachable, the command names it and prints the SQL that drops them.

The history is kept, and a later "everpage attach" resumes it. To delete it, use
"everpage history drop".`,
		Example: "  everpage detach",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			resp, err := detach(cmd.Context(), g, force, abandon)
			if err != nil {
				return err
			}
			return g.print(cmd.OutOrStdout(), resp, func(w io.Writer) error {
				printDetached(w, resp)
				return nil
			})
		},
	}
	c.Flags().BoolVar(&force, "force", false, "detach even if the nodes are synchronous standbys of the primary; its commits will then hang")
	abandonMountsFlag(c, &abandon)
	c.Flags().Lookup("abandon-mounts").Usage = "detach even if mounts that keep their --disk limit as a primary can then evict no more pages"
	return c
}

func detach(ctx context.Context, g *globals, force, abandon bool) (*pb.DetachResponse, error) {
	client, err := g.client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return call.Admin(ctx, client, pb.AdminServiceClient.Detach, &pb.DetachRequest{KeepData: true, Force: force, AbandonMounts: abandon})
}

func printDetached(w io.Writer, resp *pb.DetachResponse) {
	for _, s := range resp.DroppedSlots {
		fmt.Fprintf(w, "dropped slot %s\n", s)
	}
	if resp.Message != "" {
		fmt.Fprintln(w, resp.Message)
	}
	if resp.Sql != "" {
		fmt.Fprintf(w, "run this on each server named above; otherwise the slots retain WAL until its disk is full:\n  %s\n", resp.Sql)
	}
}
