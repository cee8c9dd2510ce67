package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"everpage/cmd/compute/clone"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/changelist"
	"everpage/cmd/target"
	"everpage/cmd/target/relation"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
)

// changesFlags are the flags of changes.
type changesFlags struct {
	selectionFlags
	rows    rowFlags
	on      cloneFlags
	minRows int64
}

func newChanges(g *globals) *cobra.Command {
	var f changesFlags
	f.span.Length = 24 * time.Hour
	c := &cobra.Command{
		Use:   "changes [TABLE] [--from T] [--to T] [--touching TABLE] | changes [TABLE] --xid X",
		Short: "List what transactions did, or the rows that they changed",
		Long: `Without arguments, list the candidates for an accident: unusual transactions, grouped into jobs,
migrations and loads. One candidate is printed with its undo. Of several, up to five are listed by
time, the latest and the largest among them, each with the command that shows its values and its
undo. With --from or --to, all are listed. Work that recurs, also in the week before the span, is
routine and takes one line; --limit, -o csv and -o json list its large transactions too. A row that
was updated twice counts twice, and "at least" marks totals whose rows were not all counted.

With a table, list every transaction that changed it or its partitions, however small. Its
candidates have no other transactions.

With --xid, --episode, --touching or --kind, show the rows that the selected transactions changed,
old and new, and the logical messages of the last one. This starts private clones. A number in place
of the table stands for --xid.

` + selectionHelp + `

WAL does not record the user or the SQL text of a transaction, nor the rows of unlogged tables. If
part of the answer cannot be read, the output says so and the exit code is 1.

` + momentHelp,
		Example: `  # What stands out in the last 24 hours
  everpage changes

  # Every transaction that changed a table
  everpage changes orders --from '1 hour ago'

  # The rows that a transaction changed
  everpage changes --xid 4711
  everpage changes orders --xid 4711 -o csv > orders.csv

  # The rows that a job deleted in many transactions
  everpage changes --from 09:00 --to 09:10 --touching users --kind delete`,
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
			if f.byID() || f.bySpan() {
				return f.showRows(cmd, g, pool, tables)
			}
			return f.list(cmd, g, pool, tables)
		},
	}
	acceptTableFlag(c)
	f.flags(c.Flags(), "24 hours before --to")
	c.Flags().Int64Var(&f.minRows, "min-rows", changelist.MinRows, "without a table: `number` of rows from which a transaction stands out")
	f.rows.flags(c)
	c.Flags().Lookup("limit").Usage = "maximum `number` of transactions or rows to print (default: one screen, or all with -o json and -o csv)"
	f.on.flags(c.Flags())
	return c
}

// xidList is an argument that stands for --xid. A table with such a name needs double quotes, or --table.
var xidList = regexp.MustCompile(`^(xid-)?[0-9,]+$`)

// check validates the command line, and returns the table that it names, if any.
func (f *changesFlags) check(cmd *cobra.Command, args []string) ([]relation.Name, error) {
	if len(args) > 0 && !cmd.Flags().Changed("table") && xidList.MatchString(args[0]) {
		f.xids = append(f.xids, args[0])
		args = nil
	}
	switch {
	case cmd.Flags().Changed("min-rows") && (len(args) > 0 || f.byID() || f.bySpan()):
		return nil, usageError{errors.New("--min-rows cannot be used with a table, --xid, --episode, --touching or --kind")}
	case f.minRows < changelist.MinRows:
		return nil, usageError{fmt.Errorf("--min-rows must be at least %d; specify a table to list smaller transactions", changelist.MinRows)}
	case len(args)+len(f.Touching) == 0 && f.Database != "":
		return nil, usageError{errors.New("--database requires a table")}
	}
	if err := f.parse(); err != nil {
		return nil, err
	}
	return f.parseTables(args)
}

func (f *changesFlags) list(cmd *cobra.Command, g *globals, pool *clone.Pool, tables []relation.Name) error {
	ctx, client := cmd.Context(), pool.Pages
	var list *changelist.List
	what := fmt.Sprintf("Transactions with DDL or at least %d rows,", f.minRows)
	if fitsScreen(cmd, g) {
		what = "Unusual transactions"
	}
	targets := g.targets(client, "changes")
	err := targets.WithSpan(ctx, f.span.SpanSpec, func(span rowout.Span) (err error) {
		if len(tables) > 0 {
			var table pgcatalog.RelName
			table, err = tables[0].Resolve(ctx, targets, pageapi.Position{Branch: span.Branch, LSN: span.To})
			if err != nil {
				return err
			}
			what = "Changes to " + table.String()
			list, err = f.ofTable(cmd, g, pool, span, table)
		} else {
			p := newProgress(os.Stderr, g.quiet)
			list, err = changelist.Notable(ctx, client, span, f.minRows, func(done, total int) {
				p.Show("reading the catalogs", 0, 0, fmt.Sprintf("%d of %d transactions", done, total))
			})
			p.Done()
		}
		if err != nil || g.output == "csv" {
			return err
		}
		return f.annotate(cmd, g, client, list)
	}, func() error {
		if stale := targets.Staleness(); stale != "" && g.output == "json" { // for the console
			list.Notes = append(list.Notes, stale)
		}
		if g.output == "json" {
			list.Notes = append(list.Notes, targets.Omissions()...)
		}
		return f.printList(cmd, g, list, what)
	})
	switch {
	case len(tables) > 0 && (err == nil || exitCode(err) == exitNotFound):
		g.pointToOtherSources(cmd, searchRelation(tables[0], "changes", f.Database))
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

func (f *changesFlags) annotate(cmd *cobra.Command, g *globals, client *pageapi.Client, list *changelist.List) error {
	advisor, err := f.advisor(cmd, g, client, list.Branch)
	if err != nil {
		return err
	}
	defer showElapsed(g, "searching for accidents")()
	reader := changelist.Person
	switch {
	case g.output == "json":
		reader = changelist.Program
	case f.span.From != "", f.span.To != "":
		reader = changelist.PersonWithPeriod
	}
	if err := advisor.Annotate(cmd.Context(), list, reader); err != nil {
		return err
	}
	f.limit(cmd, g, list)
	advisor.NameObjects(cmd.Context(), list)
	return nil
}

func fitsScreen(cmd *cobra.Command, g *globals) bool {
	return g.output == "table" && !cmd.Flags().Changed("limit")
}

func (f *changesFlags) limit(cmd *cobra.Command, g *globals, list *changelist.List) {
	if fitsScreen(cmd, g) {
		list.FitScreen()
	} else if cmd.Flags().Changed("limit") {
		list.Limit(int(min(f.rows.limit, math.MaxInt32)))
	}
}

func (f *changesFlags) printList(cmd *cobra.Command, g *globals, list *changelist.List, what string) (err error) {
	f.limit(cmd, g, list)
	if g.output == "csv" {
		err = list.WriteCSV(cmd.OutOrStdout(), f.rows.protectFormulas, cmd.ErrOrStderr())
		list.PrintRemarks(cmd.ErrOrStderr())
	} else {
		err = g.print(cmd.OutOrStdout(), list, func(w io.Writer) error { return list.Print(w, what) })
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

// advisor suggests commands that reach the same lineage as cmd.
func (f *changesFlags) advisor(cmd *cobra.Command, g *globals, client *pageapi.Client, lineage uint32) (*changelist.Advisor, error) {
	a := &changelist.Advisor{Source: &rowchange.Source{Pages: client}, Flags: g.inheritedFlags(cmd), Preceding: target.Preceding, Timeout: g.timeout}
	_, now, err := client.Catalogs(cmd.Context(), pageapi.Position{Branch: lineage})
	a.Now = pageapi.Position{Branch: lineage, LSN: now.LSN}
	_, main, mainErr := client.Catalogs(cmd.Context(), pageapi.Position{})
	if mainErr == nil && main.Branch != now.Branch {
		a.Main = &main
	}
	if f.span.Branch != "" || main.Branch != now.Branch {
		a.Flags = fmt.Sprint(" --branch ", lineage, a.Flags)
	}
	return a, err
}
