package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowhistory"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/target/relation"
	"everpage/pageapi"
)

func newRow(g *globals) *cobra.Command {
	c := &cobra.Command{
		Use:     "row",
		Short:   "Inspect the history of a row",
		Long:    `List every committed version of one row of a table.`,
		Example: `  everpage row history orders id=42`,
	}
	c.AddCommand(newRowHistory(g))
	return c
}

// rowHistoryFlags are the flags of row history.
type rowHistoryFlags struct {
	span     spanFlags
	rows     rowFlags
	on       cloneFlags
	database string
}

func newRowHistory(g *globals) *cobra.Command {
	var h rowHistoryFlags
	c := &cobra.Command{
		Use:   "history [[DATABASE.]SCHEMA.]TABLE COLUMN=VALUE...",
		Short: "List every version of a row, with time and transaction",
		Long: `List the committed versions of the row that has the given values, oldest first: also those that
VACUUM has removed, and across deletes, TRUNCATE, rewrites and changes of the table's columns. A
transaction makes at most one version, and none if it left all values as they were.

A row that gets another key counts as deleted and inserted. To follow a row between partitions,
leave the partition column out. The table is the one that has the name at --to, or last had it.

The columns must identify at most one row at a time. If a B-tree index begins with them, only the
pages that had the row are read; otherwise all pages of the table are. Write values without quotes,
or as other commands print them. Times in values are UTC unless they have a zone. The command starts
a private clone.

The output ends with an "everpage changes --xid" for each kind of change. That shows the whole
transaction, and whether it is one of a series.

` + momentHelp,
		Example: `  everpage row history orders id=42
  everpage row history shop.public.order_items order_id=42 line=1 --from '1 hour ago'

  # Save all versions
  everpage row history customers email=ann@example.com -o csv > ann.csv`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return h.run(cmd, g, args[0], args[1:]) },
	}
	acceptTableFlag(c)
	h.span.flags(c.Flags(), "the start of the history")
	h.rows.flags(c)
	c.Flags().Lookup("limit").Usage = "print only this `number` of versions, the newest (default: 20, or all with -o json and -o csv)"
	c.Flags().StringVar(&h.database, "database", "", "`name` of the table's database, if several databases have such a table")
	h.on.flags(c.Flags())
	return c
}

func (h *rowHistoryFlags) run(cmd *cobra.Command, g *globals, table string, conditions []string) error {
	written, err := relation.ParseName(table, h.database)
	if err != nil {
		return err
	}
	key, err := rowhistory.ParseKey(conditions)
	if err != nil {
		return usageError{err}
	}
	client, pool, err := h.on.connect(g)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx := cmd.Context()
	var span rowout.Span
	var history *rowhistory.History
	targets := g.targets(client, "row history")
	read := func(held rowout.Span) error {
		span = held
		which, err := written.Resolve(ctx, targets, pageapi.Position{Branch: span.Branch, LSN: span.To})
		if err != nil {
			return err
		}
		p := newProgress(os.Stderr, g.quiet)
		defer p.Done()
		history, err = rowhistory.ReadWritten(ctx, &rowchange.Source{Pages: client, Clone: pool.Once}, rowhistory.Request{
			Table: which, Branch: span.Branch, From: span.From, To: span.To,
			Progress: func(done, total int64) { p.Show("searching the table", done, total, "") },
		}, key)
		if errors.Is(err, rowhistory.ErrKey) {
			return usageError{err}
		}
		return relation.WithCode(err)
	}
	show := func(decoder *rowout.Decoder) error {
		options, err := h.rows.options(cmd, g, decoder, "", span)
		if err != nil {
			return err
		}
		flags := g.inheritedFlags(cmd)
		if h.span.Branch != "" || (h.span.To != "" && g.branch == "") { // either can select another lineage than main
			flags = fmt.Sprint(" --branch ", span.Branch, flags)
		}
		return history.Print(cmd.OutOrStdout(), span, options, flags)
	}
	return targets.WithSpan(ctx, h.span.SpanSpec, read, func() error {
		return withDecoder(ctx, pool, pageapi.Position{Branch: span.Branch, LSN: span.To}, show)
	})
}
