package plan

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowout"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file looks up the columns that Options.AddBack names. Such a counter is reverted by adding back the difference
// that the transactions made, so that later increments stay.
//
// For example, if they took a stock from 10 to 0 and it is 3 now, it becomes 13.

// Counter is an element of Options.AddBack. Its names are those of the time of the transactions.
type Counter struct {
	text, schema, table, column string // as the user wrote it, and its parts

	OID   pg.Oid // of the table, once it is found
	Index int    // in its Columns
}

func (c *Counter) isFound() bool { return c.OID != 0 }

// Errorf returns the error for a counter that cannot be used.
func (c *Counter) Errorf(format string, args ...any) error {
	return pageapi.Errorf(pageapi.Invalid, "cannot use --add-back %s: %s", rowout.Escape(c.text), fmt.Sprintf(format, args...))
}

// NotFound returns the error for a counter that is in none of the changed tables.
func (c *Counter) NotFound() error {
	return c.Errorf("the transactions changed no table with such a column; for a partition, name its partitioned table%s", hint.Capitals(c.text))
}

// parseCounters sets Plan.Counters. It refuses if the history cannot tell what has been added back already.
func (h *history) parseCounters(ctx context.Context) error {
	p := h.plan
	for _, text := range p.Options.AddBack {
		// The parser is that of DATABASE.SCHEMA.TABLE, so each part of SCHEMA.TABLE.COLUMN lands one level higher.
		name, err := pgcatalog.ParseRelName(text)
		c := &Counter{text: text, schema: name.Database, table: name.Schema, column: name.Relation}
		h.plan.Counters = append(h.plan.Counters, c)
		if err != nil || c.table == "" {
			return c.Errorf("write TABLE.COLUMN or SCHEMA.TABLE.COLUMN")
		}
	}
	if len(h.plan.Counters) == 0 {
		return nil
	}

	// Only the gaps matter here: the ranges of WAL that an older release ingested, whose marks may be missing. A gap
	// ends at At. If one reaches Now, this undo's mark would be lost. An earlier gap hides no --add-back, since this check
	// refused it at the time.
	const intervals = 1
	rates, err := p.Outline.Source.Pages.WriteRates(ctx, p.Outline.Now, p.Outline.Set.Last().Start, intervals)
	if err == nil && slices.ContainsFunc(rates.Gaps, func(gap pageapi.LSNRange) bool { return gap.At >= p.Outline.Now.LSN }) {
		return h.plan.Counters[0].Errorf("an older release ingested the latest WAL and does not record undos, so a difference could be added twice; upgrade all nodes")
	}
	return err
}

// findCounters looks up the counters in the current table. The user's names are in UTF-8, so those of the table are
// converted, which may take a clone. It sets h.addBack to their names.
func (h *history) findCounters(ctx context.Context) (err error) {
	h.addBack = nil
	if len(h.plan.Counters) == 0 {
		return nil
	}
	decoder := rowout.NewDecoder(ctx, func(fn func(*pgconn.Config) error) error {
		return h.plan.Outline.Source.Clone(ctx, h.plan.Outline.Now, fn)
	})
	text := func(name string) string {
		name, failure := decoder.Text(h.table.Encoding, name)
		err = cmp.Or(err, failure)
		return name
	}
	for _, c := range h.plan.Counters {
		for i, column := range h.table.Columns {
			inTable := c.table == text(h.table.Name) && (c.schema == "" || c.schema == text(h.table.Schema))
			if !inTable || c.column != text(column.Name) || column.Added {
				continue
			}
			if c.isFound() {
				err = c.Errorf("several tables have this name; add the schema")
			}
			c.OID = h.table.OID
			c.Index = i
			h.addBack = append(h.addBack, column.Name)
		}
	}
	return session.JoinClose(err, decoder.Close())
}
