package undo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowout"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// counter is an element of Options.AddBack. Its names are those of the time of the transactions.
type counter struct {
	text, schema, table, column string

	oid   pg.Oid // of the table, once it is found
	index int    // in its Columns
}

func (c *counter) errorf(format string, args ...any) error {
	return pageapi.Errorf(pageapi.Invalid, "cannot use --add-back %s: %s", rowout.Escape(c.text), fmt.Sprintf(format, args...))
}

// parseCounters also refuses if the history cannot tell what has been added back already.
func (h *history) parseCounters(ctx context.Context) error {
	p := h.plan
	for _, text := range p.AddBack {
		name, err := pgcatalog.ParseRelName(text)
		c := &counter{text: text, schema: name.Database, table: name.Schema, column: name.Relation}
		h.counters = append(h.counters, c)
		if err != nil || c.table == "" {
			return c.errorf("write TABLE.COLUMN or SCHEMA.TABLE.COLUMN")
		}
	}
	if len(h.counters) == 0 {
		return nil
	}
	rates, err := p.Source.Pages.WriteRates(ctx, p.Now, p.Set.Last().Start, 1)
	if err == nil && slices.ContainsFunc(rates.Gaps, func(gap pageapi.LSNRange) bool { return gap.At >= p.Now.LSN }) {
		return h.counters[0].errorf("an older release ingested the latest WAL and does not record undos, so a difference could be added twice; upgrade all nodes")
	}
	return err
}

// findCounters looks up the counters in the current table.
func (h *history) findCounters(ctx context.Context) (err error) {
	if h.addBack = nil; len(h.counters) == 0 {
		return nil
	}
	decoder := rowout.NewDecoder(ctx, func(fn func(*pgconn.Config) error) error { return h.plan.Source.Clone(ctx, h.plan.Now, fn) })
	text := func(name string) string {
		name, failure := decoder.Text(h.table.Encoding, name)
		err = cmp.Or(err, failure)
		return name
	}
	for _, c := range h.counters {
		for i, column := range h.table.Columns {
			if c.table != text(h.table.Name) || c.schema != "" && c.schema != text(h.table.Schema) || c.column != text(column.Name) || column.Added {
				continue
			}
			if c.oid != 0 {
				err = c.errorf("several tables have this name; add the schema")
			}
			c.oid, c.index, h.addBack = h.table.OID, i, append(h.addBack, column.Name)
		}
	}
	return errors.Join(err, decoder.Close())
}

// addBackName returns the name of a column for Options.AddBack, or "" if a difference cannot be added to it exactly.
func (s *step) addBackName(c column) string {
	exact := slices.Contains([]string{"smallint", "integer", "bigint", "numeric"}, c.base)
	if !exact || c.old < 0 || c.filled || c.generated || s.key == nil || slices.Contains(s.key.child.columns, c.number) {
		return ""
	}
	return s.table.String() + "." + pgcatalog.RelName{Relation: s.table.Columns[c.old].Name}.String()
}

// resolveAddBack marks the counters among the destination's columns.
func (p *Program) resolveAddBack() error {
	for _, c := range p.history.counters {
		if c.oid == 0 {
			return c.errorf("the transactions changed no table with such a column; for a partition, name its partitioned table")
		}
		for _, s := range p.steps {
			if s.table.OID != c.oid {
				continue
			}
			i := slices.IndexFunc(s.now.columns, func(now column) bool { return now.old == c.index })
			if i < 0 || s.addBackName(s.now.columns[i]) == "" {
				return c.errorf("the table must have a key, and the column must be of an integer type or numeric, and not be generated, dropped or part of the key")
			}
			s.now.columns[i].addBack = true
		}
	}
	return nil
}
