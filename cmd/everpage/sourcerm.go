package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"everpage/cluster/command"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

type sourceRemovalView struct {
	Source       string   `json:"source"`
	Removed      bool     `json:"removed"`
	DeletedHours uint32   `json:"deleted_in_hours,omitempty"`
	DroppedSlots []string `json:"dropped_slots,omitempty"`
	SQL          string   `json:"sql,omitempty"`     // that drops the slots that are left
	Message      string   `json:"message,omitempty"` // names their servers
}

func newSourceRemove(g *globals) *cobra.Command {
	var abandon bool
	var yes, force, undo bool
	c := &cobra.Command{
		Use:   "rm NAME",
		Short: "Remove a source and delete its history",
		Long: `Remove a source. The command asks for confirmation, and detaches the source's primary as
"everpage detach" does. From then on the source cannot be read, not even by its clones.

Its history is deleted from the nodes and from the object store after the cluster has run for
another 24 hours. Until then its name stays taken, and --undo restores it without a primary.`,
		Example: `  everpage source rm billing
  everpage source rm billing --undo`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, name := cmd.Context(), args[0]
			if err := command.CheckSourceName(name); err != nil {
				return usageError{err}
			}
			if g.source != "" && g.source != name {
				return usageError{fmt.Errorf("--source %s contradicts the argument %s", g.source, name)}
			}
			if undo && force {
				return usageError{errors.New("--force cannot be used with --undo")}
			}
			g.source = "" // a removed source cannot be addressed
			before, err := callAdmin(ctx, g, pb.AdminServiceClient.RemoveSource, &pb.RemoveSourceRequest{Name: name, Undo: undo, DryRun: !undo, Force: abandon})
			if err != nil {
				return err
			}
			w, v := cmd.OutOrStdout(), sourceRemovalView{Source: name}
			if undo {
				return g.print(w, v, func(w io.Writer) error { return printUndone(w, name, before.Removed) })
			}
			if !before.Removed {
				warnOfRemoval(os.Stderr, name, before)
			}
			if !yes && !before.Removed {
				if err := confirm(cmd.InOrStdin(), os.Stderr, fmt.Sprintf("Remove source %q and delete all its history?", name)); err != nil {
					return err
				}
			}
			detached := &pb.DetachResponse{}
			if before.Primary != "" {
				of := *g
				of.source = name
				if detached, err = detach(ctx, &of, force, abandon); err != nil {
					return err
				}
			}
			after, err := callAdmin(ctx, g, pb.AdminServiceClient.RemoveSource, &pb.RemoveSourceRequest{Name: name, Force: abandon})
			if err != nil {
				printDetached(os.Stderr, detached)
				return err
			}
			v.Removed, v.DeletedHours, v.DroppedSlots, v.SQL = true, after.Hours, detached.DroppedSlots, detached.Sql
			v.Message = detached.Message
			return g.print(w, v, func(w io.Writer) error {
				printDetached(w, detached)
				_, err := fmt.Fprintf(w, "source %q is removed, and its data will be deleted in %s\nuntil then, \"everpage source rm %[1]s --undo\" restores it\n",
					name, count(int(v.DeletedHours), "hour"))
				return err
			})
		},
	}
	c.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	c.Flags().BoolVar(&force, "force", false, "detach even if the nodes are synchronous standbys of the primary; its commits will then hang")
	c.Flags().BoolVar(&undo, "undo", false, "restore a source that was removed within the last 24 hours")
	abandonMountsFlag(c, &abandon)
	return c
}

// warnOfRemoval says what goes with a source.
func warnOfRemoval(w io.Writer, name string, s *pb.RemoveSourceResponse) {
	if s.Primary != "" {
		fmt.Fprintf(w, "The primary of source %q, %s, will be detached.\n", name, s.Primary)
	}
	if len(s.Points) > 0 {
		fmt.Fprintf(w, "These kept points will be deleted: %s.\n", strings.Join(s.Points, ", "))
	}
	if s.Leases > 0 {
		fmt.Fprintf(w, "The source has %s; the clones, mounts and restores that hold them will fail.\n", count(int(s.Leases), "lease"))
	}
}

func printUndone(w io.Writer, name string, wasRemoved bool) (err error) {
	if wasRemoved {
		_, err = fmt.Fprintf(w, "source %q is restored; to follow its primary again, run \"everpage attach CONNINFO --source %[1]s\"\n", name)
	} else {
		_, err = fmt.Fprintf(w, "source %q was not removed\n", name)
	}
	return err
}
