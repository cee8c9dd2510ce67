package undo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/rows/rowout"
	"everpage/cmd/internal/rows/sqlscript"
	"everpage/cmd/internal/session"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// Report tells what a program did, or would do. Its texts are in UTF-8. The caller closes it.
type Report struct {
	Database string           `json:"database,omitempty"`
	UndoXID  pg.TransactionID `json:"undo_xid,omitempty"` // of the program's own transaction, if it committed
	// Tables counts the rows that are written. If there are conflicts, it is what SkipConflicts writes.
	Tables        []rowout.Total `json:"tables"`
	ConflictCount int64          `json:"conflict_count"`
	MergedCount   int64          `json:"merged_count"`
	Skipped       int64          `json:"skipped"`
	WithMerge     *Forecast      `json:"with_merge,omitempty"` // set if there are conflicts and Merge is off
	Notes         []string       `json:"notes"`
	// Unreadable are the tables that the transactions may have changed too, and that are not undone.
	Unreadable []rowout.Unreadable `json:"unreadable"`

	conflicts, merged list
}

// Close removes the temporary files.
func (r *Report) Close() {
	r.conflicts.close()
	r.merged.close()
}

// Blocked reports whether conflicts kept the program from writing.
func (r *Report) Blocked() bool { return r.ConflictCount > r.Skipped }

// Forecast counts the rows that Merge would merge, and those that would remain in conflict.
type Forecast struct {
	Merged    int64 `json:"merged"`
	Conflicts int64 `json:"conflicts"`
}

// Rehearse runs the program and rolls it back.
func (p *Program) Rehearse(ctx context.Context, conn *pgconn.PgConn) (*Report, error) {
	return p.run(ctx, conn, false)
}

// Apply runs the program, and commits unless the report is Blocked. After an error the caller must close conn.
func (p *Program) Apply(ctx context.Context, conn *pgconn.PgConn) (*Report, error) {
	if err := p.confirmServer(ctx, p.Wait); err != nil {
		return nil, err
	}
	return p.run(ctx, conn, true)
}

func (p *Program) run(ctx context.Context, conn *pgconn.PgConn, commit bool) (_ *Report, err error) {
	r := &Report{Tables: []rowout.Total{}, Notes: p.notes(), Unreadable: append([]rowout.Unreadable{}, p.input.unreadable...)}
	defer func() {
		if err != nil {
			r.Close()
		}
	}()
	if len(p.steps) > 0 {
		db := database{ctx, conn}
		r.Database = p.database
		if err := p.execute(db, r); err != nil {
			return nil, fmt.Errorf("nothing was written: %w", explain(ctx, conn, err))
		}
		if !commit || r.Blocked() {
			if err := db.exec("ROLLBACK"); err != nil {
				return nil, err
			}
		} else if r.UndoXID, err = db.commit(); err != nil {
			return nil, err
		}
	}
	if len(r.Tables) == 0 && r.ConflictCount == 0 {
		r.Notes = append(r.Notes, "there is nothing to undo: no selected row was changed")
	}
	r.convert(func(text string) string { return session.Display(ctx, conn, text) })
	return r, nil
}

// execute runs the program up to its end, or up to the conflicts that stop it.
func (p *Program) execute(db database, r *Report) (err error) {
	if err := p.load(db, p.begin()); err != nil {
		return err
	}
	check, write := p.rounds(p.Merge)
	if err := db.exec("SAVEPOINT everpage_loaded;\n" + block(check)); err != nil {
		return err
	}
	counts, err := db.countConflicts()
	if err != nil {
		return err
	}
	r.ConflictCount, r.MergedCount = counts.Conflicts, counts.Merged
	if p.SkipConflicts {
		r.Skipped = r.ConflictCount
	}
	for _, s := range p.steps {
		if err := db.addTotal(r, s); err != nil {
			return err
		}
	}
	if err := p.listRows(db, r); err != nil {
		return err
	}
	switch {
	case !r.Blocked():
		return db.exec(block(write))
	case p.Merge:
		return nil
	}
	check, _ = p.rounds(true)
	if err := db.exec("ROLLBACK TO everpage_loaded;\n" + block(check)); err != nil {
		return err
	}
	r.WithMerge, err = db.countConflicts()
	return err
}

// notes lists what the user should know about the tables.
func (p *Program) notes() []string {
	notes := append([]string{}, p.input.notes...)
	note := func(format string, args ...any) {
		if text := fmt.Sprintf(format, args...); !slices.Contains(notes, text) {
			notes = append(notes, text)
		}
	}
	for _, s := range p.steps {
		if s.key == nil && s.actions[insertRow] {
			note("table %s has no key, so a second undo would insert its rows again", s.now.name)
		}
		for _, trigger := range s.now.triggers {
			note("%s of table %s is enabled ALWAYS or REPLICA, and fires for the undo", trigger, s.now.name)
		}
		if added := s.columns(s.added); len(added) > 0 && s.actions[insertRow] {
			note("rows that return to table %s get the defaults of the columns that were added since: %s", s.now.name, commas(each(added, column.quoted)...))
		}
		for i, old := range s.table.Columns {
			if (s.updated[i] || s.actions[insertRow]) && !slices.ContainsFunc(s.now.columns, func(c column) bool { return c.number == old.Number }) {
				note("column %s of table %s has been dropped since, and is not restored", old.Name, s.now.name)
			}
		}
	}
	return notes
}

// convert replaces the texts of the report, apart from those of its lists.
func (r *Report) convert(display func(string) string) {
	r.Database = display(r.Database)
	for i := range r.Tables {
		r.Tables[i].Database, r.Tables[i].Table = display(r.Tables[i].Database), display(r.Tables[i].Table)
	}
	for i := range r.Notes {
		r.Notes[i] = display(r.Notes[i])
	}
	for i, u := range r.Unreadable {
		r.Unreadable[i].Database, r.Unreadable[i].Table = display(u.Database), display(u.Table)
	}
}

// explain converts an error to UTF-8, and says what to do about it.
func explain(ctx context.Context, conn *pgconn.PgConn, err error) error {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		hint := e.Hint
		switch e.Code {
		case "55P03", "40P01": // lock_not_available, deadlock_detected
			hint = "Another transaction holds a lock. Look for it in pg_stat_activity and pg_prepared_xacts, and try again."
		case "23502", "23505", "23514", "23P01": // violations of NOT NULL, UNIQUE, CHECK and EXCLUDE
			hint = `Leave the rows out with --table and --where, or recover them into a new table with "everpage rescue".`
		}
		if hint != "" {
			err = fmt.Errorf("%w\nHINT: %s", err, hint)
		}
	}
	return sqlscript.DisplayError(ctx, conn, err)
}

// database is a sink that runs its statements at once.
type database struct {
	ctx  context.Context
	conn *pgconn.PgConn
}

func (d database) exec(sql string) error { return session.Exec(d.ctx, d.conn, sql) }

func (d database) copy(sql string, data io.Reader) error {
	_, err := d.conn.CopyFrom(d.ctx, data, sql)
	return err
}

// commit ends the transaction, and returns its ID.
func (d database) commit() (pg.TransactionID, error) {
	xid, err := session.Query(d.ctx, d.conn, "SELECT pg_catalog.pg_current_xact_id()::pg_catalog.xid")
	if err != nil {
		return 0, fmt.Errorf("nothing was written: %w", explain(d.ctx, d.conn, err))
	}
	if err := d.exec("COMMIT"); err != nil {
		// Not wrapped: an interruption at this point must not read as if nothing had happened.
		return 0, fmt.Errorf("COMMIT failed (%v), and the undo may or may not have taken effect; if it has, this shows it: everpage changes --xid %s",
			explain(d.ctx, d.conn, err), xid[0][0])
	}
	return pg.TransactionID(integer([]byte(xid[0][0]))), nil
}

// count counts the rows of a table for which each condition holds.
func (d database) count(table string, conditions ...string) ([]int64, error) {
	rows, err := session.Query(d.ctx, d.conn,
		"SELECT pg_catalog.count(*) FILTER (WHERE "+strings.Join(conditions, "), pg_catalog.count(*) FILTER (WHERE ")+") FROM "+table)
	counts := make([]int64, len(conditions))
	for i := 0; i < len(counts) && err == nil; i++ {
		counts[i], err = strconv.ParseInt(rows[0][i], 10, 64)
	}
	return counts, err
}

func (d database) countConflicts() (*Forecast, error) {
	counts, err := d.count(conflictsTable, "merged", "NOT merged")
	return &Forecast{Merged: counts[0], Conflicts: counts[1]}, err
}

func (s *step) tableName() string {
	return pgcatalog.RelName{Schema: s.now.schema, Relation: s.now.relation}.String()
}

func (d database) addTotal(r *Report, s *step) error {
	counts, err := d.count(s.plan, "action = 'i'", "action IN ('u', 'r')", "action = 'd'")
	if err != nil || slices.Max(counts) == 0 {
		return err
	}
	i := slices.IndexFunc(r.Tables, func(t rowout.Total) bool { return t.Table == s.tableName() })
	if i < 0 {
		i, r.Tables = len(r.Tables), append(r.Tables, rowout.Total{Database: r.Database, Table: s.tableName()})
	}
	r.Tables[i].Inserted += counts[0]
	r.Tables[i].Updated += counts[1]
	r.Tables[i].Deleted += counts[2]
	return nil
}

// listRows fills the lists of a report.
func (p *Program) listRows(db database, r *Report) (err error) {
	decoder := rowout.NewDecoder(db.ctx, func(fn func(*pgconn.Config) error) error { return p.input.source.Clone(db.ctx, p.input.now, fn) })
	defer func() { err = errors.Join(err, decoder.Close(), r.conflicts.flush(), r.merged.flush()) }()
	for _, s := range p.steps {
		if r.ConflictCount > 0 {
			if err := p.list(db, decoder, &r.conflicts, s, false); err != nil {
				return err
			}
		}
		if r.MergedCount > 0 {
			if err := p.list(db, decoder, &r.merged, s, true); err != nil {
				return err
			}
		}
	}
	r.Notes = append(r.Notes, decoder.Notes()...)
	return nil
}

// list appends a step's merged rows, or those in conflict, until the list has p.Limit entries.
func (p *Program) list(db database, decoder *rowout.Decoder, l *list, s *step, merged bool) (err error) {
	columns, values := s.identity()
	sql := fmt.Sprintf("SELECT %s FROM %s c JOIN %s s USING (n) WHERE c.step = %d AND c.merged = %t ORDER BY n",
		commas(append([]string{"c.reason", "coalesce(c.xid, '0')", "s.source_table", "s.source_tid"}, values...)...), conflictsTable, s.staged, s.id, merged)
	if p.Limit >= 0 {
		sql += fmt.Sprintf(" LIMIT %d", p.Limit-l.length)
	}
	names := append(each(columns, func(c column) string { return c.name }), s.tableName())
	var v [][]byte
	rows := db.conn.ExecParams(db.ctx, sql, nil, nil, nil, nil)
	defer func() {
		_, failure := rows.Close()
		err = errors.Join(err, failure)
	}()
	for first := true; rows.NextRow(); first = false {
		for i := 0; first && i < len(names); i++ {
			if names[i], err = decoder.Text(p.encoding, names[i]); err != nil {
				return err
			}
		}
		if v, err = decoder.Values(v[:0], p.encoding, rows.Values()); err != nil {
			return err
		}
		c := conflict{
			Table: names[len(columns)], Key: rowout.Object{Names: names[:len(columns)], Values: v[4:]},
			Reason: string(v[0]), XID: pg.TransactionID(integer(v[1])),
		}
		if (c.Reason == reasonGone || c.Reason == reasonGoneKeyless) && len(l.gone) < maxSearches {
			tid := heap.TID{Block: pg.BlockNumber(integer(v[3]) >> 16), Item: pg.OffsetNumber(integer(v[3]))}
			l.gone = append(l.gone, origin{l.length, s.transaction, s.table.DatabaseOID, pg.Oid(integer(v[2])), tid})
		}
		if err := l.add(c); err != nil {
			return err
		}
	}
	return nil
}
