package main

import (
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"everpage/cmd/internal/values"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/wal/pg"
)

func newLSN(g *globals) *cobra.Command {
	var at targetFlags
	c := &cobra.Command{
		Use:   "lsn [TARGET | --time T | --xid X | --name N] [--before]",
		Short: "Find the LSN of a time, transaction or restore point",
		Long: `Resolve a recovery target to an LSN, and list the commits around it. Commits marked "after" are not
yet visible at that LSN.

  --time T   start of the first commit or abort record, in WAL order, whose time is after T
             (with --before: at or after T)
  --xid X    end of the transaction's commit or abort record (with --before: its start)
  --name N   end of the restore point's record (with --before: its start)

` + momentHelp + `

TARGET is interpreted as in "everpage sql" and the console: the name of a restore point takes
precedence over a time.

Without a target, the command waits up to --timeout for the primary's latest commit, and prints the
latest readable LSN. It does the same, with a note, if T is later than the last commit. A time in
the future is an error.

A time without a zone is read in the zone of PGTZ, of TZ, or of this machine. The output shows which
zone was used, with a warning if the primary's zone differs.`,
		Example: `  everpage lsn --time '2026-03-01 12:00:00+00'
  everpage lsn --time '10 minutes ago'
  everpage lsn --xid 4711 --before
  everpage lsn 'before transaction 4711'`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := at.setMoment(args); err != nil {
				return err
			}
			return g.withClient(cmd.Context(), func(_ context.Context, c *pageapi.Client) error {
				targets := g.targets(c, "lsn")
				targets.Messages = cmd.ErrOrStderr()
				p, err := targets.Resolve(cmd.Context(), at.Spec)
				if err != nil {
					return err
				}
				return g.print(cmd.OutOrStdout(), resolutionJSON(p), func(w io.Writer) error { return printResolution(w, &p.Resolution) })
			})
		},
	}
	at.allFlags(c.Flags())
	return c
}

type resolutionView struct {
	LSN     pg.LSN       `json:"lsn"`
	Branch  uint32       `json:"branch,omitempty"`
	Note    string       `json:"note,omitempty"`
	Warning string       `json:"warning,omitempty"`
	Around  []aroundView `json:"around"`
}

// aroundView is an event beside the LSN: it is part of the state there if it ends at or before it.
type aroundView struct {
	Start pg.LSN   `json:"start_lsn"`
	End   pg.LSN   `json:"end_lsn"`
	Kind  string   `json:"kind"`
	XID   uint32   `json:"xid,omitempty"`
	Time  jsonTime `json:"time"`
	Name  string   `json:"name,omitempty"`
}

func resolutionJSON(r target.Point) resolutionView {
	v := resolutionView{LSN: r.LSN, Branch: r.Branch, Note: r.Note, Warning: r.Warning, Around: []aroundView{}}
	for _, e := range r.Around {
		v.Around = append(v.Around, aroundView{e.Start, e.End, e.Kind, e.XID, jsonTime(e.Time), pg.Text(e.Name)})
	}
	return v
}

// jsonTime is a time as PostgreSQL prints it.
type jsonTime pg.Timestamp

func (t jsonTime) MarshalText() ([]byte, error) { return []byte(values.Time(pg.Timestamp(t))), nil }

func printResolution(w io.Writer, r *pageapi.Resolution) error {
	fmt.Fprintln(w, r.LSN)
	if r.Note != "" {
		fmt.Fprintln(w, r.Note)
	}
	if len(r.Around) == 0 {
		return nil
	}
	fmt.Fprintln(w)
	rows := [][]string{{"", "START", "END", "RECORD", "XID", "TIME"}}
	for _, e := range r.Around {
		where := "before"
		if e.End > r.LSN {
			where = "after"
		}
		what, xid := e.Kind, strconv.FormatUint(uint64(e.XID), 10)
		if e.Name != "" {
			what, xid = fmt.Sprintf("%s %q", e.Kind, e.Name), ""
		}
		rows = append(rows, []string{where, e.Start.String(), e.End.String(), what, xid, values.Time(e.Time)})
	}
	return columns(w, rows...)
}
