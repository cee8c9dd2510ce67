package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"everpage/cmd/clone"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/relation"
	"everpage/cmd/internal/rows/changelist"
	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/rowout"
	"everpage/cmd/internal/target"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// changesFlags are the flags of changes.
type changesFlags struct {
	g             *globals
	span          spanFlags
	rows          rowFlags
	on            cloneFlags
	xid, database string
	minRows       int64
}

func newChanges(g *globals) *cobra.Command {
	f := changesFlags{g: g}
	c := &cobra.Command{
		Use:   "changes [TABLE] [--from T] [--to T] | changes [TABLE] --xid X",
		Short: "List what transactions did, or the rows that one changed",
		Long: `Without arguments, list the committed transactions that stand out: those with DDL, a TRUNCATE or a
DROP, and those that wrote many rows. The counts are of writes, so a row that a transaction updated
twice counts twice. Temporary tables and ANALYZE are left out.

With a table, list every transaction that changed it or its partitions, however small.

With --xid, show the rows that a transaction changed, old and new. This starts private clones.

WAL does not record the user or the SQL text of a transaction, nor the rows of unlogged tables. If
part of the answer cannot be read, the output says so and the exit code is 1.

` + momentHelp,
		Example: `  # What stands out in the last 24 hours
  everpage changes

  # Every transaction that changed a table
  everpage changes orders --from '1 hour ago'

  # The rows that a transaction changed
  everpage changes --xid 4711
  everpage changes orders --xid 4711 -o csv > orders.csv`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			tables, err := f.check(cmd, args)
			if err != nil {
				return err
			}
			client, pool, err := f.on.connect(g)
			if err != nil {
				return err
			}
			defer client.Close()
			if f.xid != "" {
				return f.showRows(cmd, g, pool, tables)
			}
			return f.list(cmd, g, pool, tables)
		},
	}
	f.span.flags(c.Flags(), "24 hours before --to")
	c.Flags().StringVar(&f.xid, "xid", "", "show the rows of the transaction with this `ID`")
	c.Flags().StringVar(&f.database, "database", "", "`name` of the table's database, if several databases have such a table")
	c.Flags().Int64Var(&f.minRows, "min-rows", changelist.MinRows, "without a table: `number` of rows from which a transaction stands out")
	f.rows.flags(c)
	c.Flags().Lookup("limit").Usage = "maximum `number` of transactions or rows to print (default: 20, or all with -o json and -o csv)"
	f.on.flags(c.Flags())
	return c
}

// check validates the command line, and returns the table that it names, if any.
func (f *changesFlags) check(cmd *cobra.Command, args []string) ([]pgcatalog.RelName, error) {
	switch {
	case f.xid != "" && (f.span.From != "" || f.span.To != ""):
		return nil, usageError{errors.New("--xid cannot be used with --from or --to")}
	case cmd.Flags().Changed("min-rows") && (f.xid != "" || len(args) > 0):
		return nil, usageError{errors.New("--min-rows cannot be used with a table or --xid")}
	case f.minRows < changelist.MinRows:
		return nil, usageError{fmt.Errorf("--min-rows must be at least %d; specify a table to list smaller transactions", changelist.MinRows)}
	case len(args) == 0 && f.database != "":
		return nil, usageError{errors.New("--database requires a table")}
	case len(args) == 0:
		return nil, nil
	}
	which, err := relation.ParseName(args[0], f.database)
	return []pgcatalog.RelName{which}, err
}

func (f *changesFlags) list(cmd *cobra.Command, g *globals, pool *clone.Pool, tables []pgcatalog.RelName) error {
	ctx, client := cmd.Context(), pool.Pages
	f.span.Length = 24 * time.Hour
	var list *changelist.List
	what := fmt.Sprintf("with DDL or at least %d rows", f.minRows)
	targets := g.targets(client, "changes")
	err := targets.WithSpan(ctx, f.span.SpanSpec, func(span rowout.Span) (err error) {
		if len(tables) > 0 {
			what = "that changed " + tables[0].String()
			list, err = f.ofTable(cmd, g, pool, span, tables[0])
			return err
		}
		p := newProgress(os.Stderr, g.quiet)
		defer p.done()
		list, err = changelist.Notable(ctx, client, span, f.minRows, func(done, total int) {
			p.show("reading the catalogs", 0, 0, fmt.Sprintf("%d of %d transactions", done, total))
		})
		return err
	}, func() error {
		if stale := targets.Staleness(); stale != "" && g.output == "json" { // for the console
			list.Notes = append(list.Notes, stale)
		}
		return f.printList(cmd, g, client, list, what)
	})
	switch {
	case len(tables) > 0 && (err == nil || exitCode(err) == exitNotFound):
		g.pointToOtherSources(cmd, searchRelation(tables[0], "changes", cmd.Flags().Arg(0), f.database))
	case len(tables) == 0 && list != nil:
		g.pointToOtherSources(cmd, f.searchNotable(list.Span))
	}
	return err
}

// searchNotable searches another source in the period of a span, whose LSNs mean nothing there.
func (f *changesFlags) searchNotable(like rowout.Span) sourceSearch {
	spec := target.SpanSpec{Length: f.span.Length}
	if f.span.From != "" {
		spec.Since = like.FromTime
	}
	if f.span.To != "" && !like.ToTime.IsZero() && !strings.EqualFold(f.span.To, "now") && !strings.EqualFold(f.span.To, "latest") {
		spec.To = like.ToTime.Format(time.RFC3339Nano)
	}
	return func(ctx context.Context, targets *target.Resolver) (found, command string, err error) {
		err = targets.WithSpan(ctx, spec, func(span rowout.Span) error {
			list, err := changelist.Notable(ctx, targets.Client, span, f.minRows, func(int, int) {})
			if err != nil || len(list.Transactions) == 0 {
				return err
			}
			found = fmt.Sprintf("%s with DDL or at least %d rows", count(len(list.Transactions), "transaction"), f.minRows)
			command = "everpage changes"
			if f.span.From+f.span.To != "" {
				command += fmt.Sprintf(" --from %s --to %s --branch %d", span.From, span.To, span.Branch)
			}
			if f.minRows != changelist.MinRows {
				command += fmt.Sprint(" --min-rows ", f.minRows)
			}
			return nil
		}, nil)
		return found, command, err
	}
}

func (f *changesFlags) printList(cmd *cobra.Command, g *globals, client *pageapi.Client, list *changelist.List, what string) (err error) {
	if cmd.Flags().Changed("limit") {
		list.Limit(int(min(f.rows.limit, math.MaxInt32)))
	} else if g.output == "table" {
		list.Limit(20)
	}
	if g.output == "csv" {
		err = list.WriteCSV(cmd.OutOrStdout(), f.rows.protectFormulas, cmd.ErrOrStderr())
		list.PrintRemarks(cmd.ErrOrStderr())
	} else {
		err = g.print(cmd.OutOrStdout(), list, func(w io.Writer) error { return list.Print(w, what, f.afterList(cmd, client, list)) })
	}
	if err != nil {
		return err
	}
	return list.Incomplete()
}

func (f *changesFlags) ofTable(cmd *cobra.Command, g *globals, pool *clone.Pool, span rowout.Span, table pgcatalog.RelName) (*changelist.List, error) {
	source := &rowchange.Source{Pages: pool.Pages, Clone: pool.Once}
	stop := showElapsed(g, "reading the changed pages")
	history, err := source.Transactions(cmd.Context(), span.Branch, span.From, span.To, table)
	stop()
	if err != nil {
		return nil, relation.WithCode(err)
	}
	var list *changelist.List
	err = withDecoder(cmd.Context(), pool, pageapi.Position{Branch: span.Branch, LSN: span.To}, func(d *rowout.Decoder) (err error) {
		list, err = changelist.OfTable(span, history, d)
		return err
	})
	return list, err
}

// afterList suggests commands for the transaction that is most likely an accident.
func (f *changesFlags) afterList(cmd *cobra.Command, client *pageapi.Client, list *changelist.List) []string {
	t, _ := list.Suspect()
	if t == nil {
		return nil
	}
	target := f.xidFlags(cmd, t.XID, list.Branch)
	loss, lost := t.Loss()
	switch {
	case lost && loss.Table == "":
		return []string{"everpage clone create before-accident --before" + target}
	case lost && loss.Kind == string(rowchange.Dropped):
		return []string{"everpage changes" + target, rescueCommand(cmd, client, list.Branch, t, target)}
	case lost || len(t.Events) == 0:
		return []string{"everpage changes" + target, "everpage undo" + target}
	}
	return []string{"everpage changes" + target}
}

// rescueCommand brings back the tables that a transaction dropped.
func rescueCommand(cmd *cobra.Command, client *pageapi.Client, branch uint32, t *changelist.Transaction, target string) string {
	schemas, tables := t.Dropped(cmd.Context(), client, branch)
	command := "everpage rescue"
	for _, schema := range schemas {
		command += " --schema " + hint.Quote(schema)
	}
	for _, table := range tables {
		command += " --table " + hint.Quote(table)
	}
	return command + " --definition --before" + target + " --file rescue.sql"
}

// xidFlags are the flags by which another command finds a transaction.
func (f *changesFlags) xidFlags(cmd *cobra.Command, xid pg.TransactionID, branch uint32) string {
	flags := fmt.Sprint(" --xid ", xid)
	if f.span.Branch != "" {
		flags += fmt.Sprint(" --branch ", branch)
	}
	return flags + f.g.inheritedFlags(cmd)
}

// transactionHead is what precedes the rows in the JSON of changes --xid.
type transactionHead struct {
	XID    pg.TransactionID `json:"xid"`
	Time   time.Time        `json:"time"`
	Branch uint32           `json:"branch"`
	Commit pg.LSN           `json:"commit_lsn"`
	Before pg.LSN           `json:"before_lsn"`
}

func (f *changesFlags) showRows(cmd *cobra.Command, g *globals, pool *clone.Pool, tables []pgcatalog.RelName) error {
	ctx, client := cmd.Context(), pool.Pages
	spec := target.Spec{XID: f.xid, Branch: f.span.Branch}
	wanted, err := spec.Parse()
	if err != nil {
		return err
	}
	source := &rowchange.Source{Pages: client, Clone: pool.Once}
	targets := g.targets(client, "changes")
	// This waits for a transaction that has only just committed. Find also knows subtransactions and other lineages.
	if _, err := targets.Resolve(ctx, spec); pageapi.CodeOf(err) == pageapi.Unavailable {
		return err
	}
	if stale := targets.Staleness(); stale != "" {
		fmt.Fprintln(cmd.ErrOrStderr(), "warning:", stale)
	}
	t, err := source.Find(ctx, wanted.Branch, *wanted.XID)
	if err != nil {
		return err
	}
	title := fmt.Sprintf("Transaction %d, committed at %s (%s)", t.XID, values.Time(t.Time), t.End)
	head := transactionHead{t.XID, t.Time.Time().UTC(), t.Branch, t.End, t.Start}
	end := pageapi.Position{Branch: t.Branch, LSN: t.End}
	return withDecoder(ctx, pool, end, func(decoder *rowout.Decoder) error {
		options, err := f.rows.options(cmd, g, decoder, title, head)
		if err != nil {
			return err
		}
		options.OneTable = len(tables) > 0
		w := rowout.NewWriter(cmd.OutOrStdout(), options)
		var found atomic.Int64
		stop := showDiffProgress(g, &found)
		var report *rowchange.Report
		err = targets.WithHistory(ctx, end, func() (err error) {
			report, err = source.Changes(ctx, t, rowchange.Filter{Tables: tables}, func(c rowchange.Change) error {
				found.Add(1)
				return w.WriteChange(c)
			})
			return err
		})
		stop()
		if err != nil {
			return w.Abort(relation.WithCode(err))
		}
		if slices.ContainsFunc(report.Events, func(e rowchange.Event) bool { return e.Kind == rowchange.Altered }) {
			report.Notes = append(report.Notes, `if a column was dropped, "everpage rescue --column" brings it back`)
		}
		return w.FinishReport(report, f.afterRows(cmd, client, t, report, tables)...)
	})
}

// afterRows suggests the command that brings back what a transaction changed.
func (f *changesFlags) afterRows(cmd *cobra.Command, client *pageapi.Client, t *rowchange.Transaction, report *rowchange.Report, tables []pgcatalog.RelName) []string {
	target := f.xidFlags(cmd, t.XID, t.Branch)
	drops := changelist.Transaction{Before: t.Start, Commit: t.End}
	for _, e := range report.Events {
		if e.Kind == rowchange.Dropped && e.Table != "" {
			drops.Events = append(drops.Events, changelist.Event{Event: rowout.Event{Kind: string(e.Kind), Database: e.Database, Table: e.Table}})
		}
	}
	if len(drops.Events) > 0 {
		return []string{rescueCommand(cmd, client, t.Branch, &drops, target)}
	}
	if len(report.Tables) == 0 {
		return nil
	}
	for _, table := range tables {
		target += " --table " + hint.Quote(table.String())
	}
	return []string{"everpage undo" + target}
}
