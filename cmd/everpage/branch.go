package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/endpoint/masking"
	"everpage/cmd/doctor"
	"everpage/cmd/everpage/internal/branchinit"
	"everpage/cmd/everpage/internal/branchlist"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func newBranch(g *globals) *cobra.Command {
	c := &cobra.Command{
		Use:   "branch",
		Short: "Create and manage writable branches for development and tests",
		Long: `Manage branches. A branch is a writable copy of a source or another branch, stored in the cluster.
Creating one copies nothing. "everpage sql" starts its server at the first connection, and stops it
when it is idle. Other commands take the name of a branch as --branch.`,
		Example: `  everpage branch create try-index --ttl 2d
  everpage branch exec try-index -- psql
  everpage branch create staging --init mask.sql
  everpage branch create pr-17 --from staging`,
	}
	c.AddCommand(newBranchCreate(g), newBranchList(g), newBranchExec(g), newBranchURL(g), newBranchReset(g), newBranchRestore(g), newBranchRemove(g))
	return c
}

// branchFlags are those of the commands that print a connection string.
type branchFlags struct {
	*globals
	endpoint string
	at       targetFlags
}

func (f *branchFlags) endpointFlag(c *cobra.Command) {
	c.Flags().StringVar(&f.endpoint, "endpoint", "", "`host:port` of the SQL endpoint, for the connection string (default: the host of --server, port 5433)")
}

// resolveEndpoint validates --endpoint, or sets it to its default.
func (f *branchFlags) resolveEndpoint() error {
	if f.endpoint == "" {
		first, _, _ := strings.Cut(f.server, ",")
		host, _, _ := net.SplitHostPort(strings.TrimSpace(first))
		f.endpoint = net.JoinHostPort(host, "5433")
	}
	if _, _, err := net.SplitHostPort(f.endpoint); err != nil || strings.ContainsAny(f.endpoint, "/@?#, ") {
		return usageError{fmt.Errorf("invalid --endpoint address %q: use HOST:PORT, such as 10.0.0.5:5433", f.endpoint)}
	}
	return nil
}

// check checks the arguments, and fills in the endpoint.
func (f *branchFlags) check(args []string) error {
	if err := f.resolveEndpoint(); err != nil {
		return err
	}
	if _, err := command.BranchID(args[0]); err != nil {
		return usageError{err}
	}
	return f.at.setMoment(args[1:])
}

// hasTarget reports whether a target was given.
func (t *targetFlags) hasTarget() bool {
	return t.HasPoint() || t.Branch != "" || t.Before
}

// point resolves the target in the parent.
func (f *branchFlags) point(ctx context.Context, parent *pageapi.Client) (*pb.BranchPoint, error) {
	at, err := f.targets(parent, "branch").Position(ctx, f.at.Spec)
	isLatest := !f.at.hasTarget() || (f.at.Text != nil && strings.EqualFold(*f.at.Text, "latest"))
	return &pb.BranchPoint{Branch: at.Branch, Lsn: uint64(at.LSN), Latest: isLatest}, err
}

// callBranch makes a call about a source or a branch.
func (g *globals) callBranch(ctx context.Context, name string, fn func(context.Context, *pageapi.Client, pb.BranchServiceClient) (*pb.Branch, error)) (b *pb.Branch, err error) {
	of := *g
	if of.source, err = g.branchID(ctx, name); err != nil {
		return nil, err
	}
	of.wholeCluster = false
	err = of.withClient(ctx, func(ctx context.Context, c *pageapi.Client) error {
		service, address, err := pageapi.Branches(ctx, c)
		if pageapi.CodeOf(err) == pageapi.NotFound && name != "" && name != g.source {
			return noSuchBranch(name)
		} else if err != nil {
			return err
		}
		b, err = fn(ctx, c, service)
		if _, called := status.FromError(err); called {
			err = pageapi.CallError(address, err)
		}
		return err
	})
	return b, err
}

func getBranch(ctx context.Context, _ *pageapi.Client, service pb.BranchServiceClient) (*pb.Branch, error) {
	return service.GetBranch(ctx, &pb.GetBranchRequest{})
}

// find checks the arguments, and returns the branch that they name.
func (f *branchFlags) find(ctx context.Context, args []string) (*pb.Branch, error) {
	if err := f.check(args); err != nil {
		return nil, err
	}
	return f.callBranch(ctx, args[0], getBranch)
}

// findUsable is find for a branch that must accept connections.
func (f *branchFlags) findUsable(ctx context.Context, args []string) (*pb.Branch, error) {
	b, err := f.find(ctx, args)
	if err != nil {
		return nil, err
	}
	switch b.State {
	case "expired", "failed":
		return nil, fmt.Errorf(`branch %q has %s; "everpage branch reset %[1]s" starts it again`, b.Name, strings.TrimSuffix(b.State+": "+b.Failure, ": "))
	case "revoked":
		return nil, fmt.Errorf(`branch %q is closed, because the certificate of %s was revoked; `+
			`once there is a new one, "everpage branch restore %[1]s latest" reopens it`, b.Name, pg.Text(b.Owner))
	}
	return b, nil
}

// listBranches returns the branches of all sources.
func (g *globals) listBranches(ctx context.Context) (all []*pb.Branch, err error) {
	of := *g
	if command.CheckSourceName(of.source) != nil { // it is empty, or branchID is about to resolve it
		of = *g.ofCluster()
	}
	err = of.withClient(ctx, func(ctx context.Context, c *pageapi.Client) error {
		service, address, err := pageapi.Branches(ctx, c)
		if err != nil {
			return err
		}
		resp, err := service.ListBranches(ctx, &pb.ListBranchesRequest{})
		all = resp.GetBranches()
		return pageapi.CallError(address, err)
	})
	return all, err
}

// branchID replaces a name such as feature/login by its identifier, unless that belongs to another name.
func (g *globals) branchID(ctx context.Context, name string) (string, error) {
	id, err := command.BranchID(name)
	if err != nil || id == name {
		return name, nil
	}
	all, err := g.listBranches(ctx)
	if err == nil && !slices.ContainsFunc(all, func(b *pb.Branch) bool { return strings.EqualFold(cmp.Or(b.Label, b.Name), name) }) {
		err = noSuchBranch(name)
	}
	return id, err
}

func noSuchBranch(name string) error {
	return pageapi.Errorf(pageapi.NotFound, `branch %q does not exist; run "everpage branch list" to see the branches`, name)
}

// printOpened prints the outcome of a branch's script, and its connection string.
func (f *branchFlags) printOpened(cmd *cobra.Command, b *pb.Branch, olderData []string) (err error) {
	if b.HasInit {
		if b, err = f.callBranch(cmd.Context(), b.Name, getBranch); err != nil {
			return fmt.Errorf("the script has run, but its outcome could not be read: %w", err)
		}
	}
	var warnings []string
	for _, note := range b.Notes {
		if masking.IsWarning(note) {
			warnings = append(warnings, note)
			fmt.Fprintln(cmd.ErrOrStderr(), "warning:", note)
		} else {
			fmt.Fprintln(cmd.ErrOrStderr(), "note:", note)
		}
	}
	if b.Unaccepted != "" {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: these tables and columns were added after the script was accepted: %s; "+
			`before developers can use the branch, run "everpage branch reset %s --accept %s"`+"\n", b.Unaccepted, b.Name, b.AcceptCode)
	}
	if f.isDamaged(cmd.Context(), b) {
		fmt.Fprintln(cmd.ErrOrStderr(), "warning:", clone.DamageNote)
	}
	v := branchlist.New(b, f.endpoint)
	v.OlderData, v.Notes, v.MaskingWarnings = olderData, b.Notes, warnings
	return f.printf(cmd.OutOrStdout(), v, "%s\n", v.URL)
}

// isDamaged reports whether a new branch is known to have damaged pages. It is false for a caller who may not read pages.
func (f *branchFlags) isDamaged(ctx context.Context, b *pb.Branch) (damaged bool) {
	ctx, cancel := context.WithTimeout(ctx, time.Second) // a warning is not worth a longer wait
	defer cancel()
	_, _ = f.callBranch(ctx, b.Name, func(ctx context.Context, c *pageapi.Client, _ pb.BranchServiceClient) (*pb.Branch, error) {
		snapshot, err := c.Snapshot(ctx, pageapi.Position{Branch: b.Number, LSN: pg.LSN(max(b.ForkLsn, b.OpenedLsn))})
		if err != nil {
			return nil, err
		}
		return b, snapshot.Damaged(ctx, snapshot.LSN(), func(d datadir.Damage) error {
			damaged = damaged || d.Fork != pg.FSMFork
			return nil
		})
	})
	return damaged
}

// noteMissingEndpoint says so if nothing listens at the address of the connection string.
func (f *branchFlags) noteMissingEndpoint(ctx context.Context, w io.Writer) {
	conn, err := (&net.Dialer{Timeout: time.Second}).DialContext(ctx, "tcp", f.endpoint)
	if err == nil {
		conn.Close()
	} else if !f.quiet {
		fmt.Fprintf(w, "note: nothing answers at %s; to connect, start \"everpage sql\" there, or specify its address with --endpoint\n", f.endpoint)
	}
}

// parentNamed returns the source or branch that the --from of a new branch selects. As with --branch, main is the
// source's own data, unless a branch or a source has that name.
func (g *globals) parentNamed(cmd *cobra.Command, from string) (string, error) {
	if from != "main" {
		return cmp.Or(from, g.source), nil
	}
	onlyFind := func(context.Context, *pageapi.Client, pb.BranchServiceClient) (*pb.Branch, error) { return nil, nil }
	_, err := g.callBranch(cmd.Context(), from, onlyFind)
	if pageapi.CodeOf(err) != pageapi.NotFound {
		return from, err
	}
	branches, err := g.listBranches(cmd.Context())
	if err != nil {
		return "", err
	}
	fmt.Fprintln(cmd.ErrOrStderr(), "note: no branch is named main, so --from main selects the source's own data")
	for _, b := range branches {
		if b.Name == g.source { // --from takes precedence over a selected branch
			return b.Source, nil
		}
	}
	return g.source, nil
}

const keepLargeObjectsUsage = "with --init, keep the source's large objects in the branches of developers"

func newBranchCreate(g *globals) *cobra.Command {
	f, req := &branchFlags{globals: g}, &pb.CreateBranchRequest{}
	var from, script, database string
	var ttl time.Duration
	c := &cobra.Command{
		Use:   "create NAME [TARGET]",
		Short: "Create a branch and print its connection string",
		Long: `Create a branch of a source, or of another branch, as of a target or of the latest commit. The
branch has a login of its own, which is a superuser unless a developer creates the branch. The
passwords of all other roles are removed.

NAME can have up to 200 ASCII letters, digits and characters of _-./+@, and starts with a letter.
Logins and messages use it in lower case, with - for each run of ./+@, and shortened with a hash if
it exceeds 40 characters. In that form, it must differ from all other branches and sources.

` + momentHelp + `

--init runs an SQL script in the branch's database before anybody is let in, and again at each
reset. If it fails, the branch is removed. After the script of an admin or a reader, the values
that it has replaced are erased, so the script can mask data for developers. The command fails if
columns still have copies of a sample of those values, or if the script has changed no table. It
then names these findings, which --accept permits for as long as the script stays the same.`,
		Example: `  everpage branch create try-index --ttl 2d
  everpage branch create before-deploy --source billing '2 hours ago'
  everpage branch create staging --init mask.sql --dbname shop
  everpage branch create feature/login --from staging`,
		Args: cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			ctx := cmd.Context()
			if err := f.check(args); err != nil {
				return err
			}
			if cmd.Flags().Changed("ttl") && ttl < time.Second {
				return usageError{errors.New("--ttl must be at least 1s")}
			}
			if req.Init, err = branchinit.ReadScript(script); err != nil {
				return usageError{fmt.Errorf("--init: %w", err)}
			}
			req.Database = cmp.Or(database, req.Database)
			req.Name, req.TtlSeconds = args[0], uint64(ttl/time.Second)
			parent, err := g.parentNamed(cmd, from)
			if err != nil {
				return err
			}
			b, err := g.callBranch(ctx, parent, func(_ context.Context, c *pageapi.Client, service pb.BranchServiceClient) (_ *pb.Branch, err error) {
				if req.At, err = f.point(ctx, c); err != nil {
					return nil, err
				}
				ctx, cancel := context.WithTimeout(ctx, g.timeout)
				defer cancel()
				if err := branchinit.ChooseDatabase(ctx, c, service, req); err != nil {
					return nil, err
				}
				return service.CreateBranch(ctx, req)
			})
			if err != nil {
				return err
			}
			if err := branchinit.Open(ctx, b, f.endpoint, f.timeout); err != nil {
				remove := func(ctx context.Context, _ *pageapi.Client, service pb.BranchServiceClient) (*pb.Branch, error) {
					return service.RemoveBranch(ctx, &pb.RemoveBranchRequest{CreatedUs: b.CreatedUs})
				}
				_, left := g.callBranch(context.WithoutCancel(ctx), b.Name, remove)
				if left != nil {
					return fmt.Errorf("%w\nnobody is let into the branch, but it could not be removed: %v", err, left)
				}
				return fmt.Errorf("%w\nbranch %q was not created", err, b.Name)
			}
			if b.Name == "main" {
				fmt.Fprintln(cmd.ErrOrStderr(), "warning: --branch main selects the source's own data; select this branch with --source main or --from main")
			}
			f.noteMissingEndpoint(ctx, cmd.ErrOrStderr())
			return f.printOpened(cmd, b, nil)
		},
	}
	f.at.allFlags(c.Flags())
	f.endpointFlag(c)
	c.Flags().StringVar(&from, "from", "", "`name` of the branch to start from, or main for the source; it takes precedence over --source and --branch")
	c.Flags().StringVar(&script, "init", "", "`file` with SQL to run before anybody is let in")
	c.Flags().StringVar(&req.Database, "dbname", "", "`database` of the connection string and of --init (default: that of --from, or the only one besides postgres)")
	c.Flags().StringVar(&database, "database", "", "`name` of that database, as in other commands; it takes precedence over --dbname")
	commandLineOnly(c.Flags(), "database")
	c.Flags().BoolVar(&req.KeepLargeObjects, "keep-large-objects", false, keepLargeObjectsUsage)
	c.Flags().StringArrayVar(&req.AcceptedFindings, "accept", nil, "`name` of a finding of the masking to permit, as a refusal has printed it; repeatable")
	commandLineOnly(c.Flags(), "accept")
	values.SpanVar(c.Flags(), &ttl, "ttl", "`duration` after which the branch expires, counted from its last reset (default: never)")
	return c
}

func newBranchList(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the branches as a tree",
		Long: `List the branches of all sources, or of the one that --source names. SIZE is what a branch's own
changes take on each node, without those that are still in memory.`,
		Example: `  everpage branch list
  everpage branch list -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := g.listBranches(cmd.Context())
			if err != nil {
				return err
			}
			all = slices.DeleteFunc(all, func(b *pb.Branch) bool { return g.source != "" && b.Source != g.source })
			for _, w := range doctor.MaskingWarnings(all) {
				fmt.Fprintf(cmd.ErrOrStderr(), "warning: %s: %s; %s\n", w.Fault, w.Cause, w.Cure)
			}
			v := struct {
				Branches []branchlist.Branch `json:"branches"`
			}{branchlist.Tree(all)}
			return g.print(cmd.OutOrStdout(), v, func(w io.Writer) error {
				if len(v.Branches) == 0 {
					_, err := fmt.Fprintln(w, `there are no branches; "everpage branch create NAME" creates one`)
					return err
				}
				return columns(w, branchlist.Rows(v.Branches)...)
			})
		},
	}
}

func newBranchURL(g *globals) *cobra.Command {
	var verify verifyFlags
	f := &branchFlags{globals: g}
	c := &cobra.Command{
		Use:   "url NAME",
		Short: "Print the connection string of a branch",
		Long: `Print the connection string of a branch. It contains the password, and stays the same after a reset.
To run a client, use "everpage branch exec": if this command fails, a client that is given its empty
output connects to the default server, which may be the primary.

The plain string leaves encryption to the client, and node-postgres then uses none. With
--verify-with, the string requires TLS and names a file with the cluster's CA, which is written.`,
		Example: `  everpage branch url pr-17
  everpage branch url pr-17 --verify-with jdbc --root-cert everpage-ca.crt`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := verify.check(cmd); err != nil {
				return err
			}
			b, err := f.findUsable(cmd.Context(), args)
			if err != nil {
				return err
			}
			v, err := verify.describe(cmd.Context(), g, b, f.endpoint)
			if err != nil {
				return err
			}
			return f.printf(cmd.OutOrStdout(), v, "%s\n", v.URL)
		},
	}
	f.endpointFlag(c)
	verify.flags(c)
	return c
}

func newBranchRemove(g *globals) *cobra.Command {
	var abandon bool
	var ifExists bool
	c := &cobra.Command{
		Use:   "rm NAME",
		Short: "Delete a branch",
		Long: `Delete a branch with its history, at once. Its sessions are terminated, and clones of it stop
working. A branch that has branches of its own cannot be deleted.`,
		Example: `  everpage branch rm pr-17
  everpage branch rm pr-17 --if-exists`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, err := command.BranchID(args[0]); err != nil {
				return usageError{err}
			}
			_, err := g.callBranch(cmd.Context(), args[0], func(ctx context.Context, _ *pageapi.Client, service pb.BranchServiceClient) (*pb.Branch, error) {
				return service.RemoveBranch(ctx, &pb.RemoveBranchRequest{Force: abandon})
			})
			if err != nil && (!ifExists || pageapi.CodeOf(err) != pageapi.NotFound) {
				return err
			}
			v := struct {
				Name    string `json:"name"`
				Removed bool   `json:"removed"`
			}{args[0], err == nil}
			return g.print(cmd.OutOrStdout(), v, func(w io.Writer) (err error) {
				if v.Removed {
					_, err = fmt.Fprintf(w, "branch %q is deleted\n", v.Name)
				}
				return err
			})
		},
	}
	c.Flags().BoolVar(&ifExists, "if-exists", false, "succeed if the branch does not exist")
	abandonMountsFlag(c, &abandon)
	return c
}
