package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/call"
	"everpage/cmd/internal/sources"
	"everpage/cmd/internal/values"
	"everpage/cmd/target"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func newHistory(g *globals) *cobra.Command {
	c := &cobra.Command{
		Use:   "history",
		Short: "List, delete and undelete histories",
		Long: `List histories, delete one, or cancel a deletion or a take-over.

A history starts with a base backup. A new history is started when the current one cannot be
resumed: after the primary has removed WAL that is available nowhere else, after pg_resetwal or
pg_upgrade, or when a different server is attached. Older histories are never deleted automatically,
and can be read and restored with --branch.`,
		Example: `  everpage history list
  everpage history drop 1`,
	}
	c.AddCommand(newHistoryList(g), newHistoryDrop(g), newHistoryUndrop(g), newHistoryGiveBack(g), newHistoryHandOver(g), newHistoryFailOver(g),
		newHistoryResume(g))
	return c
}

// historyView is a lineage as the history commands show it.
type historyView struct {
	Branch       uint32 `json:"branch"`
	Parent       uint32 `json:"parent,omitempty"`
	Main         bool   `json:"main"`
	Server       string `json:"server"`
	Oldest       pg.LSN `json:"oldest_lsn"`
	Newest       pg.LSN `json:"newest_lsn"`
	Expired      bool   `json:"expired,omitempty"`
	OldestTime   string `json:"oldest_time,omitempty"`
	NewestTime   string `json:"newest_time,omitempty"`
	LocalBytes   uint64 `json:"local_bytes"` // of the node that was asked
	StoreBytes   uint64 `json:"store_bytes"`
	DeletedHours uint32 `json:"deleted_in_hours,omitempty"`
}

func historyViews(list []*pb.BranchInfo) []historyView {
	out := []historyView{}
	for _, b := range list {
		v := branchJSON(b)
		out = append(out, historyView{
			Branch:       b.Number,
			Parent:       b.Parent,
			Main:         b.Alias != "",
			Server:       fmt.Sprintf("PostgreSQL %d, system %d, timeline %d", b.Major, b.SystemIdentifier, b.Timeline),
			Oldest:       v.Oldest,
			Newest:       v.Newest,
			OldestTime:   v.OldestTime,
			NewestTime:   v.NewestTime,
			LocalBytes:   b.LocalBytes,
			StoreBytes:   b.StoreBytes,
			DeletedHours: b.DroppedHours,
			Expired:      b.Expired,
		})
	}
	return out
}

func printHistories(w io.Writer, list []historyView, current string) error {
	rows := [][]string{{"LINEAGE", "SERVER", "FROM", "TO", "ON THIS NODE", "IN THE OBJECT STORE", ""}}
	for _, v := range list {
		name := strconv.Itoa(int(v.Branch))
		if v.Main {
			name += " (" + current + ")"
		}
		if v.Parent != 0 {
			name += fmt.Sprintf(" of %d", v.Parent)
		}
		note := ""
		if v.DeletedHours > 0 {
			note = fmt.Sprintf("deleted; data is removed in %d h", v.DeletedHours)
		}
		if v.Expired {
			name += " (expired)"
		}
		rows = append(rows, []string{name, v.Server, strings.TrimSpace(v.Oldest.String() + " " + v.OldestTime), strings.TrimSpace(v.Newest.String() + " " + v.NewestTime),
			values.Size(v.LocalBytes), values.Size(v.StoreBytes), note})
	}
	return columns(w, rows...)
}

func newHistoryList(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List histories with their lineages and sizes",
		Long: `List the lineages of all histories, with the server that each came from, its range of LSNs and
times, and its size on the node and in the object store.`,
		Example: "  everpage history list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			info, err := callAdmin(cmd.Context(), g, pb.AdminServiceClient.Info, &pb.InfoRequest{})
			if err != nil {
				return err
			}
			v := historyViews(info.Branches)
			return g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return printHistories(w, v, g.currentLabel(cmd.Context())) })
		},
	}
}

// descendants returns a lineage and all that were forked from it.
func descendants(ctx context.Context, c *pageapi.Client, number uint32) (out []*pb.BranchInfo, err error) {
	info, err := sources.Info(ctx, c)
	for _, b := range info.GetBranches() { // a lineage comes after its parent
		if b.Number == number || slices.ContainsFunc(out, func(x *pb.BranchInfo) bool { return x.Number == b.Parent }) {
			out = append(out, b)
		}
	}
	if err == nil && len(out) == 0 {
		err = pageapi.Errorf(pageapi.NotFound, `lineage %d does not exist; run "everpage history list" to see the lineages`, number)
	}
	return out, err
}

func newHistoryDrop(g *globals) *cobra.Command {
	var abandon bool
	var yes bool
	c := &cobra.Command{
		Use:   "drop LINEAGE",
		Short: "Delete a lineage and all lineages forked from it",
		Long: `Delete a lineage and all lineages that were forked from it. The command lists them and asks for
confirmation. The lineage of the attached primary cannot be deleted.

The data is removed after the cluster has run for another 24 hours. Until then it remains readable,
and "everpage history undrop" cancels the deletion.`,
		Example: `  everpage history drop 1
  everpage history drop 1 --yes`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			branch, err := historyBranch(args[0])
			if err != nil {
				return err
			}
			if err := g.pinSource(cmd.Context()); err != nil {
				return err
			}
			client, err := g.client()
			if err != nil {
				return err
			}
			defer client.Close()
			admin, address, err := client.Admin(cmd.Context())
			if err != nil {
				return err
			}
			going, err := descendants(cmd.Context(), client, branch)
			if err != nil {
				return err
			}
			v := historyViews(going)
			points, err := listPoints(cmd.Context(), g)
			if err != nil {
				return err
			}
			for _, p := range points {
				if slices.ContainsFunc(going, func(b *pb.BranchInfo) bool { return b.Number == p.Branch }) {
					fmt.Fprintf(os.Stderr, "The kept point %s will be deleted with its lineage.\n", p)
				}
			}
			if !yes {
				if err := printHistories(os.Stderr, v, g.currentLabel(cmd.Context())); err != nil {
					return err
				}
				if err := confirm(cmd.InOrStdin(), os.Stderr, "Delete these lineages"+g.ofSource()+"?"); err != nil {
					return err
				}
			}
			if _, err := admin.DropHistory(cmd.Context(), &pb.DropHistoryRequest{Branch: branch, Force: abandon}); err != nil {
				return pageapi.CallError(address, err)
			}
			return g.print(cmd.OutOrStdout(), v, func(w io.Writer) error {
				for _, b := range v {
					fmt.Fprintf(w, "lineage %d%s is deleted: %s, %s to %s, %s on this node\n", b.Branch, g.ofSource(), b.Server, b.Oldest, b.Newest, values.Size(b.LocalBytes))
				}
				_, err := fmt.Fprintf(w, g.hint("the data will be removed in 24 hours; until then, \"everpage history undrop %d\" cancels the deletion\n"), branch)
				return err
			})
		},
	}
	c.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	abandonMountsFlag(c, &abandon)
	return c
}

func newHistoryUndrop(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "undrop LINEAGE",
		Short: "Cancel the deletion of a lineage",
		Long: `Cancel the deletion of a lineage. This is possible until the cluster has run for 24 hours after
"everpage history drop".`,
		Example: "  everpage history undrop 1",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			branch, err := historyBranch(args[0])
			if err != nil {
				return err
			}
			return g.withClient(cmd.Context(), func(ctx context.Context, c *pageapi.Client) error {
				if _, err := descendants(ctx, c, branch); err != nil {
					return err
				}
				_, err := call.Admin(ctx, c, pb.AdminServiceClient.DropHistory, &pb.DropHistoryRequest{Branch: branch, Undo: true})
				return err
			})
		},
	}
}

func historyBranch(s string) (uint32, error) {
	n, err := target.ParseBranch(s)
	if err != nil || n == 0 {
		return 0, usageError{fmt.Errorf(`invalid lineage %q: specify a lineage number, as shown by "everpage history list"`, s)}
	}
	return n, nil
}

// confirm asks. Where nobody answers, --yes must be given.
func confirm(in io.Reader, out io.Writer, question string) error {
	fmt.Fprintf(out, "%s [y/N] ", question)
	answer, err := bufio.NewReader(in).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	switch strings.ToLower(strings.TrimSpace(answer)) {
	case "y", "yes":
		return nil
	case "":
		if err != nil {
			fmt.Fprintln(out) // end the line of the prompt
			return usageError{errors.New("could not read a confirmation from standard input; use --yes to proceed without one")}
		}
	}
	return errors.New("canceled; nothing was deleted")
}
