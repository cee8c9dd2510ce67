package main

import (
	"errors"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/call"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

type gcView struct {
	Horizon pg.LSN        `json:"horizon_lsn"`
	Local   []garbageView `json:"local"`
	Objects []string      `json:"objects"`
	Bytes   uint64        `json:"bytes"`
	Store   bool          `json:"store"` // there is one
	DryRun  bool          `json:"dry_run"`
}

type garbageView struct {
	Node     string `json:"node"`
	Branch   uint32 `json:"branch"`
	Horizon  pg.LSN `json:"horizon_lsn"`
	Seen     uint64 `json:"seen_bytes"`
	Gone     uint64 `json:"gone_bytes"`
	Versions uint64 `json:"gone_versions"`
	Error    string `json:"error,omitempty"`
}

func newGC(g *globals) *cobra.Command {
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "gc",
		Short: "Run garbage collection now",
		Long: `Run garbage collection now: delete history that is older than the retention policy on all nodes, and
delete objects that are no longer needed from the object store.

The cluster also does this automatically, in the background. --dry-run lists what would be removed
and changes nothing.`,
		Example: `  everpage gc --dry-run
  everpage gc -o json`,
		Args: cobra.NoArgs,
		RunE: g.connected(func(cmd *cobra.Command, _ []string, client *pageapi.Client) error {
			resp, err := call.Backup(cmd.Context(), client, pb.BackupServiceClient.CollectGarbage, &pb.CollectGarbageRequest{DryRun: dryRun})
			if err != nil {
				return err
			}
			v := gcView{
				Horizon: pg.LSN(resp.HorizonLsn), Local: []garbageView{}, Objects: append([]string{}, resp.Objects...),
				Bytes: resp.Bytes, Store: resp.Store, DryRun: dryRun,
			}
			var failed error
			for _, l := range resp.Local {
				v.Local = append(v.Local, garbageView{l.Node, l.Branch, pg.LSN(l.HorizonLsn), l.SeenBytes, l.GoneBytes, l.GoneVersions, l.Error})
				if l.Error != "" {
					failed = errors.Join(failed, fmt.Errorf("garbage collection failed on %s: %s", l.Node, l.Error))
				}
			}
			if err := g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return printGC(w, g, v) }); err != nil {
				return err
			}
			return failed
		}),
	}
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "only list what would be removed")
	return cmd
}

func printGC(w io.Writer, g *globals, v gcView) error {
	what := "removed"
	if v.DryRun {
		what = "to be removed"
	}
	if len(v.Local) > 0 {
		rows := [][]string{{"NODE", "LINEAGE", "HORIZON", "SCANNED", "GARBAGE", "VERSIONS", ""}}
		for _, l := range v.Local {
			rows = append(rows, []string{l.Node, strconv.Itoa(int(l.Branch)), l.Horizon.String(), values.Size(l.Seen), values.Size(l.Gone), strconv.FormatUint(l.Versions, 10), l.Error})
		}
		if err := columns(w, rows...); err != nil {
			return err
		}
	} else {
		fmt.Fprintln(w, g.hint(`no node has history to remove; use "everpage retention set" to change how much is kept`))
	}
	if !v.Store {
		return nil
	}
	for _, o := range v.Objects {
		fmt.Fprintln(w, o)
	}
	_, err := fmt.Fprintf(w, "%d objects in the object store %s, %s\n", len(v.Objects), what, values.Size(v.Bytes))
	return err
}
