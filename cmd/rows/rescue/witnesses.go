package rescue

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/trace/conversion"
)

// This file looks for conversions that the history does not show, for --append: it has expired, or the target is on another
// server. The evidence is then in the witnesses, which are the staged rows s whose key a row t of the target has. They have
// lived through all migrations since the recovery target. The other staged rows are missing.
//
// Unlike the witnesses of package conversion, they have also lived through all updates, and an update looks like a
// conversion. How much a difference proves therefore depends on what the catalogs say about its column.

// suspicion is what the catalogs say about conversions of a column that the history does not show.
type suspicion int

const (
	// cleared means that there was none, so differences are updates.
	cleared suspicion = iota
	// possible means that the catalogs cannot tell: the values were copied to another column or table of the same type,
	// or an UPDATE may have gone with a new name or type. The witnesses refute them only by differing throughout.
	possible
	// likely means that the values were copied to another type, or that the column was altered and its table rewritten.
	// One witness that differs refutes the values.
	likely
)

// suspicionOf judges the source's column with an index.
func (a *appender) suspicionOf(i int) suspicion {
	old, today := a.table.columns[i], a.targetColumns[i]
	fate := a.fates[old.name]
	switch {
	case a.kinship == unrelatedTable, today.generated, a.historyShowsMigrations[today.name]:
		return cleared
	case fate == columnAltered && a.rewrittenOutsideHistory:
		return likely
	case fate == columnAltered && (old.name != today.name || old.typ != today.typ):
		return possible
	case fate != columnCopied:
		return cleared
	case old.typ != today.typ:
		return likely
	}
	return possible
}

// findKey sets a.key to the target's best key among the rescued columns, or else to all of them that are in a unique index.
func (a *appender) findKey(ctx context.Context) error {
	newer := slices.DeleteFunc(slices.Clone(a.today.columns), func(c column) bool { return slices.Contains(a.targetColumns, c) })
	for _, query := range []string{fmt.Sprintf(keyQuery, sqlscript.Literals(rawNames(newer))), uniqueColumnsQuery} {
		key, err := firstColumn(session.Query(ctx, a.conn, query, a.today.oid))
		if err != nil {
			return err
		}
		a.key = slices.DeleteFunc(slices.Clone(a.targetColumns), func(c column) bool { return !slices.Contains(key, c.name) })
		if len(a.key) > 0 {
			break
		}
	}
	return nil
}

// sameKey tests whether rows s and t have the same key. Without a key, they must agree in all rescued columns.
func (a *appender) sameKey() string {
	if len(a.key) == 0 {
		return rowDigest("s", a.targetColumns) + " = " + rowDigest("t", a.targetColumns)
	}
	return rowDigest("s", a.key) + " = " + rowDigest("t", a.key) + " AND pg_catalog.num_nonnulls(" + fields("s", a.key) + ") > 0"
}

// isMissing tests whether staged row s is missing.
func (a *appender) isMissing() string { return "NOT " + a.isWitness() }

// isWitness tests whether the target has the key of staged row s.
func (a *appender) isWitness() string {
	return "EXISTS (SELECT FROM " + a.today.fromItem() + " t WHERE " + a.sameKey() + ")"
}

// possiblyConverted returns the indexes of the source's columns that are not cleared.
func (a *appender) possiblyConverted() (list []int) {
	for i := range a.targetColumns {
		if a.suspicionOf(i) != cleared {
			list = append(list, i)
		}
	}
	return list
}

// needsWitnesses reports whether the history leaves a question about the target's columns open.
func (a *appender) needsWitnesses() bool {
	return len(a.possiblyConverted())+len(a.unexplainedAdditions) > 0
}

// askWitnesses fails unless the missing rows fit among the witnesses. It precedes the removal of any staged row.
func (a *appender) askWitnesses(ctx context.Context) error {
	if !a.needsWitnesses() {
		return nil
	}
	missing, err := a.execCount(ctx, "SELECT FROM "+staged+" s WHERE "+a.isMissing()+" HAVING pg_catalog.count(*) > 0")
	if err != nil || missing == 0 {
		return err
	}
	if err := a.checkConversions(ctx); err != nil {
		return err
	}
	for _, added := range a.unexplainedAdditions {
		if err := a.checkAddition(ctx, added); err != nil {
			return err
		}
	}
	return nil
}

// testimony is what the witnesses say about a column.
type testimony string

const (
	silent   testimony = "silent"   // there is no witness, or they have kept a single value and missing rows have others
	agreeing testimony = "agreeing" // all have their old values
	divided  testimony = "divided"  // some differ
	// differingThroughout says that several values have been replaced, and at most one has stayed, as 0 does in a change of
	// unit. NULL counts as neither.
	differingThroughout testimony = "throughout"
)

// testimonyAggregate takes the texts of a witness's old value and of today's, and the table of staged rows. It
// returns a testimony.
const testimonyAggregate = `CASE
	WHEN pg_catalog.count(*) = 0 THEN 'silent'
	WHEN pg_catalog.bool_and(%[1]s IS NOT DISTINCT FROM %[2]s) THEN CASE
	    WHEN min(%[1]s) < max(%[1]s) THEN 'agreeing'
	    WHEN ARRAY[min(%[1]s), max(%[1]s)] = (SELECT ARRAY[min(%[1]s), max(%[1]s)] FROM %[3]s s) THEN 'agreeing'
	    ELSE 'silent' END
	WHEN min(%[1]s) FILTER (WHERE %[1]s = %[2]s) < max(%[1]s) FILTER (WHERE %[1]s = %[2]s) THEN 'divided'
	WHEN min(%[1]s) FILTER (WHERE %[1]s <> %[2]s) < max(%[1]s) FILTER (WHERE %[1]s <> %[2]s) THEN 'throughout'
	ELSE 'divided' END`

// checkConversions fails if the witnesses refute a suspected column, and notes the columns that they do not confirm.
//
// As in package conversion, a column that was rewritten to another type needs a witness. A table that may never have had the
// old type does not.
func (a *appender) checkConversions(ctx context.Context) error {
	suspected := a.possiblyConverted()
	if len(suspected) == 0 {
		return nil
	}
	var aggregates []string
	for _, i := range suspected {
		name := a.targetColumns[i].quoted()
		aggregates = append(aggregates, fmt.Sprintf(testimonyAggregate, printed("s."+name), printed("t."+name), staged))
	}
	join := a.sameKey()
	if len(a.key) == 0 { // a converted row would not be recognized
		join = "false"
	}
	found, err := a.query(ctx, fmt.Sprintf("SELECT %s FROM %s s JOIN %s t ON %s", strings.Join(aggregates, ", "), staged, a.today.fromItem(), join))
	if err != nil {
		return err
	}
	var unconfirmed []column
	for n, i := range suspected {
		said, today := testimony(found[0][n]), a.targetColumns[i]
		switch {
		case said == differingThroughout, said == divided && a.suspicionOf(i) == likely:
			return a.cannotConvert(today, "the remaining rows have other values in it now")
		case said == silent && a.rewrittenOutsideHistory && a.table.columns[i].typ != today.typ:
			return a.cannotConvert(today, "no remaining row shows that its values stayed the same in its new type")
		case said != agreeing:
			unconfirmed = append(unconfirmed, today)
		}
		if a.suspicionOf(i) == likely {
			if err := a.checkCategories(ctx, a.table.columns[i], today); err != nil {
				return err
			}
		}
	}
	a.noteUnconfirmed(unconfirmed)
	return nil
}

// categoriesQuery takes the text of a staged row's value, the table of staged rows, and the test for a witness. It
// counts the witnesses that have a value, their distinct values, and the distinct values of all staged rows.
const categoriesQuery = `
	SELECT pg_catalog.count(%[1]s), pg_catalog.count(DISTINCT %[1]s), (SELECT pg_catalog.count(DISTINCT %[1]s) FROM %[2]s s)
	FROM %[2]s s WHERE %[3]s`

// checkCategories fails if a column such as a status has another type, and a missing row has a value that no witness
// had. A migration converts such a column value by value, so each witness confirms only its own. In any other column
// that has another type, such a value is unconfirmed.
func (a *appender) checkCategories(ctx context.Context, old, today column) error {
	if old.typ == today.typ {
		return nil
	}
	found, err := a.query(ctx, fmt.Sprintf(categoriesQuery, printed("s."+today.quoted()), staged, a.isWitness()))
	if err != nil {
		return err
	}
	var witnesses, confirmed, all int64
	if _, err := fmt.Sscan(strings.Join(found[0], " "), &witnesses, &confirmed, &all); err != nil {
		return err
	}
	if witnesses == 0 || confirmed == all { // checkConversions judges a table without witnesses
		return nil
	}
	categorical := old.enumOrBoolean || today.enumOrBoolean || conversion.FewValues(confirmed, witnesses)
	if categorical && !conversion.Widens(old.typeOID, today.typeOID) {
		return a.cannotConvert(today, "some of their values occur in no remaining row")
	}
	value := printed("s." + today.quoted())
	a.unconfirmed = append(a.unconfirmed, misfit{
		condition: fmt.Sprintf("%s IS NOT NULL AND NOT EXISTS (SELECT FROM %s t WHERE %s = %[1]s)", value, a.today.fromItem(), printed("t."+today.quoted())),
		reason:    "a migration gave column " + today.quoted() + " another type, and no row shows how it converted such a value",
	})
	return nil
}

func (a *appender) noteUnconfirmed(columns []column) {
	if len(columns) > 0 {
		a.note("neither the history nor the table's rows show whether a migration has converted these columns, which get their old values: " +
			strings.Join(quotedNames(columns), ", "))
	}
}

func (a *appender) cannotConvert(c column, evidence string) error {
	return fmt.Errorf("the rescued rows cannot be converted for %s, because the history does not show the migrations of column %s, and %s: "+
		"rescue into a new table and merge manually", a.target(), c.quoted(), evidence)
}
