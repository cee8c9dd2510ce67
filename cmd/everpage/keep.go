package main

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"everpage/cluster/command"
	"everpage/cmd/everpage/internal/retain"
	"everpage/cmd/target"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func newKeep(g *globals) *cobra.Command {
	c := &cobra.Command{
		Use:   "keep",
		Short: "Keep single points in time beyond the retention",
		Long: `Add, list and remove kept points. A kept point stays readable after the history around it has been
deleted, and takes only the space of the pages that have changed since. Its name is a target for
clones, restores and all other commands that read one point in time.

"everpage retention set --daily N --monthly N" adds and removes points automatically. They have
names such as daily-2026-03-01 and monthly-2026-02. At most 1,000 points of each kind can be kept.

A point has the configuration files of its moment. The cluster keeps 512 kB of compressed changes to
these files; if there are more, the oldest points get the nearest later version.`,
		Example: `  everpage keep add before-migration
  everpage clone create old --name before-migration`,
	}
	list := &cobra.Command{
		Use:     "list",
		Short:   "List the kept points",
		Long:    `List the kept points, oldest first. Of those below the horizon, only the point itself can be read.`,
		Example: "  everpage keep list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			points, err := listPoints(cmd.Context(), g)
			if err != nil {
				return err
			}
			return g.print(cmd.OutOrStdout(), points, func(w io.Writer) error { return columns(w, retain.PointRows(points)...) })
		},
	}
	c.AddCommand(newKeepAdd(g), list, newKeepRemove(g))
	return c
}

func listPoints(ctx context.Context, g *globals) ([]retain.Point, error) {
	points := []retain.Point{}
	resp, err := callBackup(ctx, g, pb.BackupServiceClient.ListPoints, &pb.ListPointsRequest{})
	for _, p := range resp.GetPoints() {
		points = append(points, retain.PointOf(p))
	}
	return points, err
}

func newKeepAdd(g *globals) *cobra.Command {
	var at targetFlags
	c := &cobra.Command{
		Use:   "add NAME [TARGET | --lsn L | --time T | --xid X | --name N]",
		Short: "Keep a point in time until it is removed",
		Long: `Keep the state at a target, by default the latest commit, until "everpage keep rm" removes it.
The target must be in the retained history, or be a kept point itself.

NAME starts with a letter, and has up to 63 letters, digits, underscores, hyphens and periods.

` + momentHelp,
		Example: `  everpage keep add before-migration
  everpage keep add audit-2025 '2026-01-01 00:00 Europe/Berlin'
  everpage keep add year-end monthly-2025-12`,
		Args: cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := args[0]
			if err := command.CheckPointName(name); err != nil {
				return usageError{err}
			}
			if target.IsReserved(name) {
				return usageError{fmt.Errorf("invalid name %q: it is already the name of a time or a transaction", name)}
			}
			if err := at.setMoment(args[1:]); err != nil {
				return err
			}
			var pos pageapi.Position
			err := g.withTarget(cmd.Context(), at, func(_ context.Context, _ *pageapi.Client, found pageapi.Position) error {
				pos = found
				return nil
			})
			if err != nil {
				return err
			}
			resp, err := callBackup(cmd.Context(), g, pb.BackupServiceClient.AddPoint, &pb.AddPointRequest{Name: name, Branch: pos.Branch, Lsn: uint64(pos.LSN)})
			if err != nil {
				return err
			}
			retain.Warn(cmd.ErrOrStderr(), resp.Warning)
			return printPoint(g, cmd, "keeping", retain.PointOf(resp.Point))
		},
	}
	at.allFlags(c.Flags())
	return c
}

func newKeepRemove(g *globals) *cobra.Command {
	var yes bool
	c := &cobra.Command{
		Use:   "rm NAME",
		Short: "Remove a kept point",
		Long: `Remove a kept point, so that garbage collection can delete its pages. Existing clones of the point
keep working. When the command's input and output are both terminals, it asks for confirmation,
unless --yes is specified.`,
		Example: "  everpage keep rm before-migration",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := g.pinSource(cmd.Context()); err != nil {
				return err
			}
			points, err := listPoints(cmd.Context(), g)
			if err != nil {
				return err
			}
			i := slices.IndexFunc(points, func(p retain.Point) bool { return p.Name == args[0] })
			if i < 0 {
				return pageapi.Errorf(pageapi.NotFound, `no kept point is named %q; run "everpage keep list" to see them`, args[0])
			}
			p := points[i]
			if err := announceDeletion(cmd, g, fmt.Sprintf("The kept point %s will be deleted.", p), yes); err != nil {
				return err
			}
			if _, err := callBackup(cmd.Context(), g, pb.BackupServiceClient.RemovePoint, &pb.RemovePointRequest{Name: p.Name, Lsn: uint64(p.LSN)}); err != nil {
				return err
			}
			return printPoint(g, cmd, "removed", p)
		},
	}
	c.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return c
}

func printPoint(g *globals, cmd *cobra.Command, verb string, p retain.Point) error {
	return g.printf(cmd.OutOrStdout(), p, "%s %s\n", verb, p)
}
