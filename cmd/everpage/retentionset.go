package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/retain"
	"everpage/cmd/target"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func newRetentionSet(g *globals) *cobra.Command {
	var yes bool
	var keep retain.Flags
	c := &cobra.Command{
		Use:   "set [DURATION|BYTES|forever] [--daily N] [--monthly N] [--wal DURATION]",
		Short: "Set how much history is kept, by time or by WAL size",
		Long: `Keep history for a period of time, for an amount of WAL, or forever (the default of a new cluster).
Older history is deleted from the nodes and the object store, and reading it fails with exit code 4.

History is kept longer while a restore, a standby clone or a branch needs it, or until it has been
uploaded to the object store. Other clones retain only the page versions at their own LSN.

A month is 30 days and a year is 365 days. 1m is one minute. 1M is ambiguous and is rejected: write
1min, '1 month' or 1MB.

--daily and --monthly also keep the state at the end of the last N days and months that had a commit
(see "everpage keep"). --wal keeps the WAL itself in the object store, for "everpage wal fetch".
Whatever is left out keeps its value, and 0 turns a flag off.

If the new policy deletes history, points or WAL, the command first prints which. When its input and
output are both terminals, it also asks for confirmation, unless --yes is specified. A change takes
effect immediately. History that was about to be deleted is kept if the new policy covers it.

The policy applies to all lineages of the history of the attached primary, or of the one attached
last. Older histories are kept in full until "everpage history drop" deletes them.`,
		Example: `  everpage retention set 7d
  everpage retention set '1 month' --yes
  everpage retention set 7d --daily 30 --monthly 12
  everpage retention set --wal 7d
  everpage retention set 100GB
  everpage retention set forever`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			req, err := keep.Request(cmd.Flags(), args)
			if err != nil {
				return usageError{err}
			}
			if err := g.pinSource(cmd.Context()); err != nil {
				return err
			}
			var deletion retain.Deletion
			err = g.withClient(cmd.Context(), func(ctx context.Context, c *pageapi.Client) (err error) {
				deletion, err = retain.Prepare(ctx, c, req, func() *time.Location {
					zones, _ := target.AskPrimaryZones(ctx, c)
					return zones.Session
				})
				return err
			})
			if err != nil {
				return err
			}
			if err := announceDeletion(cmd, g, deletion.Notice(), yes); err != nil {
				return fmt.Errorf("retention is unchanged: %w", err)
			}
			resp, err := callBackup(cmd.Context(), g, pb.BackupServiceClient.SetRetention, req)
			if err != nil {
				return err
			}
			retain.Warn(cmd.ErrOrStderr(), resp.Warning)
			v := struct {
				retain.Policy
				Oldest pg.LSN `json:"oldest_lsn"`
				retain.Deletion
			}{retain.PolicyOf(resp.Seconds, resp.WalBytes, resp.Keep), pg.LSN(resp.HorizonLsn), deletion}
			text := "retention is " + v.Window()
			if v.Oldest != 0 {
				text += "; the history of main will start at " + v.Oldest.String()
			}
			return g.printf(cmd.OutOrStdout(), v, "%s\n%s", text, v.Details())
		},
	}
	c.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation before history is deleted")
	keep.Add(c.Flags())
	return c
}

// announceDeletion prints what is about to be deleted, if anything. On a terminal it fails unless the user agrees.
func announceDeletion(cmd *cobra.Command, g *globals, notice string, yes bool) error {
	if notice == "" {
		return nil
	}
	if g.source != "" {
		notice = fmt.Sprintf("Source %q: %s", g.source, notice)
	}
	if yes || !interactive(cmd) {
		fmt.Fprintln(cmd.ErrOrStderr(), notice)
		return nil
	}
	fmt.Fprintln(cmd.OutOrStdout(), notice)
	return confirmOrCancel(cmd, "Delete it? This cannot be undone.")
}

// confirmOrCancel asks a question. Ctrl-C ends the wait for the answer.
func confirmOrCancel(cmd *cobra.Command, question string) error {
	answered := make(chan error, 1)
	go func() { answered <- confirm(cmd.InOrStdin(), cmd.OutOrStdout(), question) }()
	select {
	case err := <-answered:
		return err
	case <-cmd.Context().Done():
		return cmd.Context().Err()
	}
}
