package main

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"everpage/cluster/fsm"
	"everpage/cmd/everpage/internal/backups"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func newBackupNow(g *globals) *cobra.Command {
	var rebuild bool
	cmd := &cobra.Command{
		Use:   "now",
		Short: "Upload everything that the object store lacks, and wait",
		Long: `Upload everything that is not yet in the object store, and wait until the upload is complete.
Unless a source is selected, this covers all sources with their branches, and fails if any fails.

In a cluster, each node uploads its part of the shards, and then the leader uploads the WAL and the
metadata. The command fails if there is no leader, or if a node that holds shards is unreachable or
cannot upload. The reachable nodes still upload their parts.

A cluster that has a backup does not write to an empty object store, because that may be an
unmounted directory or a wrong URL. If the backup is really lost, restart all nodes with the empty
--store and use --rebuild. The nodes then upload all the history that they have.`,
		Example: "  everpage backup now && everpage backup list\n  everpage backup now --rebuild",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			implied, all, err := eachBackup(cmd.Context(), g, func(c *pageapi.Client, s *pb.SourceStatus) (*backups.State, error) {
				state, err := backups.Upload(cmd.Context(), c, fsm.Phase(s.Phase), g.timeout, rebuild)
				if err == nil && state.Warning != "" {
					fmt.Fprintf(cmd.ErrOrStderr(), "warning: source %q: %s\n", s.Name, state.Warning)
				}
				return state, err
			})
			if !all.HasResult() {
				return err
			}
			v := struct {
				*backups.State
				Sources backups.Outcomes[backups.State] `json:"sources"`
			}{implied, all}
			return errors.Join(err, g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return all.Write(w, writeBackups) }))
		},
	}
	cmd.Flags().BoolVar(&rebuild, "rebuild", false, "accept an empty object store after the backup was lost, and upload everything again")
	return cmd
}
