package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/call"
	"everpage/cmd/internal/values"
	"everpage/cmd/target"
	"everpage/cmd/target/relation"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// statsView has one number for each step in each of its lists.
type statsView struct {
	Branch  uint32          `json:"branch"`
	From    jsonTime        `json:"from"`
	Step    uint32          `json:"step_seconds"`
	Steps   int             `json:"steps"`
	Unknown []uint32        `json:"unknown_minutes"` // of each step
	Kinds   []walOfKind     `json:"kinds"`
	Rels    []walOfRelation `json:"relations"`
	Others  walAmounts      `json:"others"` // of relations that are not listed
}

type walAmounts struct {
	Records []uint64 `json:"records"`
	Bytes   []uint64 `json:"bytes"` // images included
	Images  []uint64 `json:"image_bytes"`
}

type walOfKind struct {
	Name string `json:"name"`
	walAmounts
}

type walOfRelation struct {
	Name     string `json:"name"` // by number
	Relation string `json:"relation,omitempty"`
	Kind     string `json:"kind,omitempty"`
	Of       string `json:"of,omitempty"`
	walAmounts
	title string
	file  pg.RelFileLocator
}

func newWALStats(g *globals) *cobra.Command {
	var from, to, branch string
	var steps, top uint32
	c := &cobra.Command{
		Use:   "stats",
		Short: "Show WAL volume by record type and by relation",
		Long: `Show how much WAL was written in a period, by resource manager (like pg_waldump --stats) and by
relation. Full-page images are shown separately. Sizes are those of the records, without WAL page
headers.

Nodes collect these statistics per minute as they ingest WAL. Each minute lists its 1,000 busiest
relations and a total for the others. A record is counted in the minute of the last commit before
it. There are no statistics for WAL below the horizon, or for WAL ingested by a release that did not
collect them.

-o json returns a time series with one value per step, suitable for plotting.`,
		Example: `  everpage wal stats
  everpage wal stats --from 'yesterday 14:00' --to 'yesterday 15:00' --top 5
  everpage wal stats --from '6 hours ago' --steps 72 -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			number, err := target.ParseBranch(branch)
			if err != nil {
				return err
			}
			return g.withClient(cmd.Context(), func(ctx context.Context, c *pageapi.Client) error {
				begin, err := timeFlag(ctx, c, cmd.ErrOrStderr(), from)
				if err == nil {
					err = target.RefuseFuture(ctx, c, number, from, begin)
				}
				if err != nil {
					return fmt.Errorf("--from: %w", err)
				}
				end, err := timeFlag(ctx, c, cmd.ErrOrStderr(), to) // it only bounds the report, so it may lie ahead
				if err != nil {
					return fmt.Errorf("--to: %w", err)
				}
				req := &pb.ActivityRequest{
					Branch: number, FromUs: int64(pg.TimestampOf(begin.At)), ToUs: int64(pg.TimestampOf(end.At)), Steps: steps, Relations: top,
				}
				resp, err := call.Admin(ctx, c, pb.AdminServiceClient.Activity, req)
				if err != nil {
					return err
				}
				v := statsOf(resp)
				if err := v.name(ctx, c); err != nil {
					fmt.Fprintln(cmd.ErrOrStderr(), "note: could not look up relation names:", err)
				}
				return g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return printStats(w, v) })
			})
		},
	}
	c.Flags().StringVar(&from, "from", "1 hour ago", "start `time` of the period")
	c.Flags().StringVar(&to, "to", "now", "end `time` of the period")
	c.Flags().Uint32Var(&steps, "steps", 60, "maximum `number` of steps into which -o json divides the period")
	c.Flags().Uint32Var(&top, "top", 20, "`number` of relations to list")
	c.Flags().StringVar(&branch, "branch", "main", branchUsage)
	return c
}

// timeFlag reads a time as --time does, and tells which zone it assumed.
func timeFlag(ctx context.Context, c *pageapi.Client, notes io.Writer, text string) (target.Reading, error) {
	r, err := target.Zones{}.Read(ctx, c, text)
	if r.Assumed {
		fmt.Fprintln(notes, "note:", r.Echo)
	}
	if r.Warning != "" {
		fmt.Fprintln(notes, "warning:", r.Warning)
	}
	return r, err
}

func statsOf(r *pb.ActivityResponse) *statsView {
	v := &statsView{
		Branch: r.Branch, From: jsonTime(r.FromUs), Step: r.StepSeconds, Steps: len(r.UnknownMinutes), Unknown: r.UnknownMinutes,
		Kinds: []walOfKind{}, Rels: []walOfRelation{}, Others: amountsOf(r.Others),
	}
	for _, k := range r.Kinds {
		v.Kinds = append(v.Kinds, walOfKind{k.Name, amountsOf(k.Wal)})
	}
	for _, x := range r.Relations {
		file := pg.RelFileLocator{Spc: x.Spc, DB: x.Db, Rel: x.Rel}
		v.Rels = append(v.Rels, walOfRelation{Name: file.String(), file: file, walAmounts: amountsOf(x.Wal)})
	}
	return v
}

func amountsOf(w *pb.WALAmounts) walAmounts {
	return walAmounts{Records: append([]uint64{}, w.GetRecords()...), Bytes: append([]uint64{}, w.GetBytes()...), Images: append([]uint64{}, w.GetImageBytes()...)}
}

// longAgo bounds how many moments are looked at for the names of relations that are gone.
const longAgo = 4

// name fills in what relations are called now; of those that are gone, what they were called when they were last written to.
func (v *statsView) name(ctx context.Context, c *pageapi.Client) error {
	left := map[int][]*walOfRelation{-1: {}} // by the step that they were last written to in; -1: now
	for i := range v.Rels {
		left[-1] = append(left[-1], &v.Rels[i])
	}
	if len(v.Rels) == 0 {
		return nil
	}
	gone, err := v.nameAt(ctx, c, pageapi.Position{Branch: v.Branch}, left[-1])
	if err != nil {
		return err
	}
	delete(left, -1)
	for _, r := range gone {
		last := 0
		for i, n := range r.Records {
			if n > 0 {
				last = i
			}
		}
		left[last] = append(left[last], r)
	}
	looked := 0
	for step := v.Steps - 1; step >= 0 && looked < longAgo; step-- {
		if len(left[step]) == 0 {
			continue
		}
		looked++
		at := pg.Timestamp(v.From) + pg.Timestamp(int64(step)*int64(v.Step)*int64(time.Second/time.Microsecond))
		r, err := c.Resolve(ctx, pageapi.Target{Branch: v.Branch, Time: &at})
		if err != nil {
			continue // it is older than the horizon, say: numbers do
		}
		if _, err := v.nameAt(ctx, c, pageapi.Position{Branch: v.Branch, LSN: r.LSN}, left[step]); err != nil {
			return err
		}
	}
	return nil
}

// nameAt names relations as of a position, and returns those that have no name there.
func (v *statsView) nameAt(ctx context.Context, c *pageapi.Client, at pageapi.Position, list []*walOfRelation) (gone []*walOfRelation, err error) {
	names, _, err := relation.NamesAt(ctx, c, at)
	if err != nil {
		return nil, err
	}
	files := make([]pg.RelFileLocator, len(list))
	for i, r := range list {
		files[i] = r.file
	}
	known, err := relation.NamesOf(ctx, names, files)
	for _, r := range list {
		n, ok := known[r.file]
		if !ok {
			gone = append(gone, r)
			continue
		}
		r.Relation, r.Kind, r.Of, r.title = n.String(), n.Kind, n.Of, n.Describe()
	}
	return gone, err
}

func (a walAmounts) row(name string) []string {
	sum := func(list []uint64) (n uint64) {
		for _, x := range list {
			n += x
		}
		return n
	}
	return []string{name, strconv.FormatUint(sum(a.Records), 10), values.Size(sum(a.Bytes)), values.Size(sum(a.Images))}
}

func printStats(w io.Writer, v *statsView) error {
	rows := [][]string{{"KIND", "RECORDS", "SIZE", "FULL-PAGE IMAGES"}}
	for _, k := range v.Kinds {
		rows = append(rows, k.row(k.Name))
	}
	if err := columns(w, rows...); err != nil {
		return err
	}
	rows = [][]string{{"RELATION", "RECORDS", "SIZE", "FULL-PAGE IMAGES"}}
	for _, r := range v.Rels {
		rows = append(rows, r.row(cmp.Or(r.title, r.Name)))
	}
	if others := v.Others.row("others"); others[1] != "0" {
		rows = append(rows, others)
	}
	fmt.Fprintln(w)
	if err := columns(w, rows...); err != nil {
		return err
	}
	unknown := 0
	for _, n := range v.Unknown {
		unknown += int(n)
	}
	if unknown > 0 {
		_, err := fmt.Fprintf(w, "\nNo statistics are available for %d of these %d minutes.\n", unknown, v.Steps*int(v.Step/60))
		return err
	}
	return nil
}
