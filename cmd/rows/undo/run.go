package undo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/schema/sequences"
	"everpage/cmd/rows/sqlscript"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Report tells what a program did, or would do. Its texts are in UTF-8. The caller closes it.
type Report struct {
	Database         string           `json:"database,omitempty"`
	UndoXID          pg.TransactionID `json:"undo_xid,omitempty"` // of the program's own transaction, if it committed
	TransactionCount int              `json:"transaction_count"`
	SelectedTables   []rowout.Total   `json:"selected_tables"` // the net changes of the transactions
	// Tables counts the rows that are written. If there are conflicts, it is what SkipConflicts writes.
	Tables        []rowout.Total `json:"tables"`
	ConflictCount int64          `json:"conflict_count"`
	MergedCount   int64          `json:"merged_count"`
	Partial
	AlreadyUndone int64     `json:"already_undone"` // rows
	Skipped       int64     `json:"skipped"`
	WithMerge     *Forecast `json:"with_merge,omitempty"` // set if there are conflicts and Merge is off
	Notes         []string  `json:"notes"`
	// Unreadable are the tables that the transactions may have changed too, and that are not undone.
	Unreadable []rowout.Unreadable `json:"unreadable"`
	Restored   []string            `json:"restored"` // objects
	Kept       []string            `json:"kept"`     // what the transactions created or altered
	LeftOut    []LeftOut           `json:"left_out"`
	Locks      []Lock              `json:"locks"` // empty if conflicts stopped the undo
	Rescue     []string            `json:"-"`     // commands that recover the tables whose old rows no longer fit
	Unseen     int64               `json:"-"`     // the conflicts that Merge with TrustKeys resolves
	Next       []string            `json:"next"`  // commands; the caller sets them

	// What other options or a wider selection would undo.
	Redefined        []string           `json:"redefined,omitempty"`          // with RevertDefinitions
	InNewTables      int64              `json:"in_new_tables,omitempty"`      // rows, with EmptyNewTables
	Unproven         int64              `json:"-"`                            // loaded rows that TrustKeys would pair, in tables with conflicts
	ParentsDeletedBy []pg.TransactionID `json:"parents_deleted_by,omitempty"` // NameTransactions sets it

	orphans           []orphanKeys
	advanced          bool // a sequence
	conflicts, merged list
}

// LeftOut is rows or an object of the transactions that the undo does not restore. Conflicts are listed separately.
type LeftOut struct {
	Table  string `json:"table,omitempty"`
	Object string `json:"object,omitempty"`
	Rows   int64  `json:"rows,omitempty"`
	Reason string `json:"reason"`
}

// Partial counts the merged rows in which some changes of the transactions remain.
type Partial struct {
	PartlyMerged int64        `json:"partly_merged"`
	Unreverted   []Unreverted `json:"unreverted,omitempty"` // also in rows that are in conflict
}

// Unreverted is a column that is not reverted in some rows, because other transactions wrote it too.
type Unreverted struct {
	Table   string `json:"table"`
	Column  string `json:"column"`
	Rows    int64  `json:"rows"`
	AddBack string `json:"add_back,omitempty"` // its name for Options.AddBack, if it is a number
}

// Writes reports whether the undo writes rows or restores objects.
func (r *Report) Writes() bool { return len(r.Tables)+len(r.Restored) > 0 }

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
	Partial
	unseen int64
}

// Rehearse runs the program and rolls it back.
func (p *Program) Rehearse(ctx context.Context, conn *pgconn.PgConn) (*Report, error) {
	return p.run(ctx, conn, false)
}

// Apply runs the program, and commits unless the report is Blocked. After an error the caller must close conn.
func (p *Program) Apply(ctx context.Context, conn *pgconn.PgConn) (*Report, error) {
	if err := p.confirmServer(ctx, conn); err != nil {
		return nil, err
	}
	if p.dropped != nil {
		if err := p.dropped.removeLeftover(database{ctx, conn}); err != nil {
			return nil, err
		}
	}
	return p.run(ctx, conn, true)
}

// emptyReport has no list that JSON would print as null.
func emptyReport(database string, set *rowchange.Set) *Report {
	return &Report{
		Database: database, TransactionCount: len(set.Transactions), SelectedTables: []rowout.Total{}, Tables: []rowout.Total{},
		Notes: []string{}, Unreadable: []rowout.Unreadable{}, LeftOut: []LeftOut{},
		Restored: []string{}, Kept: []string{}, Next: []string{}, Locks: []Lock{},
	}
}

// newReport returns what is known before the program runs.
func (p *Program) newReport() *Report {
	r := emptyReport(cmp.Or(p.destination, p.database), p.Set)
	r.AlreadyUndone = p.alreadyUndone
	r.SelectedTables = append(r.SelectedTables, p.wrote...)
	r.Notes = append(r.Notes, p.notes...)
	r.Unreadable = append(r.Unreadable, p.unreadable...)
	r.LeftOut = append(append(r.LeftOut, p.leftOut...), p.omitted...)
	r.Restored = append(r.Restored, p.restoredProperties...)
	if p.Stale != "" {
		r.Notes = append(r.Notes, p.Stale)
	}
	p.objects.report(r)
	return r
}

const noteUndone = "there is nothing to undo: the selected changes are undone already"

func (p *Program) run(ctx context.Context, conn *pgconn.PgConn, commit bool) (_ *Report, err error) {
	r := p.newReport()
	defer func() {
		if err != nil {
			r.Close()
		}
	}()
	if !p.idle() {
		db := database{ctx, conn}
		if err := p.execute(db, r, commit); err != nil {
			return nil, fmt.Errorf("nothing was written: %w", p.explain(ctx, conn, err))
		}
		if !commit || r.Blocked() || (!r.Writes() && !r.advanced) {
			if err := db.exec("ROLLBACK"); err != nil {
				return nil, err
			}
		} else if r.UndoXID, err = db.commit(); err != nil {
			return nil, err
		}
	}
	_, undone := p.Undos.UndoneBy(p.Set.Last().XID, p.Set.Last().End)
	switch idle := !r.Writes() && r.ConflictCount == 0; {
	case idle && (r.AlreadyUndone > 0 || undone):
		r.Notes, r.Kept = append(r.Notes, noteUndone), []string{} // the restored objects would count as created again
	case idle && r.InNewTables == 0:
		r.Notes = append(r.Notes, "there is nothing to undo: no selected row was changed")
	case r.AlreadyUndone > 0:
		r.Notes = append(r.Notes, "undone already, or back with equal values: "+countRows(r.AlreadyUndone))
	}
	p.warnings = r.omissions()
	r.convert(func(text string) string { return session.Display(ctx, conn, text) })
	return r, nil
}

// execute runs the program up to its end, or up to the conflicts that stop it.
func (p *Program) execute(db database, r *Report, commit bool) error {
	if err := p.load(db, p.begin()); err != nil {
		return err
	}
	unlocked, _ := p.setUp()
	if err := db.exec(block(unlocked)); err != nil {
		return err
	}
	return db.attempt(p.tableLocks(), func() error {
		_, locked := p.setUp()
		if err := db.exec(block(locked)); err != nil {
			return err
		}
		var doubts string
		if commit { // nothing is written on the clone of a rehearsal
			accounted, err := p.account(db)
			if err != nil {
				return err
			}
			if !accounted {
				doubts = p.refuseDoubts()
			}
		}
		r.Close()
		*r = *p.newReport()
		if err := db.exec("SAVEPOINT everpage_matched;\n" + block(p.findConflicts(p.Merge))); err != nil {
			return err
		}
		if err := p.reportPlans(db, r); err != nil {
			return err
		}
		if r.Blocked() {
			var err error
			if r.orphans, err = p.readOrphanKeys(db); err != nil {
				return err
			}
			return p.forecastMerge(db, r)
		}
		if !commit {
			orphans, err := session.Query(db.ctx, db.conn, "SELECT "+p.steps.countOrphans())
			if err != nil {
				return err
			}
			p.knownOrphans = int64(integer([]byte(orphans[0][0])))
		}
		if err := db.exec("RELEASE everpage_matched;\n" + block(doubts+p.write())); err != nil {
			return err
		}
		if err := p.reportWrites(db, r); err != nil {
			return err
		}
		// Dropping the temporary tables may overflow the lock table. That must fail the rehearsal too, and not the COMMIT.
		return db.exec("DISCARD TEMPORARY")
	})
}

// reportPlans follows findConflicts.
func (p *Program) reportPlans(db database, r *Report) error {
	counts, err := p.countConflicts(db)
	if err != nil {
		return err
	}
	r.ConflictCount, r.MergedCount, r.Unseen = counts.Conflicts, counts.Merged, counts.unseen
	if p.Merge {
		r.Partial = counts.Partial
	}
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
	return p.objects.large.report(db, r)
}

// reportWrites follows the last statement of the program.
func (p *Program) reportWrites(db database, r *Report) error {
	if err := p.objects.reportFailures(db, r); err != nil {
		return err
	}
	notes, err := session.Query(db.ctx, db.conn, sequences.Notes)
	if err != nil {
		return err
	}
	r.Notes = append(r.Notes, slices.Concat(notes...)...)
	r.advanced = len(notes) > 0
	r.Locks, err = db.heldLocks()
	return err
}

// forecastMerge judges the rows again, as Merge would.
func (p *Program) forecastMerge(db database, r *Report) (err error) {
	if p.Merge {
		return nil
	}
	if err := db.exec("ROLLBACK TO everpage_matched;\n" + block(p.findConflicts(true))); err != nil {
		return err
	}
	if r.WithMerge, err = p.countConflicts(db); err == nil {
		r.Unseen = r.WithMerge.unseen
	}
	return err
}

// convert replaces the texts of the report, apart from those of its lists.
func (r *Report) convert(display func(string) string) {
	texts := []*string{&r.Database}
	for _, list := range [][]string{r.Notes, r.Restored, r.Kept, r.Rescue, r.Redefined} {
		for i := range list {
			texts = append(texts, &list[i])
		}
	}
	for _, list := range [][]rowout.Total{r.Tables, r.SelectedTables} {
		for i := range list {
			texts = append(texts, &list[i].Database, &list[i].Table)
		}
	}
	for _, list := range [][]Unreverted{r.Unreverted, cmp.Or(r.WithMerge, &Forecast{}).Unreverted} {
		for i := range list {
			texts = append(texts, &list[i].Table, &list[i].Column, &list[i].AddBack)
		}
	}
	for i := range r.Unreadable {
		texts = append(texts, &r.Unreadable[i].Database, &r.Unreadable[i].Table)
	}
	for i := range r.Locks {
		texts = append(texts, &r.Locks[i].Table)
	}
	for i := range r.LeftOut {
		texts = append(texts, &r.LeftOut[i].Table, &r.LeftOut[i].Object, &r.LeftOut[i].Reason)
	}
	for _, text := range texts {
		*text = display(*text)
	}
}

// explain is the function of that name, with advice that depends on the plan.
func (p *Plan) explain(ctx context.Context, conn *pgconn.PgConn, err error) error {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == "53200" && strings.Contains(e.Hint, "max_locks_per_transaction") {
		e.Hint = p.objects.lockAdvice()
	}
	return explain(ctx, conn, err)
}

// explain converts an error to UTF-8, and says what to do about it.
func explain(ctx context.Context, conn *pgconn.PgConn, err error) error {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		hint := e.Hint
		switch e.Code {
		case "55P03", "40P01": // lock_not_available, deadlock_detected
			hint = lockHint
		case "23503": // foreign_key_violation
			hint = "Foreign keys are checked after each table, unless triggers are off. " + triggersHint
		case "55000": // object_not_in_prerequisite_state
			if e.Routine == "CheckCmdReplicaIdentity" {
				hint = "Subscribers could not find the rows. Run ALTER TABLE ... REPLICA IDENTITY FULL for this table, and try again; or leave it out with --table."
			}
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

// holds evaluates a condition.
func (d database) holds(condition string) (bool, error) {
	rows, err := session.Query(d.ctx, d.conn, "SELECT "+condition)
	return err == nil && rows[0][0] == "t", err
}

// fetch reads the rows of a query in portions. No timeout ends a session that is sending rows to a stalled client.
func (d database) fetch(query string, fn func(rows [][][]byte) error) error {
	if err := d.exec("DECLARE everpage_rows NO SCROLL CURSOR FOR " + query); err != nil {
		return err
	}
	for {
		results, err := d.conn.Exec(d.ctx, "FETCH 500 FROM everpage_rows").ReadAll()
		if err != nil {
			return err
		}
		if len(results[0].Rows) == 0 {
			return d.exec("CLOSE everpage_rows")
		}
		if err := fn(results[0].Rows); err != nil {
			return err
		}
	}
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

func (p *Program) countConflicts(db database) (*Forecast, error) {
	counts, err := db.count(conflictsTable, "merged", "NOT merged", partlyMerged, codeUnseen.listed())
	if err != nil {
		return nil, err
	}
	f := &Forecast{Merged: counts[0], Conflicts: counts[1], Partial: Partial{PartlyMerged: counts[2]}, unseen: counts[3]}
	rows, err := session.Query(db.ctx, db.conn,
		"SELECT step, name, pg_catalog.count(*) FROM "+conflictsTable+", pg_catalog.unnest(unreverted) name GROUP BY 1, 2 ORDER BY 1, 2")
	for _, row := range rows {
		s := p.steps[slices.IndexFunc(p.steps, func(s *step) bool { return strconv.Itoa(s.id) == row[0] })]
		u := Unreverted{Table: s.tableName(), Column: row[1], Rows: int64(integer([]byte(row[2])))}
		c := s.columns(func(c column) bool { return c.name == u.Column })[0]
		if !c.addBack && !slices.ContainsFunc(s.now.constraints, func(k *constraint) bool { return k.child.root == s.now.oid && k.child.covers(c) }) {
			u.AddBack = s.addBackName(c)
		}
		f.Unreverted = append(f.Unreverted, u)
	}
	return f, err
}

func (s *step) tableName() string {
	return pgcatalog.RelName{Schema: s.now.schema, Relation: s.now.relation}.String()
}

// addTotal counts what becomes of a step's rows.
func (d database) addTotal(r *Report, s *step) error {
	if s.role != roleTarget {
		return nil
	}
	counts, err := d.count(s.plan, "action = 'i'", "action = 'u'", "action = 'd'", "action = 'k' AND selected")
	r.AlreadyUndone += counts[3]
	if slices.Max(counts[:3]) > 0 {
		r.Tables = append(r.Tables, rowout.Total{Database: r.Database, Table: s.tableName(), Inserted: counts[0], Updated: counts[1], Deleted: counts[2]})
	}
	if err == nil && s.owner.selected != nil {
		if counts, err = d.count(s.staged, "NOT selected"); counts[0] > 0 {
			r.LeftOut = append(r.LeftOut, s.leftOut(counts[0]))
		}
	}
	if err == nil && r.ConflictCount > 0 {
		counts, err = d.count(fmt.Sprint(conflictsTable, " WHERE step = ", s.id), codeMisfit.listed(), "NOT merged")
		if reload := s.owner.pairedReload(s.table.OID); reload != nil && counts[1] > 0 {
			r.Unproven += reload.unproven
		}
		if counts[0] > 0 {
			r.Rescue = append(r.Rescue, s.rescueCommand())
		}
	}
	return err
}

// listRows fills the lists of a report.
func (p *Program) listRows(db database, r *Report) (err error) {
	decoder := rowout.NewDecoder(db.ctx, func(fn func(*pgconn.Config) error) error { return p.Source.Clone(db.ctx, p.Now, fn) })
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
	rows := fmt.Sprintf("FROM %s WHERE step = %d AND merged = %t", conflictsTable, s.id, merged)
	if p.Examples == 0 {
		rows = "SELECT *, 0 AS first, 0 AS omitted " + rows
	} else {
		rows = fmt.Sprintf(`SELECT *, CASE nth WHEN %[1]d THEN size - nth ELSE 0 END AS omitted FROM (
    SELECT *, pg_catalog.row_number() OVER (w ORDER BY n) AS nth, pg_catalog.count(*) OVER w AS size, pg_catalog.min(n) OVER w AS first
    %[2]s WINDOW w AS (PARTITION BY %[3]s COLLATE "C")) x WHERE nth <= %[1]d`, p.Examples, rows, reasonMessageColumn)
	}
	sql := fmt.Sprintf("SELECT %s FROM (%s) c JOIN %s s USING (n) ORDER BY first, n",
		commas(append([]string{reasonMessageColumn, "coalesce(c.xid, '0')", reasonCodeColumn, "omitted"}, values...)...), rows, s.staged)
	if p.Limit >= 0 {
		sql += fmt.Sprintf(" LIMIT %d", p.Limit-l.length)
	}
	return db.fetch(sql, func(rows [][][]byte) error {
		// The decoder may start a clone.
		return db.whileLocked(p.readingDeadline(), func(context.Context) error { return p.addToList(decoder, l, s, columns, rows) })
	})
}

func (p *Program) addToList(decoder *rowout.Decoder, l *list, s *step, columns []column, rows [][][]byte) (err error) {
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
		c := conflict{
			Table: names[len(columns)], Key: rowout.Object{Names: names[:len(columns)], Values: v[4:]},
			Reason: string(v[0]), Code: reasonCode(v[2]), XID: pg.TransactionID(integer(v[1])), omitted: int64(integer(v[3])),
		}
		if p.Set.Contains(c.XID) {
			c.XID = 0
		}
		if err := l.add(c); err != nil {
			return err
		}
	}
	return nil
}
