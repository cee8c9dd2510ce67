package main

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"everpage/chunk/verify"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/waldump"
)

func newWAL(g *globals) *cobra.Command {
	c := &cobra.Command{
		Use:   "wal",
		Short: "Summarize, dump, verify and fetch WAL",
		Long: `Work with WAL. The subcommands stats and fetch query the cluster; dump and verify read local files
and need no node.`,
		Example: `  everpage wal stats --from '6 hours ago'
  everpage wal dump /var/lib/postgresql/15/main/pg_wal`,
	}
	c.AddCommand(newWALStats(g), newWALDump(g), newWALVerify(g), newWALFetch(g))
	return c
}

func newWALDump(g *globals) *cobra.Command {
	var start, end string
	c := &cobra.Command{
		Use:   "dump FILE|DIR",
		Short: "Print WAL records, like pg_waldump",
		Long: `Print the records of a WAL segment file, or of a directory of segments, as pg_waldump does: resource
manager, lengths, transaction ID, LSN, previous LSN, record type and block references. -o json
prints one object per line.

The major version is detected from the segments; PostgreSQL ` + pg.MajorRange() + ` is supported.

Reaching the end of the WAL is not an error, but corrupt data before the end is.`,
		Example: `  everpage wal dump /var/lib/postgresql/15/main/pg_wal --start 0/16B3740 --end 0/17B3740
  everpage wal dump 000000010000000000000001 -o json`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			from, err := optionalLSN("--start", start)
			if err != nil {
				return err
			}
			to, err := optionalLSN("--end", end)
			if err != nil {
				return err
			}
			r, closer, err := waldump.Open(args[0], from, to)
			if err != nil {
				return err
			}
			defer closer.Close()
			w := bufio.NewWriterSize(cmd.OutOrStdout(), 1<<16)
			n, err := waldump.Write(w, r, redo.RecordName, g.output == "json")
			if flushErr := w.Flush(); flushErr != nil {
				return flushErr
			}
			if wal.IsEnd(err) {
				if !g.quiet {
					fmt.Fprintf(os.Stderr, "%d records; %v\n", n, err)
				}
				return nil
			}
			return err
		},
	}
	c.Flags().StringVar(&start, "start", "", "start at the first record that begins at or after this `LSN`")
	c.Flags().StringVar(&end, "end", "", "stop at this `LSN`")
	return c
}

func optionalLSN(flag, s string) (pg.LSN, error) {
	if s == "" {
		return 0, nil
	}
	l, err := pg.ParseLSN(s)
	if err != nil {
		return 0, usageError{fmt.Errorf("%s: %w", flag, err)}
	}
	return l, nil
}

func newWALVerify(g *globals) *cobra.Command {
	var o verify.Options
	c := &cobra.Command{
		Use:   "verify --base PGDATA --wal DIR [--final PGDATA]",
		Short: "Replay WAL offline and compare every page with PostgreSQL's",
		Long: `Import the data directory of a stopped server (or an unpacked base backup), and ingest a directory
of WAL segments exactly as a node does. Then compare every page with the image that PostgreSQL
logged. The WAL must come from a primary that ran with wal_consistency_checking = all.

--final also compares every block of every relation, every SLRU segment and pg_control with the data
directory of a server that was stopped at the end of the WAL.

For each difference the command prints the LSN, the page and the first differing bytes. It also
lists unknown record types. The exit code is 6 if anything differs.`,
		Example: `  everpage wal verify --base /srv/cold-copy --wal /srv/archive --final /srv/stopped`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.Base == "" || o.WAL == "" {
				return usageError{fmt.Errorf("--base and --wal are required")}
			}
			p := newProgress(os.Stderr, g.quiet)
			o.Progress = func(at pg.LSN, _ uint64) { p.Show("verifying", 0, 0, "at "+at.String()) }
			began := time.Now()
			report, err := verify.Run(cmd.Context(), o)
			p.Done()
			if printErr := g.print(cmd.OutOrStdout(), report, func(w io.Writer) error { return printReport(w, report, time.Since(began)) }); printErr != nil {
				return printErr
			}
			if err != nil {
				return err
			}
			return verdict(report)
		},
	}
	c.Flags().StringVar(&o.Base, "base", "", "data `directory` of a stopped server, or an unpacked base backup")
	c.Flags().StringVar(&o.WAL, "wal", "", "`directory` with all WAL segments since the checkpoint of --base")
	c.Flags().StringVar(&o.Final, "final", "", "data `directory` of a server that was stopped at the end of the WAL")
	c.Flags().StringVar(&o.Store, "store", "", "`directory` for the page store (default: a temporary one, removed afterwards)")
	return c
}

// verdict is the error of a verification that found something, with all that counts.
func verdict(r *verify.Report) error {
	if r.OK() {
		return nil
	}
	return verifyError{fmt.Errorf("verification failed: %d mismatches, %d damaged pages, %d damaged pages in the base backup, %d invariant violations, %d unknown record types",
		r.Mismatches, r.Damaged, len(r.DamagedInBase), len(r.Violations), len(r.Unknown))}
}

func printReport(w io.Writer, r *verify.Report, took time.Duration) error {
	fmt.Fprintf(w, "PostgreSQL %d, %s to %s: %d records in %s (%s)\n\n", r.Major, r.Start, r.End, r.Records, took.Round(time.Millisecond), r.EndReason)
	rows := [][]string{{"RECORD", "RECORDS", "PAGES COMPARED", "MISMATCHES"}}
	for _, name := range slices.Sorted(maps.Keys(r.Types)) {
		t := r.Types[name]
		rows = append(rows, []string{name, strconv.FormatUint(t.Records, 10), strconv.FormatUint(t.Pages, 10), strconv.FormatUint(t.Mismatches, 10)})
	}
	rows = append(rows, []string{"all", strconv.FormatUint(r.Records, 10), strconv.FormatUint(r.Compared, 10), strconv.FormatUint(r.Mismatches, 10)})
	if err := columns(w, rows...); err != nil {
		return err
	}
	fmt.Fprintf(w, "\nvisibility map pages compared: %d; bits that only the primary has (safe): %d\n", r.VMCompared, r.VMMissing)
	if f := r.Final; f != nil {
		fmt.Fprintf(w, "final directory: %d pages compared, %d identical, %d SLRU segments and small files\n", f.Pages, f.Identical, f.Objects)
		for _, kind := range slices.Sorted(maps.Keys(f.Tolerated)) {
			fmt.Fprintf(w, "  tolerated, because not determined by WAL: %s: %d\n", kind, f.Tolerated[kind])
		}
	}
	for _, m := range r.Found {
		fmt.Fprintf(w, "MISMATCH at %s, %s, %s", m.LSN, m.Record, m.Page)
		if m.Ours != "" {
			fmt.Fprintf(w, ", from byte %d: ours %s, PostgreSQL's %s", m.Offset, m.Ours, m.Theirs)
		}
		if m.Text != "" {
			fmt.Fprintf(w, " (%s)", m.Text)
		}
		fmt.Fprintln(w)
	}
	for _, l := range []struct {
		what string
		list []string
	}{{"unknown", r.Unknown}, {"invalid checksum in the base backup", r.DamagedInBase}, {"invariant violation", r.Violations}} {
		for _, text := range l.list {
			fmt.Fprintf(w, "%s: %s\n", l.what, text)
		}
	}
	if r.Damaged > 0 {
		fmt.Fprintf(w, "%d after-images of pages that could not be reconstructed\n", r.Damaged)
	}
	return nil
}
