package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/session"
	"everpage/cmd/internal/values"
	"everpage/cmd/rows/change/neteffect"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/changelist"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/target"
	"everpage/cmd/target/relation"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file has the view of "everpage changes": the rows of selected transactions, and their undo.

// transactionHead is what precedes the rows in JSON. Of several transactions, XID, Time and Commit are those of the last.
type transactionHead struct {
	XID       pg.TransactionID       `json:"xid"`
	Time      time.Time              `json:"time"`
	Branch    uint32                 `json:"branch"`
	Commit    pg.LSN                 `json:"commit_lsn"`
	Before    pg.LSN                 `json:"before_lsn"`
	Count     int64                  `json:"transaction_count"`
	XIDs      []pg.TransactionID     `json:"xids"`
	Incidents []*changelist.Incident `json:"incidents"`
	Messages  []changelist.Message   `json:"messages"` // of the last
}

func (f *changesFlags) showRows(cmd *cobra.Command, g *globals, pool *clone.Pool, written []relation.Name) error {
	ctx, targets := cmd.Context(), g.targets(pool.Pages, "changes")
	wanted, err := target.Spec{Branch: f.span.Branch}.Parse()
	if err != nil {
		return err
	}
	if len(f.XIDs) > 0 {
		newest := slices.MaxFunc(f.XIDs, func(a, b pg.TransactionID) int { return int(int32(a - b)) }) // IDs wrap around
		// This waits for a transaction that has only just committed. Find also knows subtransactions and other lineages.
		if _, err := targets.Resolve(ctx, target.Spec{XID: fmt.Sprint(newest), Branch: f.span.Branch}); pageapi.CodeOf(err) == pageapi.Unavailable {
			return err
		}
		if stale := targets.Staleness(); stale != "" {
			fmt.Fprintln(cmd.ErrOrStderr(), "warning:", stale)
		}
	}
	source := &rowchange.Source{Pages: pool.Pages, Clone: pool.Once}
	var w *rowout.Writer
	var finish func() error
	// The decoder outlives the lease, since the output is completed only once that is known to have held.
	var end pageapi.Position
	decoder := rowout.NewDecoder(ctx, func(fn func(*pgconn.Config) error) error { return pool.Once(ctx, end, fn) })
	err = f.withSet(cmd, g, targets, source, wanted.Branch, func(set *rowchange.Set) error {
		t := set.Last()
		end = pageapi.Position{Branch: set.Branch, LSN: t.End}
		tables, err := relation.ResolveAll(ctx, targets, end, written)
		if err != nil {
			return err
		}
		advisor, err := f.advisor(cmd, g, pool.Pages, set.Branch)
		if err != nil {
			return err
		}
		around := searchAround(ctx, g, advisor, set)
		defer around.stop()
		incident := advisor.OfSet(ctx, f.Selection, set)
		messages, notes, err := changelist.Messages(ctx, pool.Pages, end)
		if err != nil {
			return err
		}
		title := fmt.Sprintf("Transaction %d, committed at %s (%s)", t.XID, values.Time(t.Time), t.End)
		if incident.Count > 1 {
			title = fmt.Sprintf("Net changes of %s, committed from %s to %s", incident.Summary, values.Time(set.First().Time), values.Time(t.Time))
		}
		options, err := f.rows.options(cmd, g, decoder, strings.Join(append([]string{title}, incident.Labels()...), ", "), transactionHead{
			t.XID, t.Time.Time().UTC(), set.Branch, t.End, set.First().Start, incident.Count, incident.XIDs(), []*changelist.Incident{incident}, messages,
		})
		if err != nil {
			return err
		}
		options.OneTable = len(tables) > 0
		options.HasEffect = true
		w = rowout.NewWriter(cmd.OutOrStdout(), options)
		progress, stop := showDiffProgress(g, new(atomic.Int64))
		defer stop()
		query := neteffect.Query{
			Source: source, Set: set, Filter: rowchange.Filter{Tables: plan.Qualify(ctx, source, set, tables), Progress: progress},
		}
		report, effect, err := query.Run(ctx, w.WriteChange)
		finish = func() error {
			report.Notes = slices.Concat(set.Notes, report.Notes, notes)
			summary := incident.Suggest(report, len(tables) > 0)
			summary.Effect = effect
			around.found.Offer(&summary, incident)
			return errors.Join(w.FinishSummary(report, summary), around.incomplete())
		}
		if err != nil {
			return relation.WithCode(err)
		}
		return around.addTo(w, report)
	})
	if err == nil {
		err = finish()
	} else if w != nil {
		err = w.Abort(err)
	}
	return session.JoinClose(err, decoder.Close())
}
