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

	"everpage/cmd/internal/rowchange"
	"everpage/cmd/internal/rowout"
	"everpage/cmd/internal/session"
	"everpage/cmd/internal/sqlscript"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// Report tells what a program did, or would do. Its texts are in UTF-8.
type Report struct {
	Database string `json:"database,omitempty"`
	// Tables counts the rows that are written. If there are conflicts, it is what SkipConflicts writes.
	Tables        []rowout.Total `json:"tables"`
	Conflicts     []Conflict     `json:"conflicts"`
	Merged        []Conflict     `json:"merged"`
	ConflictCount int64          `json:"conflict_count"`
	MergedCount   int64          `json:"merged_count"`
	Skipped       int64          `json:"skipped"`
	WithMerge     *Forecast      `json:"with_merge,omitempty"` // set if there are conflicts and Merge is off
	Notes         []string       `json:"notes"`
}

// Blocked reports whether conflicts kept the program from writing.
func (r *Report) Blocked() bool { return r.ConflictCount > r.Skipped }

// Forecast counts the rows that Merge would merge, and those that would remain in conflict.
type Forecast struct {
	Merged    int64 `json:"merged"`
	Conflicts int64 `json:"conflicts"`
}

// Conflict is a row that later work affects.
type Conflict struct {
	Table  string           `json:"table"`
	Key    rowout.Object    `json:"key"` // the whole row, if the table has no key
	Reason string           `json:"reason"`
	XID    pg.TransactionID `json:"xid,omitempty"` // of the later transaction, if it is known

	origin *origin // set if the row is gone
}

// origin is the tuple that a transaction wrote.
type origin struct {
	transaction     *rowchange.Transaction
	database, table pg.Oid
	tid             heap.TID
}

// Rehearse runs the program and rolls it back.
func (p *Program) Rehearse(ctx context.Context, conn *pgconn.PgConn) (*Report, error) {
	return p.run(ctx, conn, false)
}

// Apply runs the program, and commits unless the report is Blocked. After an error the caller must close conn.
func (p *Program) Apply(ctx context.Context, conn *pgconn.PgConn) (*Report, error) {
	return p.run(ctx, conn, true)
}

func (p *Program) run(ctx context.Context, conn *pgconn.PgConn, commit bool) (*Report, error) {
	r := &Report{Tables: []rowout.Total{}, Conflicts: []Conflict{}, Merged: []Conflict{}, Notes: p.notes()}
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
		} else if err := db.exec("COMMIT"); err != nil {
			// Not wrapped: an interruption at this point must not read as if nothing had happened.
			return nil, fmt.Errorf("COMMIT failed, and the undo may or may not have taken effect; look for it with \"everpage changes\": %v", explain(ctx, conn, err))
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
	if err := p.load(db); err != nil {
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
		if r.Conflicts, err = db.list(r.Conflicts, s, false, p.Limit); err != nil {
			return err
		}
		if r.Merged, err = db.list(r.Merged, s, true, p.Limit); err != nil {
			return err
		}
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

// convert replaces every text of the report.
func (r *Report) convert(display func(string) string) {
	r.Database = display(r.Database)
	for i := range r.Tables {
		r.Tables[i].Database, r.Tables[i].Table = display(r.Tables[i].Database), display(r.Tables[i].Table)
	}
	for i := range r.Notes {
		r.Notes[i] = display(r.Notes[i])
	}
	for _, list := range [][]Conflict{r.Conflicts, r.Merged} {
		for i := range list {
			c := &list[i]
			c.Table, c.Reason = display(c.Table), display(c.Reason)
			for j, value := range c.Key.Values {
				if c.Key.Names[j] = display(c.Key.Names[j]); value != nil {
					c.Key.Values[j] = append([]byte{}, display(string(value))...)
				}
			}
		}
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

// list appends a step's merged rows, or those in conflict, until the list has limit entries.
func (d database) list(list []Conflict, s *step, merged bool, limit int) ([]Conflict, error) {
	columns, values := s.identity()
	sql := fmt.Sprintf("SELECT %s FROM %s c JOIN %s s USING (n) WHERE c.step = %d AND c.merged = %t ORDER BY n",
		commas(append([]string{"c.reason", "coalesce(c.xid, '0')", "s.source_table", "s.source_tid"}, values...)...), conflictsTable, s.staged, s.id, merged)
	if limit >= 0 {
		sql += fmt.Sprintf(" LIMIT %d", limit-len(list))
	}
	table := s.tableName()
	rows := d.conn.ExecParams(d.ctx, sql, nil, nil, nil, nil)
	for rows.NextRow() {
		v := rows.Values()
		number := func(i int) uint64 {
			n, _ := strconv.ParseUint(string(v[i]), 10, 64) // the server printed an integer
			return n
		}
		c := Conflict{Table: table, Reason: string(v[0]), XID: pg.TransactionID(number(1))}
		c.Key.Names = each(columns, func(c column) string { return c.name })
		for _, value := range v[4:] {
			c.Key.Values = append(c.Key.Values, slices.Clone(value))
		}
		if c.Reason == reasonGone || c.Reason == reasonGoneKeyless {
			tid := heap.TID{Block: pg.BlockNumber(number(3) >> 16), Item: pg.OffsetNumber(number(3))}
			c.origin = &origin{s.transaction, s.table.DatabaseOID, pg.Oid(number(2)), tid}
		}
		list = append(list, c)
	}
	_, err := rows.Close()
	return list, err
}
