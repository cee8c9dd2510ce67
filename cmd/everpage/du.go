package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/call"
	"everpage/cmd/everpage/internal/sourcelist"
	"everpage/cmd/internal/values"
	"everpage/cmd/target"
	"everpage/cmd/target/relation"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

type usageView struct {
	Branch    uint32          `json:"branch"`
	Relations []relationUsage `json:"relations"` // largest first
	Others    uint64          `json:"others_bytes"`
	Databases []relationUsage `json:"databases"`
	Pages     uint64          `json:"history_bytes"` // of all relations, one copy
	Local     uint64          `json:"local_bytes"`   // of all nodes' stores
	Spool     uint64          `json:"spool_bytes"`
	Store     uint64          `json:"store_bytes"`
	StoreWAL  uint64          `json:"store_wal_bytes"`
	Silent    []string        `json:"silent"` // nodes that did not answer
	amongSources
}

type relationUsage struct {
	Name    string `json:"name"`               // by number
	Title   string `json:"relation,omitempty"` // its name now; a relation that was dropped has none
	Bytes   uint64 `json:"history_bytes"`
	Current uint64 `json:"current_bytes"`
}

func newDU(g *globals) *cobra.Command {
	var top int
	var branch string
	cmd := &cobra.Command{
		Use:   "du",
		Short: "Show the disk space used by each relation's history",
		Long: `Show the disk space used by the history of each relation, largest first, next to the relation's
current size.

The figures count one compressed copy of all retained page versions, including those from before
failovers. Versions that are still in memory are not counted. A relation that no longer exists is
shown by number, as tablespace/database/relation.

If the cluster has several sources and --source is not set, a table of all of them follows. Its
column OBJECT STORE counts pages, not WAL.`,
		Example: `  everpage du --top 10
  everpage du -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			number, err := target.ParseBranch(branch)
			if err != nil {
				return err
			}
			if top < 0 {
				return usageError{fmt.Errorf("invalid --top %d: specify a number of relations, or 0 for all", top)}
			}
			return g.withClient(cmd.Context(), func(ctx context.Context, c *pageapi.Client) error {
				return g.printSources(ctx, c, cmd.OutOrStdout(), sourcelist.Usage, func(among amongSources) (detail, error) {
					resp, err := call.Backup(ctx, c, pb.BackupServiceClient.DiskUsage, &pb.DiskUsageRequest{Branch: number})
					if err != nil {
						return detail{}, err
					}
					v := usageOf(resp, top)
					v.amongSources = among
					if err := v.name(ctx, c); err != nil {
						fmt.Fprintln(cmd.ErrOrStderr(), "note: could not look up relation names:", err)
					}
					return detail{v, func(w io.Writer) error { return printUsage(w, v) }}, nil
				})
			})
		},
	}
	cmd.Flags().IntVar(&top, "top", 20, "`number` of relations to list (0: all)")
	cmd.Flags().StringVar(&branch, "branch", "main", branchUsage)
	return cmd
}

func usageOf(r *pb.DiskUsageResponse, top int) usageView {
	v := usageView{
		Branch: r.Branch, Relations: []relationUsage{}, Databases: []relationUsage{}, Local: r.LocalBytes, Spool: r.SpoolBytes, Store: r.StoreBytes, StoreWAL: r.WalBytes,
		Silent: append([]string{}, r.Silent...),
	}
	databases := map[string]int{}
	for i, rel := range r.Relations {
		v.Pages += rel.Bytes
		if top == 0 || i < top {
			v.Relations = append(v.Relations, relationUsage{Name: rel.Relation, Bytes: rel.Bytes, Current: rel.CurrentBytes})
		} else {
			v.Others += rel.Bytes
		}
		part := strings.Split(rel.Relation, "/")
		if len(part) != 3 {
			continue
		}
		name := part[0] + "/" + part[1]
		j, ok := databases[name]
		if !ok {
			j = len(v.Databases)
			databases[name] = j
			v.Databases = append(v.Databases, relationUsage{Name: name})
		}
		v.Databases[j].Bytes += rel.Bytes
		v.Databases[j].Current += rel.CurrentBytes
	}
	return v
}

// name fills in what relations and databases are called now.
func (v *usageView) name(ctx context.Context, c *pageapi.Client) error {
	if len(v.Relations) == 0 {
		return nil
	}
	names, _, err := relation.NamesAt(ctx, c, pageapi.Position{Branch: v.Branch})
	if err != nil {
		return err
	}
	files := make([]pg.RelFileLocator, len(v.Relations))
	for i, r := range v.Relations {
		files[i], _ = pg.ParseRel(r.Name) // an SLRU has no other name
	}
	known, err := relation.NamesOf(ctx, names, files)
	for i := range v.Relations {
		v.Relations[i].Title = known[files[i]].Describe()
	}
	for i := range v.Databases {
		d := &v.Databases[i]
		if file, err := pg.ParseRel(d.Name + "/1"); err == nil {
			d.Title = names.Database(file.DB)
		}
	}
	return err
}

func printUsage(w io.Writer, v usageView) error {
	rows := [][]string{{"RELATION", "HISTORY", "CURRENT SIZE"}}
	for _, r := range v.Relations {
		rows = append(rows, []string{cmp.Or(r.Title, r.Name), values.Size(r.Bytes), values.Size(r.Current)})
	}
	if v.Others > 0 {
		rows = append(rows, []string{"others", values.Size(v.Others), ""})
	}
	if err := columns(w, rows...); err != nil {
		return err
	}
	fmt.Fprintln(w)
	rows = [][]string{{"DATABASE", "HISTORY", "CURRENT SIZE"}}
	for _, r := range v.Databases {
		rows = append(rows, []string{cmp.Or(r.Title, r.Name), values.Size(r.Bytes), values.Size(r.Current)})
	}
	if err := columns(w, rows...); err != nil {
		return err
	}
	fmt.Fprintf(w, "\ntotal history: %s; on the nodes: %s of pages and %s of WAL", values.Size(v.Pages), values.Size(v.Local), values.Size(v.Spool))
	if v.Store > 0 || v.StoreWAL > 0 {
		fmt.Fprintf(w, "; in the object store: %s of pages and %s of WAL", values.Size(v.Store), values.Size(v.StoreWAL))
	}
	fmt.Fprintln(w)
	if len(v.Silent) > 0 {
		fmt.Fprintf(w, "not counted, because these nodes did not respond: %s\n", strings.Join(v.Silent, ", "))
	}
	return nil
}
