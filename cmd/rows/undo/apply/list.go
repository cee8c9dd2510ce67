package apply

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/undo/report"
	"everpage/wal/pg"
)

// This file copies the rows that are in conflict or merged from conflictsTable into the lists of a report, each with
// its key and in UTF-8.

// listRows fills the lists of a report.
func (p *Program) listRows(db database, r *report.Report) (err error) {
	decoder := rowout.NewDecoder(db.ctx, func(fn func(*pgconn.Config) error) error {
		return p.plan.Outline.Source.Clone(db.ctx, p.plan.Outline.Now, fn)
	})
	defer func() { err = errors.Join(err, decoder.Close(), r.Conflicts.Flush(), r.Merged.Flush()) }()
	for _, s := range p.steps {
		if r.ConflictCount > 0 {
			if err := p.list(db, decoder, &r.Conflicts, s, false); err != nil {
				return err
			}
		}
		if r.MergedCount > 0 {
			if err := p.list(db, decoder, &r.Merged, s, true); err != nil {
				return err
			}
		}
	}
	r.Notes = append(r.Notes, decoder.Notes()...)
	return nil
}

// list appends a step's merged rows, or those in conflict, until the list has p.Limit entries.
func (p *Program) list(db database, decoder *rowout.Decoder, l *report.List, s *step, merged bool) (err error) {
	columns, values := s.identity()
	rows := fmt.Sprintf("FROM %s WHERE step = %d AND merged = %t", conflictsTable, s.id, merged)
	if p.options.Examples == 0 {
		rows = "SELECT *, 0 AS first, 0 AS omitted " + rows
	} else {
		rows = fmt.Sprintf(`SELECT *, CASE nth WHEN %[1]d THEN size - nth ELSE 0 END AS omitted FROM (
    SELECT *, pg_catalog.row_number() OVER (w ORDER BY n) AS nth, pg_catalog.count(*) OVER w AS size, pg_catalog.min(n) OVER w AS first
    %[2]s WINDOW w AS (PARTITION BY %[3]s COLLATE "C")) x WHERE nth <= %[1]d`, p.options.Examples, rows, reasonMessageColumn)
	}
	sql := fmt.Sprintf("SELECT %s FROM (%s) c JOIN %s s USING (n) ORDER BY first, n",
		commas(append([]string{reasonMessageColumn, "coalesce(c.xid, '0')", reasonCodeColumn, "omitted"}, values...)...), rows, s.staged)
	if p.options.Limit >= 0 {
		sql += fmt.Sprintf(" LIMIT %d", p.options.Limit-l.Len())
	}
	return db.fetch(sql, func(rows [][][]byte) error {
		// The decoder may start a clone.
		return db.whileLocked(p.readingDeadline(), func(context.Context) error { return p.addToList(decoder, l, s, columns, rows) })
	})
}

func (p *Program) addToList(decoder *rowout.Decoder, l *report.List, s *step, columns []column, rows [][][]byte) (err error) {
	names := append(each(columns, func(c column) string { return c.name }), s.tableName())
	for i := range names {
		if names[i], err = decoder.Text(p.encoding, names[i]); err != nil {
			return err
		}
	}
	var v [][]byte
	for _, row := range rows {
		if v, err = decoder.Values(v[:0], p.encoding, row); err != nil {
			return err
		}
		c := report.Conflict{
			Table: names[len(columns)], Key: rowout.Object{Names: names[:len(columns)], Values: v[4:]},
			Reason: string(v[0]), Code: string(v[2]), XID: pg.TransactionID(integer(v[1])), Omitted: int64(integer(v[3])),
		}
		if p.plan.Outline.Set.Contains(c.XID) {
			c.XID = 0
		}
		if err := l.Add(c); err != nil {
			return err
		}
	}
	return nil
}

// identity returns the columns by which a report names a row, and their values in staged row s.
func (s *step) identity() ([]column, []string) {
	columns := s.columns(func(c column) bool {
		return s.key == nil && c.stable() || s.key != nil && s.key.child.covers(c)
	})
	return columns, each(columns, func(c column) string {
		return fmt.Sprintf("CASE s.action WHEN 'i' THEN s.old%[1]s ELSE s.new%[1]s END", c.slot)
	})
}
