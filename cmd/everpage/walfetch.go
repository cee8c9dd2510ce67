package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"time"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/call"
	"everpage/cmd/everpage/internal/walrestore"
	"everpage/cmd/internal/values"
	"everpage/cmd/target"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal"
)

// The exit codes of wal fetch. PostgreSQL takes every code up to 125 for a missing file, and stops at a higher one.
const (
	exitNoFile      = 1
	exitFetchFailed = 126
)

// fetchExitCode is the exit code of wal fetch for any error, including those in its flags. A standby never opens because
// a file is missing, so no error has to stop it.
func fetchExitCode(err error) int {
	if errors.Is(err, walrestore.ErrMissing) || walrestore.CallerIn(".").Role == walrestore.Standby {
		return exitNoFile
	}
	return exitFetchFailed
}

// checkSourceExists tells a missing source from a missing file, after which a recovery would open for writing. Its error
// never has the code NotFound.
func checkSourceExists(ctx context.Context, client *pageapi.Client) error {
	_, err := call.Admin(ctx, client, pb.AdminServiceClient.ListShards, &pb.ListShardsRequest{}) // any call about one source will do
	if pageapi.CodeOf(err) == pageapi.NotFound {
		return pageapi.Errorf(pageapi.Invalid, "%w", err)
	}
	return err
}

// checkDefaultNotRemoved keeps a restore_command that names no source from switching to the one that remains.
func checkDefaultNotRemoved(ctx context.Context, g *globals) error {
	list, err := g.sources(ctx)
	if err == nil && len(list) > 0 && list[0].Name == pageapi.DefaultSource {
		return pageapi.Errorf(pageapi.Invalid, "source %q was removed; specify a source with --source", pageapi.DefaultSource)
	}
	return err
}

func newWALFetch(g *globals) *cobra.Command {
	var branch string
	wait := time.Minute
	c := &cobra.Command{
		Use:   "fetch NAME PATH",
		Short: "Fetch a WAL file; for use as restore_command",
		Long: `Fetch a WAL segment or timeline history file from the cluster. Use it as the restore_command of any
standby or archive recovery:

  restore_command = 'everpage wal fetch %f "%p"'

In a cluster with several sources, add --source. An unknown or removed source is a failure, not a
missing file.

The latest segment contains as much WAL as any node has received. WAL that the server already has in
pg_wal is never replaced by a shorter copy. PostgreSQL runs the command in its data directory, where
standby.signal distinguishes two cases.

A standby receives what the reachable nodes have, without waiting for the others. Every failure has
exit code 1, so the standby keeps running and can be promoted. A partial segment is written directly
to pg_wal, also with exit code 1. A standby receives no WAL of the old timeline past a point where
main has forked, unless it sets recovery_target_timeline or --branch specifies a lineage.

In archive recovery, and outside a server, the exit code is 1 only if the file does not exist yet,
as confirmed by all nodes or by one that streams from the primary. Until that is known, the command
retries for up to --wait. Any other failure has exit code 126, which makes PostgreSQL stop instead
of ending recovery too early.`,
		Example: `  everpage wal fetch 000000010000000000000003 /srv/wal/000000010000000000000003`,
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			debug.SetTraceback("crash") // a panic ends it by a signal: its usual exit code would mean that the WAL ends here
			number, err := target.ParseBranch(branch)
			if err != nil {
				return err
			}
			client, err := g.client()
			if err != nil {
				return err
			}
			defer client.Close()
			caller := walrestore.CallerOf(args[1])
			r := walrestore.Request{
				Caller: caller, Name: args[0], Path: args[1], Wait: wait,
				Fetch: func(ctx context.Context) (pageapi.WALContent, error) {
					content, err := client.FetchWAL(ctx, number, args[0])
					if g.source == "" && client.Source() != "" && client.Source() != pageapi.DefaultSource {
						if err := checkDefaultNotRemoved(ctx, g); err != nil {
							return pageapi.WALContent{}, err
						}
					}
					if pageapi.CodeOf(err) == pageapi.NotFound && caller.Role != walrestore.Standby && args[0] != wal.HistoryName(1) {
						err = cmp.Or(checkSourceExists(ctx, client), err)
					}
					return content, err
				},
				Warn: func(err error) { fmt.Fprintln(os.Stderr, "everpage: warning:", err) },
			}
			return r.Run(cmd.Context())
		},
	}
	c.Flags().StringVar(&branch, "branch", "main", "`number` of a lineage, or main")
	values.SpanVar(c.Flags(), &wait, "wait", "`duration` for which to retry while nodes do not respond")
	return c
}
