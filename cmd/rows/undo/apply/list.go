package apply

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/undo/report"
	"everpage/wal/pg"
)

// This file copies the rows that are in conflict or merged from conflictsTable into the lists of a report, each with
// its key and in UTF-8.

// The values of the column merged in conflictsTable.
const (
	conflictingRows = false
	mergedRows      = true
)

// listRows fills the lists of a report. Its decoder converts texts to UTF-8, for which it may need a clone.
func (p *Program) listRows(db database, r *report.Report) (err error) {
	decoder := rowout.NewDecoder(db.ctx, func(fn func(*pgconn.Config) error) error {
		return p.plan.Outline.Source.Clone(db.ctx, p.plan.Outline.Now, fn)
	})
	defer func() {
		err = errors.Join(session.JoinClose(err, decoder.Close()), r.Conflicts.Flush(), r.Merged.Flush())
	}()
	for _, s := range p.steps {
		if r.ConflictCount > 0 {
			if err := p.list(db, decoder, &r.Conflicts, s, conflictingRows); err != nil {
				return err
			}
		}
		if r.MergedCount > 0 {
			if err := p.list(db, decoder, &r.Merged, s, mergedRows); err != nil {
				return err
			}
		}
	}
	r.Notes = append(r.Notes, decoder.Notes()...)
	return nil
}

// The columns of the query in list. The values that identify the row follow.
const (
	listedMessage = iota
	listedXID
	listedCode
	listedOmitted
	listedKey
)

// list appends a step's merged rows, or those in conflict, until the list has Options.Limit entries.
func (p *Program) list(db database, decoder *rowout.Decoder, l *report.List, s *step, merged bool) error {
	columns, values := s.identifyingColumns()
	fields := append([]string{reasonMessageColumn, "coalesce(c.xid, '0')", reasonCodeColumn, "omitted"}, values...)
	sql := fmt.Sprintf("SELECT %s FROM (%s) c JOIN %s s USING (n) ORDER BY first, n", commas(fields...), p.examples(s, merged), s.staged)
	// A negative limit lists all rows.
	if p.options.Limit >= 0 {
		sql += fmt.Sprintf(" LIMIT %d", p.options.Limit-l.Len())
	}
	return db.fetch(sql, func(rows [][][]byte) error {
		// The decoder may start a clone.
		return db.whileLocked(p.readingDeadline(), func(context.Context) error { return p.addToList(decoder, l, s, columns, rows) })
	})
}

// examples is a query for the entries of conflictsTable to list. With Options.Examples, those are the first few of each
// reason. The column first then keeps them together, and the last one counts the rest in omitted.
func (p *Program) examples(s *step, merged bool) string {
	entries := fmt.Sprintf("%s WHERE step = %d AND merged = %t", conflictsTable, s.id, merged)
	if p.options.Examples == 0 {
		return "SELECT *, 0 AS first, 0 AS omitted FROM " + entries
	}
	return fmt.Sprintf(`SELECT *, CASE nth WHEN %[1]d THEN size - nth ELSE 0 END AS omitted
FROM (
    SELECT *,
        pg_catalog.row_number() OVER (same_reason ORDER BY n) AS nth,
        pg_catalog.count(*) OVER same_reason AS size,
        pg_catalog.min(n) OVER same_reason AS first
    FROM %[2]s
    WINDOW same_reason AS (PARTITION BY %[3]s COLLATE "C")) x
WHERE nth <= %[1]d`, p.options.Examples, entries, reasonMessageColumn)
}

// addToList converts rows of the query in list to UTF-8, and appends them. columns are those that identify a row.
func (p *Program) addToList(decoder *rowout.Decoder, l *report.List, s *step, columns []column, rows [][][]byte) error {
	table, err := decoder.Text(p.encoding, s.tableName())
	if err != nil {
		return err
	}
	names := make([]string, len(columns))
	for i, c := range columns {
		if names[i], err = decoder.Text(p.encoding, c.name); err != nil {
			return err
		}
	}
	var v [][]byte
	for _, row := range rows {
		if v, err = decoder.Values(v[:0], p.encoding, row); err != nil {
			return err
		}
		c := report.Conflict{
			Table:   table,
			Key:     rowout.Object{Names: names, Values: v[listedKey:]},
			Reason:  string(v[listedMessage]),
			Code:    string(v[listedCode]),
			XID:     pg.TransactionID(parseUint(v[listedXID])),
			Omitted: int64(parseUint(v[listedOmitted])),
		}
		if p.plan.Outline.Set.Contains(c.XID) { // only other transactions are blamed
			c.XID = 0
		}
		if err := l.Add(c); err != nil {
			return err
		}
	}
	return nil
}

// identifyingColumns returns the columns by which a report names a row, and their values in staged row s. Without a key,
// those are the ones that the old rows had, and that are neither filled nor generated.
func (s *step) identifyingColumns() ([]column, []string) {
	columns := s.columns(s.identifiesRowsBy)
	return columns, each(columns, func(c column) string {
		return fmt.Sprintf("CASE s.action WHEN 'i' THEN s.old%[1]s ELSE s.new%[1]s END", c.slot)
	})
}

func (s *step) identifiesRowsBy(c column) bool {
	if !s.hasKey() {
		return c.storedThroughout()
	}
	return s.inRowKey(c)
}
