package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"everpage/cmd/doctor"
	"everpage/cmd/everpage/internal/call"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// damagedRelation is a relation that can't be read whole.
type damagedRelation struct {
	Path   string `json:"path"`
	Name   string `json:"name,omitempty"`
	Pages  uint64 `json:"pages"`
	Since  pg.LSN `json:"since_lsn"`
	Reason string `json:"reason"`
}

func damagedRelations(list []*pb.DamagedRelation) []damagedRelation {
	out := []damagedRelation{}
	for _, r := range list {
		out = append(out, damagedRelation{r.Path, r.Name, r.Pages, pg.LSN(r.SinceLsn), r.Reason})
	}
	return out
}

// printDamaged prints the damaged relations, and says if the list does not cover some shards.
func printDamaged(w io.Writer, list []damagedRelation, uninspected uint32) error {
	if uninspected > 0 {
		fmt.Fprintln(w, doctor.Uninspected(uninspected))
	}
	if len(list) == 0 {
		return nil
	}
	rows := [][]string{{"DAMAGED", "PATH", "PAGES", "SINCE", "REASON"}}
	for _, r := range list {
		rows = append(rows, []string{r.Name, r.Path, fmt.Sprint(r.Pages), r.Since.String(), r.Reason})
	}
	return columns(w, rows...)
}

func newRepair(g *globals) *cobra.Command {
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "repair",
		Short: "Replay WAL records that an older release could not replay",
		Long: `Replay WAL records that an older release of Everpage did not support, and list the relations that
are still unreadable.

An unsupported record does not stop ingest, but the pages that it modified are unreadable from its
LSN onward. A newer release that supports the record repairs those pages immediately. If the record
changed more than pages, such as the size of a relation or the status of transactions, the nodes
ingest the WAL again from that LSN. Later LSNs cannot be read until they have caught up.

Nodes start the repair automatically once all of them run the newer release. This command starts it
now.`,
		Example: `  everpage repair --dry-run
  everpage repair`,
		Args: cobra.NoArgs,
		RunE: g.connected(func(cmd *cobra.Command, _ []string, client *pageapi.Client) error {
			r, err := call.Admin(cmd.Context(), client, pb.AdminServiceClient.Repair, &pb.RepairRequest{DryRun: dryRun})
			if err != nil {
				return err
			}
			v := struct {
				From        pg.LSN            `json:"from_lsn"`
				Relations   []damagedRelation `json:"damaged"`
				Uninspected uint32            `json:"uninspected_shards,omitempty"`
				Unredone    []string          `json:"unredone"`
			}{pg.LSN(r.FromLsn), damagedRelations(r.Relations), r.UninspectedShards, append([]string{}, r.Unredone...)}
			return g.print(cmd.OutOrStdout(), v, func(w io.Writer) error {
				switch {
				case v.From != 0 && dryRun:
					fmt.Fprintf(w, "WAL would be ingested again from %s\n", v.From)
				case v.From != 0:
					fmt.Fprintf(w, g.hint("ingesting WAL again from %s; run \"everpage status\" to see the progress\n"), v.From)
				case len(v.Relations)+len(v.Unredone) == 0 && v.Uninspected == 0:
					fmt.Fprintln(w, "nothing is damaged")
				}
				for _, u := range v.Unredone {
					fmt.Fprintln(w, u)
				}
				return printDamaged(w, v.Relations, v.Uninspected)
			})
		}),
	}
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "only list what would be repaired")
	return cmd
}
