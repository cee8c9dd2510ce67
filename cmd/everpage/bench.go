package main

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/bench"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
)

func newBench(g *globals) *cobra.Command {
	c := &cobra.Command{
		Use:   "bench",
		Short: "Measure WAL ingest and page reads",
		Long:  `Measure how fast this machine ingests WAL, and how fast a running node serves pages.`,
		Example: `  everpage bench ingest --base /srv/cold-copy --wal /srv/archive
  everpage bench getpage`,
	}
	c.AddCommand(newBenchIngest(g), newBenchGetPage(g))
	return c
}

func newBenchIngest(g *globals) *cobra.Command {
	f, memory := bench.Ingest{CacheBytes: 96 << 20}, int64(defaultMemory)
	c := &cobra.Command{
		Use:   "ingest --base PGDATA --wal DIR",
		Short: "Measure WAL ingest speed, without a server",
		Long: `Measure how fast this machine ingests WAL. No server is needed.

The command imports the data directory of a stopped server (or an unpacked base backup), then
ingests a directory of WAL segments as a node that holds all shards would. It reports the time from
the first byte until the last LSN is durable and readable. The import is timed separately.

--decode-only measures the work that a node does for the WAL of shards that it does not hold: read,
check, decode and skip.`,
		Example: `  everpage bench ingest --base /srv/cold-copy --wal /srv/archive
  everpage bench ingest --base /srv/cold-copy --wal /srv/archive --decode-only -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if f.Base == "" || f.WAL == "" {
				return usageError{errors.New("--base and --wal are required")}
			}
			limitMemory(memory)
			r, err := f.Run(cmd.Context())
			if err != nil {
				return err
			}
			return g.print(cmd.OutOrStdout(), r, func(w io.Writer) error { return printIngest(w, r) })
		},
	}
	fl := c.Flags()
	fl.StringVar(&f.Base, "base", "", "data `directory` of a stopped server, or an unpacked base backup")
	fl.StringVar(&f.WAL, "wal", "", "`directory` with all WAL segments since the checkpoint of --base")
	fl.StringVar(&f.Store, "store", "", "empty or new `directory` for the page store (default: a temporary one, removed afterwards)")
	fl.BoolVar(&f.DecodeOnly, "decode-only", false, "only decode and skip records, as for the shards of other nodes")
	values.SizeVar(fl, &f.CacheBytes, "cache", "`size` of the page store's block cache")
	values.SizeVar(fl, &f.MemtableBytes, "memtable-size", "`size` of the page versions buffered in memory before they are flushed to disk (0: the default)")
	values.SizeVar(fl, &memory, "memory", "soft limit on the `size` of the Go runtime's memory")
	fl.StringVar(&f.Profile, "cpu-profile", "", "write a CPU profile of the measured phase to this `file`")
	return c
}

func printIngest(w io.Writer, r *bench.IngestResult) error {
	if r.Mode == "ingest" {
		fmt.Fprintf(w, "import: %s in %.2f s\n", values.Size(r.ImportBytes), r.ImportSeconds)
	}
	fmt.Fprintf(w, "%s: %s to %s, %s of WAL, %d records (%s)\n", r.Mode, r.Start, r.End, values.Size(r.WALBytes), r.Records, r.EndReason)
	fmt.Fprintf(w, "%.2f s (%.2f s of CPU): %.1f MB/s, %.1f MB per CPU second, %.3f µs per record\n", r.Seconds, r.CPUSeconds, r.MBPerSecond, r.MBPerCPU,
		r.Seconds*1e6/float64(max(1, r.Records)))
	if r.Mode == "ingest" {
		fmt.Fprintf(w, "readable after %.2f s; page store %s, %s written, %d images added; peak memory %s\n", r.ReadSeconds, values.Size(r.StoreBytes), values.Size(r.WrittenBytes),
			r.Images, values.Size(r.PeakRSSBytes))
	}
	return nil
}

func newBenchGetPage(g *globals) *cobra.Command {
	var f bench.GetPage
	var lsn string
	c := &cobra.Command{
		Use:   "getpage",
		Short: "Measure page read latency and throughput of a running node",
		Long: `Measure the latency and throughput of page reads from a running node.

The command first reads --pages random pages once to warm the node's caches. Two phases follow, each
lasting --duration. In the first, one client reads one page at a time (latency). In the second,
--clients clients read --batch pages per request (throughput).`,
		Example: "  everpage bench getpage --clients 8 --batch 32 -o json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			at, err := optionalLSN("--lsn", lsn)
			if err != nil {
				return err
			}
			if f.Pages < 1 || f.Clients < 1 || f.Batch < 1 || f.Batch > pageapi.MaxBatch || f.Duration <= 0 {
				return usageError{fmt.Errorf("--pages, --clients and --duration must be greater than 0, and --batch must be between 1 and %d", pageapi.MaxBatch)}
			}
			client, err := g.client()
			if err != nil {
				return err
			}
			defer client.Close()
			r, err := f.Run(cmd.Context(), client, at, g.timeout)
			if err != nil {
				return err
			}
			return g.print(cmd.OutOrStdout(), r, func(w io.Writer) error { return printGetPage(w, r) })
		},
	}
	fl := c.Flags()
	fl.IntVar(&f.Pages, "pages", 4096, "`number` of distinct pages to read")
	fl.IntVar(&f.Clients, "clients", 8, "`number` of concurrent clients in the throughput phase")
	fl.IntVar(&f.Batch, "batch", 32, "`number` of pages per request in the throughput phase")
	f.Duration = 5 * time.Second
	values.SpanVar(fl, &f.Duration, "duration", "`duration` of each phase")
	fl.Uint64Var(&f.Seed, "seed", 1, "`seed` for the random choice of pages")
	fl.StringVar(&lsn, "lsn", "", "`LSN` to read at (default: the latest readable LSN)")
	return c
}

func printGetPage(w io.Writer, r *bench.GetPageResult) error {
	fmt.Fprintf(w, "%d pages at %s, seed %d\n", r.Pages, r.LSN, r.Seed)
	row := func(what string, l bench.Latencies, pages float64) []string {
		rate := ""
		if pages > 0 {
			rate = fmt.Sprintf("%.0f", pages)
		}
		return []string{what, fmt.Sprint(l.N), fmt.Sprintf("%.1f", l.P50), fmt.Sprintf("%.1f", l.P99), fmt.Sprintf("%.1f", l.P999), fmt.Sprintf("%.1f", l.Max), rate}
	}
	return columns(w, []string{"CLIENTS", "REQUESTS", "P50 µs", "P99 µs", "P99.9 µs", "MAX µs", "PAGES/S"},
		row("1, a page at a time", r.Latency, 0),
		row(fmt.Sprintf("%d, %d pages at a time", r.Clients, r.Batch), r.BatchLatency, r.PagesPerSecond))
}
