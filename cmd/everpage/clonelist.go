package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/wal/pg"
)

func newCloneList(g *globals, home homeFunc) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List clones and their status",
		Long: `List this account's clones with their state, target, disk usage, number of connections and lease.
The cluster retains a clone's pages at least until its lease expires. The supervisor renews the
lease while it is running. --source lists only the clones of one source.

The state is one of:

  running     the server accepts connections
  starting    the server is starting
  stopped     the clone was stopped, and keeps its data
  failed      the server exited or could not start; the supervisor retries
  unfinished  the clone is being created, or its creation was interrupted
  lost        the cluster does not have the clone's history

A clone is lost if a recovery from the object store lacked its WAL, or if its lease expired and the
history was deleted. Reads of pages that are not on its disk then fail. It recovers automatically if
a primary sends the same WAL again.`,
		Example: `  everpage clone list
  everpage clone list -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			list := []clone.State{}
			h, err := home()
			if err != nil {
				return err
			}
			entries, err := os.ReadDir(string(h))
			if err == nil && !slices.ContainsFunc(entries, fs.DirEntry.IsDir) || errors.Is(err, fs.ErrNotExist) {
				return g.print(cmd.OutOrStdout(), list, func(w io.Writer) error { return printClones(w, list) }) // no supervisor is needed to say that there is none
			}
			return supervised(home, func(s *clone.Client) error {
				all, err := s.List(cmd.Context())
				if err != nil {
					return err
				}
				for _, c := range all {
					if g.source == "" || c.State != clone.Unfinished && c.SourceName() == g.source {
						list = append(list, c)
					}
				}
				return g.print(cmd.OutOrStdout(), list, func(w io.Writer) error { return printClones(w, list) })
			})
		},
	}
}

// checkCloneSource refuses a clone of another source than the one that --source names.
func checkCloneSource(g *globals, home homeFunc, name string) error {
	h, err := home()
	if err != nil || g.source == "" {
		return err
	}
	if c, err := h.Get(name); err == nil && c.SourceName() != g.source {
		return pageapi.Errorf(pageapi.NotFound, "clone %q belongs to source %q, not to %q", name, c.SourceName(), g.source)
	}
	return nil
}

func printClones(w io.Writer, list []clone.State) error {
	rows := [][]string{{"NAME", "STATE", "AS OF", "AGE", "ON DISK", "CLIENTS", "PAGES KEPT UNTIL", "URI"}}
	for _, c := range list {
		if c.State == clone.Unfinished {
			rows = append(rows, []string{c.Name, c.State, "", "", values.Size(c.Bytes), "", "", c.Problem})
			continue
		}
		as, kept := c.LSN.String(), "all pages local"
		if !c.Time.IsZero() {
			as += " " + values.Time(pg.TimestampOf(c.Time))
		}
		if c.State == clone.Lost {
			kept = "lost"
		} else if !c.Complete && c.MountID != "" {
			kept = "no expiry"
		} else if !c.Complete && c.Lease.Expires.IsZero() {
			kept = "no lease"
		} else if !c.Complete {
			kept = c.Lease.Expires.Local().Format("2006-01-02 15:04") + " (" + leaseKeeps(c.Lease.Moment) + ")"
		}
		rows = append(rows, []string{c.Name, c.State, as, values.Age(time.Since(c.Created)), values.Size(c.Bytes), fmt.Sprint(c.Connections), kept, c.URI})
	}
	if slices.ContainsFunc(list, func(c clone.State) bool { return c.SourceName() != pageapi.DefaultSource }) {
		rows[0] = slices.Insert(rows[0], 1, "SOURCE")
		for i, c := range list {
			source := c.SourceName()
			if c.State == clone.Unfinished {
				source = ""
			}
			rows[i+1] = slices.Insert(rows[i+1], 1, source)
		}
	}
	if err := columns(w, rows...); err != nil {
		return err
	}
	for _, c := range list {
		if c.Problem != "" && c.State != clone.Unfinished {
			fmt.Fprintf(w, "%s: %s\n", c.Name, c.Problem)
		}
	}
	return nil
}
