package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/call"
	"everpage/cmd/everpage/internal/prepare"
	"everpage/cmd/internal/sources"
	"everpage/pageapi"
	"everpage/pageapi/attachwait"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

type attachFlags struct {
	wait, dryRun, script, newHistory, fromStandby bool

	passwordFile string
	accept       string
	allowFrom    []string
}

func newAttach(g *globals) *cobra.Command {
	var a attachFlags
	c := &cobra.Command{
		Use:   "attach CONNINFO",
		Short: "Attach a primary and start recording its history",
		Long: `Attach a primary: create a physical replication slot on it, import one base backup, then stream its
WAL.

CONNINFO is a libpq connection URI or keyword/value string. The nodes connect to the primary, not
this command. PGHOST, PGPORT, PGUSER, PGPASSWORD, PGSSLMODE, PGPASSFILE and PGSERVICE are therefore
read from the node's environment, and files such as sslcert and sslkey from the node's disk. They
must be present on every node.

With --from-standby, CONNINFO names one hot standby. The slots, the base backup and all connections
are then on that server, and the primary is never contacted. The nodes follow the standby through
failovers and its own promotion. Attaching the primary later continues the same history.

A cluster follows one primary for each source. If --source names a source that does not exist, the
command creates it, with its own history, retention and slots. A name has up to 40 of the characters
a-z, 0-9, _ and -, and starts with a letter. All nodes must run a release that supports sources. The
first such source ends the 24 hours after an upgrade in which nodes can be downgraded.

Attaching a different server, or one that was upgraded with pg_upgrade, starts a new history. The
old history is kept. If you attach the old server again, its history resumes, provided that the
server still has the WAL written in the meantime.

The nodes follow a promoted standby by themselves, but not every restore. Attaching such a server
alone accepts it. If it is on a host that is attached already, --accept does so without CONNINFO,
and keeps the other hosts, except with --new-history. The command prints the commits of main that
the server lacks.

The command returns as soon as the cluster has recorded the primary. With --wait it returns when
pages can be read.

--dry-run changes nothing. It checks privileges, pg_hba.conf, settings, disk space and whether the
history can be resumed, and fails if attaching would fail. It also prints a psql script with what
the server lacks: the role, its grants, a line in pg_hba.conf and a limit for the slots. With
--script it prints only that, and succeeds even if the role does not exist yet. A new role gets the
password of CONNINFO or of --password-file; the script contains only its SCRAM verifier.`,
		Example: `  everpage attach 'postgresql://replicator@db.example/postgres' --dry-run
  everpage attach "$PRIMARY" --password-file password --dry-run --script > prepare.sql
  everpage attach 'host=db.example user=replicator dbname=postgres' --wait
  everpage attach 'postgresql://replicator@billing.example/postgres' --source billing
  everpage attach 'postgresql://replicator@standby.example/postgres' --from-standby
  everpage attach 'postgresql://replicator@db.example/postgres' --new-history
  everpage attach --accept db2.example:5432`,
		Args: func(cmd *cobra.Command, args []string) error {
			if a.accept != "" {
				return nil // runAccept checks them
			}
			return cobra.ExactArgs(1)(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if a.accept != "" {
				return a.runAccept(cmd, g, args)
			}
			return a.run(cmd, g, args[0])
		},
	}
	f := c.Flags()
	f.BoolVar(&a.wait, "wait", false, "wait until the initial import is complete and pages can be read")
	f.BoolVar(&a.newHistory, "new-history", false, "start a new history from a base backup even if the current one could be resumed; the current one is kept")
	f.BoolVar(&a.fromStandby, "from-standby", false, "follow a standby, without a slot on the primary or a connection to it")
	f.BoolVar(&a.dryRun, "dry-run", false, "only check the requirements and print the results")
	f.BoolVar(&a.script, "script", false, "with --dry-run: print only the psql script that prepares the server")
	f.StringSliceVar(&a.allowFrom, "allow-from", nil, "with --dry-run: `networks` that the script admits in pg_hba.conf (default: the node's address, if it is refused)")
	f.StringVar(&a.passwordFile, "password-file", "", "`file` on this machine that contains the role's password")
	f.StringVar(&a.accept, "accept", "", "in place of CONNINFO: follow the server at this `HOST:PORT`, which is one of the attached hosts")
	commandLineOnly(f, "accept", "script", "allow-from", "password-file")
	return c
}

// request checks the command line, and returns what it asks of the node.
func (a *attachFlags) request(conninfo string) (*pb.AttachRequest, error) {
	if !a.dryRun && (a.script || len(a.allowFrom) > 0) {
		return nil, errors.New("--script and --allow-from require --dry-run")
	}
	conninfo, err := stream.PlainConninfo(conninfo)
	if err != nil {
		return nil, err
	}
	for i, text := range a.allowFrom {
		a.allowFrom[i], err = prepare.ParseNetwork(text)
		if err != nil {
			return nil, fmt.Errorf("--allow-from: %w", err)
		}
	}
	if a.passwordFile != "" {
		conninfo, err = stream.WithPasswordFile(conninfo, a.passwordFile)
		if err != nil {
			return nil, fmt.Errorf("--password-file: %w", err)
		}
	}
	req := &pb.AttachRequest{Conninfo: stream.ASCIIConninfo(conninfo), DryRun: a.dryRun, NewHistory: a.newHistory}
	if a.fromStandby {
		req.Kind = string(pg.KindStandby)
	}
	return req, nil
}

func (a *attachFlags) run(cmd *cobra.Command, g *globals, conninfo string) error {
	ctx := cmd.Context()
	req, err := a.request(conninfo)
	if err != nil {
		return usageError{err}
	}
	if err := awaitNode(ctx, g); err != nil {
		return err
	}
	client, err := g.client()
	if err != nil {
		return err
	}
	defer client.Close()
	resp, created, err := attach(ctx, g, client, req)
	if err != nil && a.dryRun {
		return a.reportDryRun(cmd, g, req.Conninfo, nil, err)
	}
	if err != nil {
		return err
	}
	resp.Checks = append(resp.Checks, sortOrderChecks(ctx, resp)...)
	if a.dryRun {
		return a.reportDryRun(cmd, g, req.Conninfo, resp.Checks, nil)
	}
	return a.report(cmd, g, client, resp, created)
}

// runAccept attaches the server on one of the attached hosts.
func (a *attachFlags) runAccept(cmd *cobra.Command, g *globals, args []string) error {
	if len(args) > 0 || a.dryRun || a.script || a.fromStandby || a.passwordFile != "" || len(a.allowFrom) > 0 {
		return usageError{errors.New("--accept takes no CONNINFO, and can be combined only with --new-history and --wait")}
	}
	client, err := g.client()
	if err != nil {
		return err
	}
	defer client.Close()
	resp, err := call.Admin(cmd.Context(), client, pb.AdminServiceClient.AcceptServer, &pb.AcceptServerRequest{Address: a.accept, NewHistory: a.newHistory})
	if err != nil {
		return err
	}
	resp.Checks = append([]*pb.Preflight{}, resp.Checks...) // an array in JSON
	return a.report(cmd, g, client, resp, false)
}

// report prints the outcome of attaching, and waits if that was requested.
func (a *attachFlags) report(cmd *cobra.Command, g *globals, client *pageapi.Client, resp *pb.AttachResponse, created bool) error {
	ctx, out := cmd.Context(), cmd.OutOrStdout()
	if g.output == "table" {
		printWarnings(os.Stderr, resp.Checks)
	} else if err := g.print(out, resp.Checks, nil); err != nil {
		return err
	}
	warnOfLacks(ctx, cmd.ErrOrStderr())
	talks := !g.quiet && g.output == "table"
	if created && talks {
		fmt.Fprintf(out, "created source %q\n", g.source)
	}
	if a.wait {
		return waitConsistent(ctx, g, client, resp)
	}
	if talks {
		const next = `"everpage status --watch" shows its state, and the progress of a base backup if one is needed`
		fmt.Fprintln(out, cmp.Or(resp.Kind, "primary"), "attached;", g.hint(next))
	}
	return nil
}

// awaitNode waits up to --timeout for a node that was started a moment ago. It leaves all other failures to the caller.
func awaitNode(ctx context.Context, g *globals) error {
	for deadline := time.Now().Add(g.timeout); ; {
		_, err := g.sources(ctx)
		switch {
		case pageapi.CodeOf(err) != pageapi.Unavailable:
			return nil
		case time.Now().After(deadline):
			return err
		}
		if err := retry.Sleep(ctx, 100*time.Millisecond); err != nil {
			return err
		}
	}
}

// attach attaches a primary to the client's source, which it creates if --source names one that does not exist.
func attach(ctx context.Context, g *globals, client *pageapi.Client, req *pb.AttachRequest) (_ *pb.AttachResponse, created bool, _ error) {
	if g.source != "" && g.source != pageapi.DefaultSource {
		list, err := g.sources(ctx)
		if err != nil {
			return nil, false, err
		}
		if !slices.ContainsFunc(list, func(s *pb.SourceStatus) bool { return s.Name == g.source }) {
			resp, err := addSource(ctx, g, req)
			return resp, true, err
		}
	}
	req.SourceImplied = g.source == ""
	resp, err := call.Admin(ctx, client, pb.AdminServiceClient.Attach, req)
	return resp, false, err
}

func addSource(ctx context.Context, g *globals, req *pb.AttachRequest) (*pb.AttachResponse, error) {
	client, err := g.clientFor(pageapi.DefaultSource)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	admin, address, err := sources.ReachCluster(ctx, client)
	if err != nil {
		return nil, err
	}
	resp, err := admin.AddSource(ctx, &pb.AddSourceRequest{Name: g.source, Conninfo: req.Conninfo, Kind: req.Kind, DryRun: req.DryRun})
	return resp, pageapi.CallError(address, err)
}

func printWarnings(w io.Writer, checks []*pb.Preflight) {
	for _, c := range checks {
		if c.Level != "ok" {
			fmt.Fprintf(w, "%s: %s: %s\n", c.Level, c.Name, c.Message)
		}
	}
}

// waitConsistent waits until reads are possible, showing the import's progress.
func waitConsistent(ctx context.Context, g *globals, client *pageapi.Client, attached *pb.AttachResponse) error {
	p := newProgress(os.Stderr, g.quiet)
	f, err := attachwait.Wait(ctx, client, attached, func(f *pb.FollowStatus) {
		p.Show(f.State, int64(f.ImportBytesDone), int64(f.ImportBytesTotal), f.Message)
	})
	p.Done()
	if err != nil {
		return err
	}
	if g.output == "table" {
		fmt.Printf("history is consistent at %s and readable up to %s\n", pg.LSN(f.ConsistentLsn), pg.LSN(f.ReadableLsn))
	}
	return nil
}
