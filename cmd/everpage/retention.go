package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"everpage/cmd/doctor"
	"everpage/cmd/everpage/internal/call"
	"everpage/cmd/everpage/internal/retain"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func newRetention(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "retention",
		Short: "Set and show how long history is kept",
		Long: `Set and show the retention policy, which determines how long history is kept. Garbage collection
deletes older history. A new cluster keeps all history.`,
		Example: `  everpage retention set 7d
  everpage retention show`,
	}
	show := &cobra.Command{
		Use:   "show",
		Short: "Show the retention policy, the horizon of each lineage, and the costs",
		Long: `Show the retention policy and, for each lineage, the oldest readable LSN, the planned horizon, the
LSN to which the horizon could advance now, the number of leases, and what keeps more history than
the policy requires.

With an object store, also show how much of it the pages, the history, the WAL and the kept points
take, and estimate the same for 30 days later, at the WAL rate of the last week. "pages" is one
version of each page, and "history" all later ones, including expired ones until their layers are
merged. The estimate assumes that the database keeps its size, and leaves out garbage.`,
		Example: `  everpage retention show
  everpage retention show -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			resp, err := callBackup(cmd.Context(), g, pb.BackupServiceClient.Retention, &pb.RetentionRequest{Costs: true})
			if err != nil {
				return err
			}
			retain.Warn(cmd.ErrOrStderr(), resp.Warning)
			v := retain.StatusOf(resp)
			return g.print(cmd.OutOrStdout(), v, func(w io.Writer) error {
				fmt.Fprintf(w, "retention %s\n%s", v.Window(), v.Details())
				if err := columns(w, v.BranchRows()...); err != nil || v.Costs == nil || len(v.Branches) == 0 {
					return err
				}
				fmt.Fprintln(w)
				return columns(w, append(v.Costs.Rows(), []string{v.Costs.Note()})...)
			})
		},
	}
	cmd.AddCommand(newRetentionSet(g), show, newEndLease(g))
	return cmd
}

func newEndLease(g *globals) *cobra.Command {
	var force, replaced bool
	cmd := &cobra.Command{
		Use:   "end-lease {NUMBER | --replaced}",
		Short: "Release a lease, so that its history can be deleted",
		Long: `Release a lease, so that garbage collection can delete the history that it retains.
"everpage status" lists the leases. Only the owner of a lease or an admin can release it.

Use this for a clone whose machine no longer exists. A clone that is still running can lose the
pages that it has not fetched yet. The lease of a mounted data directory requires --force.

--replaced releases the leases of all mounted primaries that a take-over has replaced, except for
one that has found pages that differ from the nodes'.`,
		Example: `  everpage retention end-lease 12
  everpage retention end-lease --replaced --force`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case replaced == (len(args) == 1):
				return usageError{errors.New(`specify either a lease number, as shown by "everpage status", or --replaced`)}
			case replaced && !force:
				return usageError{errors.New("--replaced requires --force, because these directories may have changes that their successors lack")}
			case replaced:
				return g.withClient(cmd.Context(), func(ctx context.Context, c *pageapi.Client) error {
					ended, err := endReplacedLeases(ctx, c)
					if err != nil {
						return err
					}
					return g.printf(cmd.OutOrStdout(), map[string][]uint64{"ended": ended},
						"ended %s; to delete a directory that is still mounted, run on its machine: everpage restore DIR --unmount --force\n", count(len(ended), "lease"))
				})
			}
			id, err := strconv.ParseUint(args[0], 10, 64)
			if err != nil || id == 0 {
				return usageError{fmt.Errorf(`invalid lease %q: specify a lease number, as shown by "everpage status"`, args[0])}
			}
			return g.withClient(cmd.Context(), func(ctx context.Context, c *pageapi.Client) error {
				_, err := c.Lease(ctx, pageapi.Lease{ID: id}, 0)
				if !force || pageapi.CodeOf(err) != pageapi.Denied {
					return err
				}
				return releaseByForce(ctx, c, &pb.ReleaseMountRequest{Lease: id})
			})
		},
	}
	cmd.Flags().BoolVar(&replaced, "replaced", false, "with --force: release the leases of all mounted primaries that a take-over has replaced")
	cmd.Flags().BoolVar(&force, "force", false, "release the lease even if it belongs to a mounted data directory, which then loses data")
	commandLineOnly(cmd.Flags(), "replaced", "force")
	return cmd
}

// abandonMountsFlag adds the flag of the commands that can remove the pages of mounts.
func abandonMountsFlag(cmd *cobra.Command, abandon *bool) {
	cmd.Flags().BoolVar(abandon, "abandon-mounts", false, "proceed even if mounted data directories lose the pages that they have not fetched")
	commandLineOnly(cmd.Flags(), "abandon-mounts")
}

func releaseByForce(ctx context.Context, c *pageapi.Client, req *pb.ReleaseMountRequest) error {
	_, err := call.Admin(ctx, c, pb.AdminServiceClient.ReleaseMount, req)
	return err
}

func endReplacedLeases(ctx context.Context, c *pageapi.Client) ([]uint64, error) {
	status, err := call.Admin(ctx, c, pb.AdminServiceClient.Status, &pb.StatusRequest{})
	if err != nil {
		return nil, err
	}
	ended := []uint64{}
	for _, l := range status.Leases {
		if !doctor.IsReplacedMount(l.Mount) {
			continue
		}
		if err := releaseByForce(ctx, c, &pb.ReleaseMountRequest{Lease: l.Lease}); err != nil {
			return nil, fmt.Errorf("lease %d: %w", l.Lease, err)
		}
		ended = append(ended, l.Lease)
	}
	return ended, nil
}
