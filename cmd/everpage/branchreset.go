package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/branchinit"
	"everpage/cmd/everpage/internal/branchlist"
	"everpage/cmd/target"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// additionsCode matches the code of new tables and columns, and no name of a finding.
var additionsCode = regexp.MustCompile(`^[0-9a-f]+$`)

func newBranchReset(g *globals) *cobra.Command {
	f, req := &branchFlags{globals: g}, &pb.ReplaceBranchInitRequest{Refresh: &pb.RefreshOptions{Beside: true}}
	var script string
	var accepted []string
	c := &cobra.Command{
		Use:   "reset NAME [TARGET]",
		Short: "Discard the changes of a branch",
		Long: `Reset a branch to where it began, or to a target in its parent; "latest" is the parent's current
state. The branch's changes and history are discarded, its sessions are terminated, and its --init
script runs again. Branches that were made from it keep their data.

With the script of an admin or a reader, the new state is built beside the old one, which stays in
use until the script has succeeded. If developers can reach the branch, the command stops at tables
and columns that were added after the script was accepted. It names them, and prints a code for
--accept. It also stops at findings of the masking, as "branch create" does. A changed script closes
the branches of developers until they are reset.

` + momentHelp,
		Example: `  everpage branch reset pr-17
  everpage branch reset staging latest --init mask.sql`,
		Args: cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			ctx, keepGiven := cmd.Context(), cmd.Flags().Changed("keep-large-objects")
			if req.Init, err = branchinit.ReadScript(script); err != nil {
				return usageError{fmt.Errorf("--init: %w", err)}
			} else if keepGiven && script == "" {
				return usageError{errors.New("--keep-large-objects requires --init")}
			} else if g.branch != "" {
				return usageError{errors.New("a branch cannot change its parent; --branch can only select a lineage of it")}
			}
			for _, word := range accepted {
				if additionsCode.MatchString(word) {
					req.Refresh.Accept = word
				} else {
					req.Refresh.AcceptedFindings = append(req.Refresh.AcceptedFindings, word)
				}
			}
			b, err := f.find(ctx, args)
			if err == nil && f.at.hasTarget() {
				req.At, err = f.pointIn(ctx, b.Parent)
			}
			if err != nil {
				return err
			}
			if !keepGiven {
				req.KeepLargeObjects = b.KeepLargeObjects && !b.Restricted
			}
			b, err = g.callBranch(ctx, b.Name, func(ctx context.Context, _ *pageapi.Client, service pb.BranchServiceClient) (*pb.Branch, error) {
				if script != "" {
					return service.ReplaceBranchInit(ctx, req)
				}
				return service.ResetBranch(ctx, &pb.ResetBranchRequest{At: req.At, Force: req.Force, Refresh: req.Refresh})
			})
			if err != nil {
				return err
			}
			if b.Refreshes != "" {
				if b, err = f.buildRefresh(ctx, b, req.Force); err != nil {
					return err
				}
			} else if err := branchinit.Open(ctx, b, f.endpoint, f.timeout); err != nil {
				return fmt.Errorf("%w\nthe branch was reset, but nobody is let in until its script has succeeded", err)
			}
			var older []string
			if script != "" {
				all, err := g.listBranches(ctx)
				if err != nil {
					return fmt.Errorf("the branch was reset, but its children could not be listed: %w", err)
				}
				older = branchlist.Descendants(all, b.Name)
				fmt.Fprint(cmd.ErrOrStderr(), branchlist.OlderDataWarning(older))
			}
			return f.printOpened(cmd, b, older)
		},
	}
	f.at.allFlags(c.Flags())
	c.Flags().Lookup("branch").Usage = "`number` of the parent's lineage that contains the target, or main"
	c.Flags().StringVar(&script, "init", "", "`file` with SQL that replaces the branch's script")
	c.Flags().BoolVar(&req.KeepLargeObjects, "keep-large-objects", false, keepLargeObjectsUsage+" (default: as before)")
	c.Flags().StringArrayVar(&accepted, "accept", nil, "`code` of new tables and columns, or name of a finding, as a refusal has printed it; repeatable")
	commandLineOnly(c.Flags(), "init", "keep-large-objects", "accept") // a setting for "branch create" must not replace a script
	f.endpointFlag(c)
	abandonMountsFlag(c, &req.Force)
	return c
}

// buildRefresh runs the script in a hidden branch, and returns the refreshed branch once that has taken its place.
func (f *branchFlags) buildRefresh(ctx context.Context, hidden *pb.Branch, force bool) (*pb.Branch, error) {
	failure := branchinit.Open(ctx, hidden, f.endpoint, f.timeout)
	end := func(ctx context.Context, _ *pageapi.Client, service pb.BranchServiceClient) (*pb.Branch, error) {
		return service.EndRefresh(ctx, &pb.EndRefreshRequest{Hidden: hidden.Name, Failed: failure != nil, Force: force})
	}
	b, err := f.callBranch(context.WithoutCancel(ctx), hidden.Refreshes, end)
	if failure == nil {
		return b, err
	}
	failure = renamedError{failure, strings.NewReplacer(hidden.Name, hidden.Refreshes)}
	if err != nil {
		return nil, fmt.Errorf("%w\n%v", failure, err)
	}
	return nil, fmt.Errorf("%w\nbranch %q was not refreshed, and keeps its data", failure, b.Name)
}

// renamedError shows an error with other names.
type renamedError struct {
	err   error
	names *strings.Replacer
}

func (e renamedError) Error() string { return e.names.Replace(e.err.Error()) }
func (e renamedError) Unwrap() error { return e.err }

func newBranchRestore(g *globals) *cobra.Command {
	var abandon bool
	f := &branchFlags{globals: g}
	c := &cobra.Command{
		Use:   "restore NAME [TARGET]",
		Short: "Return a branch to an earlier state of its own",
		Long: `Restore a branch to a target in its own history. Its sessions are terminated; its connection string
and its children are unaffected. The command prints another that takes the restore back.
The branch's expiry does not change, and its script does not run again. At most 32 restores can
build on each other's writes.

` + momentHelp,
		Example: `  everpage branch restore pr-17 '10 minutes ago'
  everpage branch restore pr-17 before_migration`,
		Args: cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			if (len(args) == 1 && !f.at.HasPoint()) || g.branch != "" {
				return usageError{errors.New("specify a target in the branch's own history, such as a time or a restore point")}
			}
			b, err := f.find(ctx, args)
			if err != nil {
				return err
			}
			if n, _ := target.ParseBranch(f.at.Branch); n != 0 && n != b.Number && !slices.Contains(b.EarlierNumbers, n) {
				return pageapi.Errorf(pageapi.NotFound, "lineage %d is not in the retained history of branch %q", n, b.Name)
			}
			at, err := f.pointIn(ctx, b.Name)
			if err != nil {
				return err
			}
			var resp *pb.RestoreBranchResponse
			b, err = g.callBranch(ctx, b.Name, func(ctx context.Context, _ *pageapi.Client, service pb.BranchServiceClient) (_ *pb.Branch, err error) {
				resp, err = service.RestoreBranch(ctx, &pb.RestoreBranchRequest{At: at, Force: abandon})
				return resp.GetBranch(), err
			})
			if err != nil {
				return err
			}
			v := branchlist.New(b, f.endpoint)
			v.Revert = fmt.Sprintf("everpage branch restore %s latest --branch %d", b.Name, resp.Previous)
			fmt.Fprintln(cmd.ErrOrStderr(), "to take the restore back:", v.Revert)
			return f.printf(cmd.OutOrStdout(), v, "%s\n", v.URL)
		},
	}
	f.at.allFlags(c.Flags())
	c.Flags().Lookup("branch").Usage = "`number` of a lineage that an earlier restore of the branch has superseded"
	f.endpointFlag(c)
	abandonMountsFlag(c, &abandon)
	return c
}

// pointIn resolves the target in a source or a branch.
func (f *branchFlags) pointIn(ctx context.Context, name string) (at *pb.BranchPoint, err error) {
	_, err = f.callBranch(ctx, name, func(_ context.Context, c *pageapi.Client, _ pb.BranchServiceClient) (_ *pb.Branch, err error) {
		at, err = f.point(ctx, c)
		return nil, err
	})
	return at, err
}
