package rescue

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/trace/conversion"
)

// This file fits appended rows to the columns that their target has today. Package conversion has the rules, and checks
// them against the witnesses: the rows that lived through each migration.
//
// The history follows the rescued table into the target only if the target is that table, or its
// successor, which took its name after it was dropped. Otherwise columns correspond by name. What the history leaves open
// is decided from the target's rows, in witnesses.go and additions.go.

// transfer is a column of the target, with the expression by which the source fills it.
type transfer struct {
	column
	value string
}

// misfit describes the staged rows that missed a migration which cannot be repeated for them. condition selects them in
// SQL, and reason is for the user.
type misfit struct{ condition, reason string }

// layout says which column of the target receives which value.
type layout struct {
	targetColumns []column   // the target's definitions of the source's columns, in the source's order
	addedValues   []transfer // the newer columns for which it is known what the existing rows got
	unconvertible []misfit
	unconfirmed   []misfit // they are written with a warning, since the other rows agree with a cast

	historyShowsAllWrites  bool            // the history is complete, and ends with the target's files
	historyShowsMigrations map[string]bool // the names of the target's columns whose migrations the history shows
	unexplainedAdditions   []addition      // the newer columns that are not followed
	// rewrittenOutsideHistory says that the table has new files, and that the history does not tell how it got them.
	rewrittenOutsideHistory bool
}

// planColumns sets the layout. It fails if a rescued column has no place in the target.
func (a *appender) planColumns(ctx context.Context) error {
	// A migration that copies and swaps tables leaves the original under another name.
	a.rewrittenOutsideHistory = a.kinship == replacesRenamed
	if a.kinship.followedByHistory() {
		if err := a.applyMigrations(ctx); err != nil {
			return err
		}
	}
	for _, old := range a.table.columns {
		today, ok := a.today.column(a.nameToday[old.name])
		if !ok {
			return fmt.Errorf("table %s has no column %s: rescue into a new table instead", a.target(), old.quoted())
		}
		if today.generated && !old.generated {
			return fmt.Errorf("column %s of %s is generated now, which would replace its rescued values: rescue into a new table instead", today.quoted(), a.target())
		}
		if today.name != old.name {
			a.note(fmt.Sprintf("column %s has been renamed to %s", old.quoted(), today.quoted()))
		}
		a.targetColumns = append(a.targetColumns, today)
	}
	for _, c := range a.today.columns {
		if a.kinship == unrelatedTable || c.generated || a.historyShowsMigrations[c.name] || slices.Contains(a.targetColumns, c) {
			continue
		}
		if err := a.planAddition(ctx, c); err != nil {
			return err
		}
	}
	return nil
}

// noteAdded tells the user what the newer columns get.
func (a *appender) noteAdded() {
	filled := columnsIn(a.transfers())
	defaulted := slices.DeleteFunc(slices.Clone(a.today.columns), func(c column) bool { return slices.Contains(filled, c) })
	if len(defaulted) > 0 {
		a.note("columns that the original did not have get their defaults: " + strings.Join(quotedNames(defaulted), ", "))
	}
	if len(a.addedValues) > 0 {
		a.note("columns that were added since get the values that the existing rows got: " + strings.Join(quotedNames(columnsIn(a.addedValues)), ", "))
	}
}

// applyMigrations adds to the layout what the history knows. The destination may be a clone that has not had all of the
// history's migrations. They do not apply to columns that it lacks, nor to old values while it has files that a
// migration has replaced.
func (a *appender) applyMigrations(ctx context.Context) error {
	mappings, later, err := a.readMappings(ctx, a.migratedOID)
	if err != nil {
		return err
	}
	seen := later.filesAtEnd[a.today.file]   // the target has the file that it has at the end of the history
	unchanged := a.today.file == a.past.file // it still has the source's file
	a.rewrittenOutsideHistory = !seen && !unchanged
	a.historyShowsAllWrites = seen && later.complete
	a.historyShowsMigrations = map[string]bool{}
	for _, m := range mappings {
		a.historyShowsMigrations[m.Today] = a.historyShowsAllWrites
		if a.kinship == replacesDropped && seen && !m.AddedSince() { // only the history knows of renames in two tables
			a.nameToday[m.Old] = m.Today
		}
	}
	for _, m := range mappings {
		if m.AddedSince() {
			a.applyAddition(m)
			continue
		}
		today, ok := a.today.column(a.nameToday[m.Old])
		if !ok || (unchanged && !seen) {
			continue
		}
		for _, doubt := range m.Doubts {
			a.unconvertible = append(a.unconvertible, misfit{doubt.Condition(today.quoted()), doubt.Reason})
		}
		for _, doubt := range m.Unconfirmed {
			a.unconfirmed = append(a.unconfirmed, misfit{doubt.Condition(today.quoted()), doubt.Reason})
		}
	}
	return nil
}

// applyAddition handles a column that was added since, unless the target lacks it or fills it from a rescued column. The
// rows get the value that the existing rows got, or the default if that is not known. Any doubt makes all of them
// misfits.
func (a *appender) applyAddition(m conversion.Mapping) {
	today, ok := a.today.column(m.Today)
	if !ok || a.oldNames([]string{m.Today}) != nil {
		return
	}
	a.historyShowsMigrations[today.name] = !a.rewrittenOutsideHistory // which may have converted the value
	for _, doubt := range m.Doubts {
		a.unconvertible = append(a.unconvertible, misfit{"true", doubt.Reason})
	}
	if !m.Initial.Known {
		return
	}
	value := "NULL"
	if m.Initial.Value != nil {
		value = session.Literal(string(m.Initial.Value))
	}
	a.addedValues = append(a.addedValues, transfer{today, value})
}

// transfers returns the source's columns, and then the added ones.
func (a *appender) transfers() (list []transfer) {
	for i, old := range a.table.columns {
		list = append(list, transfer{a.targetColumns[i], old.quoted()})
	}
	return append(list, a.addedValues...)
}

// writtenTransfers returns the transfers to the columns that the target does not generate itself.
func (a *appender) writtenTransfers() []transfer {
	return slices.DeleteFunc(a.transfers(), func(t transfer) bool { return t.generated })
}

func columnsIn(transfers []transfer) (list []column) {
	for _, t := range transfers {
		list = append(list, t.column)
	}
	return list
}

// retyped returns the indexes of the source's columns that have another type in the target.
func (a *appender) retyped() (list []int) {
	for i, old := range a.table.columns {
		if old.typ != a.targetColumns[i].typ {
			list = append(list, i)
		}
	}
	return list
}

// copyInto copies all rows into a table of the destination, and returns their number.
func (a *appender) copyInto(ctx context.Context, table string, transfers []transfer) (int64, error) {
	var values []string
	for _, t := range transfers {
		values = append(values, t.value)
	}
	return a.copyQuery(ctx, table, columnsIn(transfers), "SELECT "+strings.Join(values, ", ")+" FROM "+a.table.fromItem())
}

// stage copies all rows into a temporary table with the target's column names and types, and returns their number.
//
// A column whose type has changed arrives as text, and is cast afterwards. If the history follows the rows, each
// also carries its table and TID in the source, by which the history names it.
func (a *appender) stage(ctx context.Context) (int64, error) {
	transfers := a.transfers()
	for _, i := range a.retyped() {
		transfers[i].typ = "text"
	}
	if a.kinship.followedByHistory() {
		transfers = append(transfers, placeInSource...)
	}
	create := fmt.Sprintf("CREATE TEMPORARY TABLE %s (%s) ON COMMIT DROP", staged, definitions(columnsIn(transfers)))
	if err := session.Exec(ctx, a.conn, create); err != nil {
		return 0, err
	}
	total, err := a.copyInto(ctx, staged, transfers)
	if err != nil {
		return 0, err
	}
	for _, i := range a.retyped() {
		if err := a.cast(ctx, a.table.columns[i], a.targetColumns[i]); err != nil {
			return 0, err
		}
	}
	return total, session.Exec(ctx, a.conn, "ANALYZE "+staged)
}

// cast changes a staged column from text to the target's type. It fails if that would round or otherwise change a value.
func (a *appender) cast(ctx context.Context, old, today column) error {
	const function = "pg_temp.everpage_cast"
	if err := session.Exec(ctx, a.conn, sqlscript.Converter(function, old.typ, today.typ)); err != nil {
		return err
	}
	name := today.quoted()
	text := name
	if old.builtinType { // print it again, under this session's time zone
		text = fmt.Sprintf("CASE WHEN %s IS NOT NULL THEN pg_catalog.concat(%[1]s::%s) END", name, old.typ)
	}
	problem := fmt.Sprintf("column %s was of type %s and is of type %s now, which does not hold its values unchanged: rescue into a new table instead", name, old.typ, today.typ)
	unfit, err := a.exists(ctx, fmt.Sprintf("%s WHERE %s IS NOT NULL AND %s(%s) IS NULL", staged, name, function, text))
	if err != nil {
		return fmt.Errorf("%s: %w", problem, err)
	}
	if unfit {
		return errors.New(problem)
	}
	_, err = a.execCount(ctx, fmt.Sprintf("ALTER TABLE %s ALTER %s TYPE %s USING %s(%s)::%[3]s", staged, name, today.typ, function, text))
	return err
}

// removeUnconvertible deletes the staged rows that cannot be converted. They are conflicts.
func (a *appender) removeUnconvertible(ctx context.Context) error {
	for _, m := range a.unconvertible {
		rows, err := a.execCount(ctx, "DELETE FROM "+staged+" WHERE "+m.condition)
		if err != nil {
			return err
		}
		if err := a.failOrSkip(rows, "cannot be converted for "+a.target()+": "+m.reason); err != nil {
			return err
		}
	}
	return nil
}

// unconfirmedQuery takes the text that names a staged row s, the table of staged rows, and a condition. It returns the
// first three rows that meet the condition, each with the number of all.
const unconfirmedQuery = "SELECT pg_catalog.left(%s, 60), pg_catalog.count(*) OVER () FROM %s s WHERE %s ORDER BY s.ctid LIMIT 3"

// warnOfUnconfirmed warns of the staged rows with values that a migration may have treated differently.
func (a *appender) warnOfUnconfirmed(ctx context.Context) error {
	identifying := a.key
	if len(identifying) == 0 {
		identifying = a.targetColumns
	}
	name := "pg_catalog.concat(ROW(" + fields("s", identifying) + "))"
	for _, m := range a.unconfirmed {
		rows, err := a.query(ctx, fmt.Sprintf(unconfirmedQuery, name, staged, m.condition))
		if err != nil {
			return err
		}
		if len(rows) == 0 {
			continue
		}
		var names []string
		for _, row := range rows {
			names = append(names, row[0])
		}
		warning := fmt.Sprintf("%s rescued rows get old values with only a cast, among them %s: %s; "+
			"if it did more than a cast, repeat that for these rows",
			rows[0][1], strings.Join(names, ", "), m.reason)
		if a.RefuseCasts {
			return fmt.Errorf("check that a later migration has only cast the values, and then add --accept casts\n%s", warning)
		}
		a.result.Warnings = append(a.result.Warnings, warning)
	}
	return nil
}
