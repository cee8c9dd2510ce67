package main

import (
	"context"
	"encoding/json"
	"math"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowout"
	"everpage/pageapi"
)

// csvAnnotation marks the commands that accept -o csv.
const csvAnnotation = "csv"

// rowFlags are the flags of the commands that print rows.
type rowFlags struct {
	limit           uint64
	protectFormulas bool
}

// flags adds --limit and --protect-formulas to a command, and lets it accept -o csv.
func (r *rowFlags) flags(c *cobra.Command) {
	if c.Annotations == nil {
		c.Annotations = map[string]string{}
	}
	c.Annotations[csvAnnotation] = "true"
	c.Flags().Uint64Var(&r.limit, "limit", 0, "maximum `number` of rows to print (default: 20, or all with -o json and -o csv)")
	c.Flags().BoolVar(&r.protectFormulas, "protect-formulas", false, "with -o csv: put an apostrophe before values that a spreadsheet would evaluate")
}

// options returns the options of a rowout.Writer. The fields of head precede the rows in JSON; title does on a terminal.
func (r *rowFlags) options(cmd *cobra.Command, g *globals, decoder *rowout.Decoder, title string, head any) (o rowout.Options, err error) {
	o = rowout.Options{
		Format: rowout.Format(g.output), Limit: rowout.DefaultLimit, Title: title,
		ProtectFormulas: r.protectFormulas, Decoder: decoder, Messages: cmd.ErrOrStderr(),
	}
	if cmd.Flags().Changed("limit") {
		o.Limit = int64(min(r.limit, math.MaxInt64))
	}
	o.Head, err = json.Marshal(head)
	return o, err
}

// withDecoder runs fn with a decoder that starts a clone at a position if text needs to be converted.
func withDecoder(ctx context.Context, pool *clone.Pool, at pageapi.Position, fn func(*rowout.Decoder) error) error {
	decoder := rowout.NewDecoder(ctx, func(fn func(*pgconn.Config) error) error { return pool.Once(ctx, at, fn) })
	return session.JoinClose(fn(decoder), decoder.Close())
}
