package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"time"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/walrestore"
	"everpage/cmd/values"
	"everpage/pageapi"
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

func newWALFetch(g *globals) *cobra.Command {
	var branch string
	wait := time.Minute
	c := &cobra.Command{
		Use:   "fetch NAME PATH",
		Short: "Fetch a WAL file, as the restore_command of a standby or a recovery",
		Long: `Fetch a WAL segment or a timeline's history from the cluster, as the restore_command of any standby or recovery:

  restore_command = 'everpage wal fetch %f "%p"'

The newest segment comes with as much WAL as any node has. WAL that the server already has in pg_wal is never replaced by less.
PostgreSQL runs the command in its data directory, where standby.signal tells the two uses apart:

A standby gets what the reachable nodes have, without waiting for the others. Every failure has exit code 1, so the standby
keeps running and can be promoted. An unfinished segment is written straight to pg_wal, also with exit code 1. It gets no
WAL from beyond a fork that main has taken, unless it sets recovery_target_timeline or --branch names a branch.

For a recovery, and outside of a server, the exit code is 1 only if there is no such file yet, according to all nodes or to
one that streams from the primary. While that is unknown the command retries for as long as --wait says. Any other failure
has exit code 126, upon which PostgreSQL stops instead of opening too early.`,
		Example: `  everpage wal fetch 000000010000000000000003 /srv/wal/000000010000000000000003`,
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			debug.SetTraceback("crash") // a panic ends it by a signal: its usual exit code would mean that the WAL ends here
			number, err := parseBranch(branch)
			if err != nil {
				return err
			}
			client, err := g.client()
			if err != nil {
				return err
			}
			defer client.Close()
			r := walrestore.Request{
				Caller: walrestore.CallerOf(args[1]), Name: args[0], Path: args[1], Wait: wait,
				Fetch: func(ctx context.Context) (pageapi.WALContent, error) { return client.FetchWAL(ctx, number, args[0]) },
				Warn:  func(err error) { fmt.Fprintln(os.Stderr, "everpage: warning:", err) },
			}
			return r.Run(cmd.Context())
		},
	}
	c.Flags().StringVar(&branch, "branch", "main", "branch `number`, or main")
	values.SpanVar(c.Flags(), &wait, "wait", "how `long` to try while nodes do not answer")
	return c
}
