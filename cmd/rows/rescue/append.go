package rescue

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file has the course of --append for one table. It neither duplicates nor changes rows. They are staged, those that
// the target has or that are in conflict are removed, and the rest are inserted. Constraints are checked, foreign keys
// among them, but triggers and rules do not fire.

// appender adds the rows that an existing table lacks.
type appender struct {
	*job
	conn         *pgconn.PgConn // to the destination
	waitingTable string         // if set, run inserts nothing, and leaves the missing rows in a temporary table of this name

	// describe sets these.
	*pairing // of the rescued table with the target
	layout
	origin                origin
	uniqueIndexConditions []string // for each unique index of the target, the condition under which it identifies a row
	key                   []column // the rescued columns by which a row of the target is recognized; may be empty
	roleMayCompare        bool     // the role may read the target and create temporary tables
	mutedPublications     []string // the publications whose subscribers have the rows already

	rescuedRows int64 // the number of rows that were staged
}

// defersInsert reports whether the table is in a cycle of foreign keys, whose tables appendTogether fills at once.
func (a *appender) defersInsert() bool { return a.waitingTable != "" }

// allPresent reports whether the target has every rescued row unchanged.
func (a *appender) allPresent() bool { return a.result.Present == a.rescuedRows }

// staged holds the source's rows while they are compared with the target's.
const staged = "pg_temp.everpage_rows"

// run appends the rows. The usual course is to stage them, to remove the present ones and the conflicts, and to insert
// the rest. Rows that need no conversion are copied straight into the target in two cases:
//
//   - The role cannot stage them, but a unique index covers every row, and so will reject any that the target has.
//   - There is nothing to compare them with: no row of the target, no parent to check, and no inheritance child or
//     sibling partition in which they could live on.
func (a *appender) run(ctx context.Context) error {
	if err := a.describe(ctx); err != nil {
		return err
	}
	foreignKeys, err := a.foreignKeys(ctx, a.today.oid, a.targetColumns)
	if err != nil {
		return err
	}
	needsConversion := len(a.retyped())+len(a.unconvertible)+len(a.unconfirmed) > 0
	copyable := !a.defersInsert() && !needsConversion
	indexCoversAllRows := slices.Contains(a.uniqueIndexConditions, "true")
	hasChildren := len(a.today.inheritanceChildren) > 0
	if copyable && !a.roleMayCompare && !hasChildren && indexCoversAllRows {
		return a.copyBlindly(ctx)
	}
	hasRows, err := a.exists(ctx, a.today.fromItem())
	if err != nil {
		return err
	}
	if hasRows && len(a.uniqueIndexConditions) == 0 && !a.AllowDuplicates {
		return fmt.Errorf("table %s has rows and no unique key among the rescued columns, so rows that it still has would be duplicated: %s", a.target(), duplicatesAdvice)
	}
	merge := hasRows && len(a.uniqueIndexConditions) > 0
	// A survivor is a rescued row that lives on under another key. Witnesses are the rescued rows whose keys the target
	// still has; they reveal the migrations that the history does not show.
	checksRelatives := (hasChildren && !a.AllowDuplicates) || (a.isPartition() && a.guardsSurvivors())
	hasWitnesses := hasRows && a.roleMayCompare && a.needsWitnesses()
	needsComparison := merge || checksRelatives || hasWitnesses || len(foreignKeys) > 0
	if copyable && !needsComparison {
		return a.copyDirectly(ctx)
	}

	if a.rescuedRows, err = a.stage(ctx); err != nil {
		return err
	}
	if err := a.askWitnesses(ctx); err != nil {
		return err
	}
	a.noteAdded()
	if err := a.keepMissing(ctx, merge, foreignKeys); err != nil {
		return err
	}
	if err := a.warnOfUnconfirmed(ctx); err != nil {
		return err
	}
	if a.defersInsert() {
		return session.Exec(ctx, a.conn, "ALTER TABLE "+staged+" RENAME TO "+a.waitingTable)
	}
	return a.withPublicationsMuted(ctx, func() error {
		return a.withDisabled(ctx, triggersQuery+" UNION ALL "+rulesQuery, func() error { return a.insert(ctx) })
	})
}

// keepMissing deletes the staged rows that are in conflict, except those that an index will reject. With merge, it first
// deletes those that are present.
//
// Lookalikes are rows whose values the target has under another key.
func (a *appender) keepMissing(ctx context.Context, merge bool, foreignKeys []foreignKey) error {
	if err := session.Exec(ctx, a.conn, "CREATE TEMPORARY TABLE "+presentNonKeyDigests+" (digest bytea)"); err != nil {
		return err
	}
	if merge {
		if err := a.removePresent(ctx); err != nil {
			return err
		}
	}
	if err := a.checkChildren(ctx); err != nil {
		return err
	}
	if err := a.removeUnconvertible(ctx); err != nil {
		return err
	}
	if err := a.removeSurvivors(ctx); err != nil {
		return err
	}
	if err := a.removeLookalikes(ctx); err != nil {
		return err
	}
	if err := session.Exec(ctx, a.conn, "DROP TABLE "+presentNonKeyDigests); err != nil {
		return err
	}
	return a.removeRowsOfReplacedParents(ctx, foreignKeys)
}

// failOrSkip fails for some rows that were removed, or notes that they are skipped. problem continues "3 rescued rows".
func (a *appender) failOrSkip(rows int64, problem string) error {
	if rows == 0 {
		return nil
	}
	text := fmt.Sprintf("%d rescued rows %s", rows, problem)
	if !a.SkipConflicts {
		return fmt.Errorf("%s, so nothing was written: --skip-conflicts leaves them out; "+
			"without --append and --as all rows go into a new table", text)
	}
	a.note(text + "; they were skipped")
	return nil
}

// copyBlindly is for a role that cannot compare rows. It adds all of them, or fails if the target still has one.
func (a *appender) copyBlindly(ctx context.Context) error {
	const advice = "to add only the missing rows, this role needs SELECT on it and TEMPORARY on the database"
	if a.guardsSurvivors() {
		survivors, err := a.findSurvivors(ctx)
		if err != nil {
			return err
		}
		if survivors.Len() > 0 {
			return fmt.Errorf("table %s may have some of the rescued rows under other keys: %s", a.target(), advice)
		}
	}
	if a.kinship != unrelatedTable && !a.historyShowsAllWrites {
		a.note("this role cannot check whether " + a.target() + " has rescued rows under other keys")
	}
	err := a.copyDirectly(ctx)
	if sqlscript.State(err) == uniqueViolation {
		return fmt.Errorf("table %s has some of the rescued keys: %s", a.target(), advice)
	}
	return err
}

// copyDirectly copies all rows into the target, without staging them.
func (a *appender) copyDirectly(ctx context.Context) error {
	// A migration may have converted the suspected columns, and without staging no witness can tell.
	var unconfirmed []column
	for _, i := range a.possiblyConverted() {
		unconfirmed = append(unconfirmed, a.targetColumns[i])
	}
	a.noteUnconfirmed(unconfirmed)
	a.noteAdded()
	write := func() (err error) {
		if a.result.Rows, err = a.copyInto(ctx, a.target(), a.writtenTransfers()); err != nil {
			return err
		}
		return a.advanceSequences(ctx, allTargetRows)
	}
	return a.withPublicationsMuted(ctx, func() error { return a.withDisabled(ctx, triggersQuery, write) })
}

// describe locks the target, and relates it to the rescued table.
func (a *appender) describe(ctx context.Context) error {
	today, err := a.lockTarget(ctx)
	if err != nil {
		return err
	}
	if today.inheritanceChildren, err = firstColumn(session.Query(ctx, a.conn, childrenQuery, today.oid)); err != nil {
		return err
	}
	if a.origin, err = a.findOrigin(ctx); err != nil {
		return err
	}
	if a.pairing, err = a.pair(ctx, a.table, today); err != nil {
		return err
	}
	if err := a.planColumns(ctx); err != nil {
		return err
	}
	if err := a.refuseMisread(ctx, a.target(), a.table.columns, a.targetColumns); err != nil {
		return err
	}
	a.uniqueIndexConditions, err = firstColumn(session.Query(ctx, a.conn, fmt.Sprintf(keysQuery, sqlscript.Literals(rawNames(a.targetColumns))), today.oid))
	if err != nil {
		return err
	}
	if len(a.uniqueIndexConditions) > 0 {
		if err := a.findKey(ctx); err != nil {
			return err
		}
	}
	a.mutedPublications, err = a.formerPublications(ctx)
	return err
}

// targetQuery finds the table $1.$2. Its last column is appender.roleMayCompare.
const targetQuery = `
	SELECT c.oid, relkind, relrowsecurity,
	       has_any_column_privilege(c.oid, 'SELECT') AND has_database_privilege(current_database(), 'TEMPORARY')
	FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
	WHERE nspname::text = $1 AND relname::text = $2`

// lockForAppend takes a table's OID and its FROM item. The advisory lock makes a second rescue into the same table wait,
// and then see the rows of the first.
const lockForAppend = `
	SELECT pg_advisory_xact_lock(hashtext('everpage rescue'), %s::oid::int);
	LOCK TABLE %s IN ROW EXCLUSIVE MODE;
	SET CONSTRAINTS ALL IMMEDIATE`

// lockTarget finds the target, and locks it against changes of its definition.
func (a *appender) lockTarget(ctx context.Context) (*storedTable, error) {
	found, err := session.Query(ctx, a.conn, targetQuery, a.table.schema, a.As)
	if err != nil {
		return nil, err
	}
	if len(found) == 0 {
		return nil, fmt.Errorf("table %s does not exist: --append adds rows to the table that --as names (default: NAME%s)", a.target(), rescuedSuffix)
	}
	oid, kind, rowSecurity := found[0][0], found[0][1], found[0][2] == "t"
	ordinary, partitioned := kind == "r", kind == "p"
	if !ordinary && !partitioned {
		return nil, fmt.Errorf("%s is not an ordinary or partitioned table, so rows cannot be appended to it", a.target())
	}
	if a.table.rowSecurity && !rowSecurity {
		a.note("the original had row security, and the target table has none")
	}
	a.roleMayCompare = found[0][3] == "t"
	if err := session.Exec(ctx, a.conn, fmt.Sprintf(lockForAppend, session.Literal(oid), rowsOf(a.target(), partitioned))); err != nil {
		return nil, err
	}
	today, err := tableOf(ctx, a.conn, oid)
	if err != nil {
		return nil, err
	}
	if today == nil || today.quoted() != a.target() {
		return nil, fmt.Errorf("another session has just replaced table %s: try again", a.target())
	}
	return today, nil
}

// exists reports whether "SELECT FROM <from>" finds a row in the destination.
func (a *appender) exists(ctx context.Context, from string) (bool, error) {
	rows, err := a.execCount(ctx, "SELECT FROM "+from+" LIMIT 1")
	return rows > 0, err
}

// execCount runs a statement on rows, and returns how many it affected.
func (a *appender) execCount(ctx context.Context, sql string) (rows int64, err error) {
	err = a.underComparisonSettings(ctx, func() error {
		tag, err := a.conn.ExecParams(ctx, sql, nil, nil, nil, nil).Close()
		rows = tag.RowsAffected()
		return err
	})
	return rows, err
}

// query runs a query on rows.
func (a *appender) query(ctx context.Context, sql string) (rows [][]string, err error) {
	err = a.underComparisonSettings(ctx, func() (err error) {
		rows, err = session.Query(ctx, a.conn, sql)
		return err
	})
	return rows, err
}

// insertFrom returns the statement that inserts the rows of a temporary table into the target.
func (a *appender) insertFrom(table string) string {
	columns := quotedNames(columnsIn(a.writtenTransfers()))
	sql := fmt.Sprintf("INSERT INTO %s OVERRIDING SYSTEM VALUE SELECT %s FROM %s", withColumns(a.target(), columns), strings.Join(columns, ", "), table)
	if a.SkipConflicts {
		sql += " ON CONFLICT DO NOTHING"
	}
	return sql
}

// insert moves the staged rows into the target.
func (a *appender) insert(ctx context.Context) error {
	err := underSettings(ctx, a.sink, sqlscript.UseDatabaseSettings, func() error {
		tag, err := a.conn.ExecParams(ctx, a.insertFrom(staged), nil, nil, nil, nil).Close()
		a.result.Rows = tag.RowsAffected()
		return err
	})
	if err != nil {
		return a.explain(err, a.target())
	}
	return a.finish(ctx, staged)
}

// explain adds advice to the error of an INSERT.
func (a *appender) explain(err error, target string) error {
	state := sqlscript.State(err)
	// PostgreSQL has rejected ON CONFLICT, as it does for a table with a deferrable key.
	if a.SkipConflicts && (state == notInPrerequisiteState || state == featureNotSupported) {
		return fmt.Errorf("--skip-conflicts cannot be used with %s: rescue into a new table and merge manually: %w", target, err)
	}
	if state == uniqueViolation || state == exclusionViolation {
		return fmt.Errorf("a rescued row conflicts with a different row of %s, so nothing was written: "+
			"--skip-conflicts keeps such rows as they are now and adds the others; without --append and --as all rows go into a new table: %w", target, err)
	}
	return err
}

// finish runs after the INSERT from a temporary table. It checks that no row was lost unnoticed, advances the target's
// sequences, and drops the temporary table.
func (a *appender) finish(ctx context.Context, table string) error {
	missing := a.rescuedRows - a.result.Present
	a.result.Skipped = missing - a.result.Rows
	if a.result.Skipped != 0 && !a.SkipConflicts {
		return fmt.Errorf("the destination stored only %d of %d rows", a.result.Rows, missing)
	}
	if err := a.advanceSequences(ctx, "TABLE "+table); err != nil {
		return err
	}
	return session.Exec(ctx, a.conn, "DROP TABLE "+table)
}
