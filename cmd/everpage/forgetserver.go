package main

import (
	"github.com/spf13/cobra"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func newForgetServer(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "forget-server ADDRESS",
		Short: "Forget the replication slots on a server that is gone",
		Long: `Stop trying to drop the cluster's replication slots on a former primary, and stop reporting them.
Use this if the server is gone for good. ADDRESS is as "everpage doctor" prints it.`,
		Example: "  everpage cluster forget-server db1.example:5432",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			resp, err := callAdmin(cmd.Context(), g, pb.AdminServiceClient.ForgetServer, &pb.ForgetServerRequest{Address: args[0]})
			if err != nil {
				return err
			}
			return g.printf(cmd.OutOrStdout(), resp, "the slots on %s are forgotten; if the server returns, run this on it:\n  %s\n", args[0], resp.Sql)
		},
	}
}
