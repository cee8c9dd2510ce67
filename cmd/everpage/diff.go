package main

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/spf13/cobra"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/hint"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/target/relation"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
)

// diffFlags are the flags of diff.
type diffFlags struct {
	span     spanFlags
	rows     rowFlags
	on       cloneFlags
	database string
}

func newDiff(g *globals) *cobra.Command {
	var d diffFlags
	c := &cobra.Command{
		Use:   "diff [[DATABASE.]SCHEMA.]TABLE --from TARGET [--to TARGET]",
		Short: "Compare the rows of a table at two points in time",
		Long: `Show the rows that were added to, removed from or changed in a table and its partitions between two
targets. Only the net difference is shown: a row that changed and changed back is left out.

Rows are paired by the primary key, or else by a unique index on columns that are NOT NULL. If the
table has neither, or a row's key changed, the row is shown as deleted and inserted. The rows of a
table that was truncated or dropped are shown as deleted.

Only changed pages are read, unless a note says that the whole table was compared. The command
starts two private clones. It fails for an unlogged table, whose rows are not in the WAL.

` + momentHelp,
		Example: `  everpage diff orders --from '1 hour ago'
  everpage diff shop.public.orders --from 09:00 --to 10:00

  # Save all changed rows
  everpage diff orders --from before-deploy -o csv > orders.csv`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return d.run(cmd, g, args[0]) },
	}
	acceptTableFlag(c)
	d.span.flags(c.Flags(), "")
	d.rows.flags(c)
	c.Flags().StringVar(&d.database, "database", "", "`name` of the table's database, if several databases have such a table")
	d.on.flags(c.Flags())
	return c
}

func (d *diffFlags) run(cmd *cobra.Command, g *globals, name string) error {
	written, err := relation.ParseName(name, d.database)
	switch {
	case err != nil:
		return err
	case d.span.From == "":
		return usageError{errors.New("--from is required, such as --from '1 hour ago'")}
	}
	ctx := cmd.Context()
	client, pool, err := d.on.connect(g)
	if err != nil {
		return err
	}
	defer client.Close()
	targets := g.targets(client, "diff")
	return targets.WithSpan(ctx, d.span.SpanSpec, func(span rowout.Span) error {
		table, err := written.Resolve(ctx, targets, pageapi.Position{Branch: span.Branch, LSN: span.To})
		if err != nil {
			return err
		}
		return d.compare(cmd, g, pool, span, table)
	}, nil)
}

func (d *diffFlags) compare(cmd *cobra.Command, g *globals, pool *clone.Pool, span rowout.Span, table pgcatalog.RelName) error {
	ctx := cmd.Context()
	return withDecoder(ctx, pool, pageapi.Position{Branch: span.Branch, LSN: span.To}, func(decoder *rowout.Decoder) error {
		options, err := d.rows.options(cmd, g, decoder, fmt.Sprintf("Changes to %s %s", table, span), span)
		if err != nil {
			return err
		}
		options.OneTable = true
		w := rowout.NewWriter(cmd.OutOrStdout(), options)
		var found atomic.Int64
		pages, stop := showDiffProgress(g, &found)
		source := &rowchange.Source{Pages: pool.Pages, Clone: pool.Once}
		report, err := source.Diff(ctx, span.Branch, span.From, span.To, table, pages, func(c rowchange.Change) error {
			found.Add(1)
			return w.WriteChange(c)
		})
		stop()
		switch {
		case err != nil:
			return w.Abort(relation.WithCode(err))
		case found.Load() == 0 && len(report.Events) == 0:
			return w.FinishReport(report)
		}
		next := fmt.Sprintf("everpage changes %s --from %s --to %s", hint.Quote(table.String()), span.From, span.To)
		if cmd.Flags().Changed("branch") {
			next += fmt.Sprint(" --branch ", span.Branch)
		}
		return w.FinishReport(report, next+g.inheritedFlags(cmd))
	})
}

// inheritedFlags are the flags that a suggested command needs to reach the same cluster and to start clones as cmd does.
func (g *globals) inheritedFlags(cmd *cobra.Command) string {
	return connectionFlags(cmd) + g.selection()
}

// connectionFlags is inheritedFlags without the source or branch.
func connectionFlags(cmd *cobra.Command) (flags string) {
	for _, name := range []string{"server", "tls-cert", "tls-key", "tls-ca", "insecure", "clones", "user", "pg-bin", "allow-node-account", "allow-no-sandbox"} {
		if f := cmd.Flags().Lookup(name); f != nil && f.Value.String() != f.DefValue {
			if _, value, ok := fromEnv(name); !ok || value != f.Value.String() {
				flags += " --" + name + "=" + hint.Quote(f.Value.String())
			}
		}
	}
	return flags
}
