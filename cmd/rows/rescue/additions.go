package rescue

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/trace/conversion"
)

// This file finds the value of an added column for --append, where the history does not show the migration. The rescued
// rows must get what the existing rows got, which need not be today's default. The destination's catalogs propose a value,
// and the witnesses must confirm it: the rows t of the target that have the key of a staged row s.

// addition is a column of the target that the source lacks, and whose migrations the history does not all show.
type addition struct {
	column
	// proposed is a literal: the value that ADD COLUMN recorded, or NULL if the column has no default. It is empty if
	// neither applies. A rewrite clears the record, and a dump does not have it.
	proposed string
	// byDefault is an expression for today's default. It is empty if that is volatile, like a sequence.
	byDefault string
}

func (c addition) hasProposal() bool { return c.proposed != "" }

func (c addition) hasVolatileDefault() bool { return c.byDefault == "" }

// recordedQuery lists the values that ADD COLUMN recorded for column $2 of table $1 and its partitions.
const recordedQuery = `
	SELECT DISTINCT array_to_string(attmissingval, '') FROM pg_attribute
	WHERE (attrelid = $1::oid OR attrelid IN (SELECT relid FROM pg_partition_tree($1::oid::regclass)))
	  AND attname = $2 AND atthasmissing`

// planAddition adds a column to a.unexplainedAdditions, and has the rows get its recorded value if it has one. A newer
// column that is not in a.addedValues gets its default.
func (a *appender) planAddition(ctx context.Context, c column) error {
	rows, err := session.Query(ctx, a.conn, conversion.DefaultQuery, a.today.oid, fmt.Sprint(c.number))
	if err != nil {
		return err
	}
	expression, hasDefault, volatile := rows[0][0], rows[0][1] == "t", rows[0][2] == conversion.Volatile
	recorded, err := firstColumn(session.Query(ctx, a.conn, recordedQuery, a.today.oid, c.name))
	if err != nil {
		return err
	}
	added := addition{column: c}
	if !volatile {
		added.byDefault = expression
	}
	known := slices.Index(columnsIn(a.addedValues), c)
	switch {
	case known >= 0: // from a history that does not reach to today
		added.proposed = a.addedValues[known].value
	case len(recorded) == 1:
		added.proposed = session.Literal(recorded[0])
		a.addedValues = append(a.addedValues, transfer{c, added.proposed})
	case !hasDefault && !volatile:
		added.proposed = "NULL"
	}
	a.unexplainedAdditions = append(a.unexplainedAdditions, added)
	return nil
}

// additionQuery takes the text of a witness's value, the witnesses, and tests whether v is the proposed value and the
// default. It returns whether half of them have the proposed value, whether most have NULL or the default, and whether
// both of those occur. Without witnesses it returns no row.
const additionQuery = `
	SELECT 2 * pg_catalog.count(*) FILTER (WHERE %[3]s) >= pg_catalog.count(*),
	       pg_catalog.count(*) FILTER (WHERE v IS NULL) > pg_catalog.count(*) / 2,
	       pg_catalog.count(*) FILTER (WHERE %[4]s) > pg_catalog.count(*) / 2,
	       pg_catalog.bool_or(v IS NULL) AND pg_catalog.bool_or(v IS NOT NULL AND %[4]s)
	FROM (SELECT %[1]s FROM %[2]s) witnesses (v)
	HAVING pg_catalog.count(*) > 0`

// checkAddition settles the value of an added column. The application may have updated any witness, so:
//
//   - The proposed value holds if at least half still have it.
//   - If some have NULL and others the default, either may be the older value, and neither holds.
//   - NULL holds if most have it. The default was set afterwards.
//   - The default holds if most have it, or if it is volatile, so that no value could be reproduced.
//   - Otherwise the migration filled the column in a way that is not known.
//
// Without witnesses the plan stays, and its note tells the user what the rows get.
func (a *appender) checkAddition(ctx context.Context, c addition) error {
	is := func(value string) string {
		switch value {
		case "":
			return "false"
		case "NULL":
			return "v IS NULL"
		}
		return "v = " + printed(value+"::"+c.typ)
	}
	witnesses := fmt.Sprintf("%s t WHERE EXISTS (SELECT FROM %s s WHERE %s)", a.today.fromItem(), staged, a.sameKey())
	rows, err := a.query(ctx, fmt.Sprintf(additionQuery, printed("t."+c.quoted()), witnesses, is(c.proposed), is(c.byDefault)))
	if err != nil || len(rows) == 0 {
		return err
	}
	halfProposed, mostNull, mostDefault := rows[0][0] == "t", rows[0][1] == "t", rows[0][2] == "t"
	ambiguous := rows[0][3] == "t"
	switch {
	case halfProposed:
		return nil
	case ambiguous:
		return a.cannotConvert(c.column, "some of the remaining rows have NULL, and others its default")
	case mostNull && !c.hasProposal():
		a.addedValues = append(a.addedValues, transfer{c.column, "NULL"})
		_, err := a.execCount(ctx, fmt.Sprintf("ALTER TABLE %s ADD %s %s DEFAULT NULL", staged, c.quoted(), c.typ))
		return err
	case mostDefault, c.hasVolatileDefault():
		a.addedValues = slices.DeleteFunc(a.addedValues, func(t transfer) bool { return t.column == c.column })
		return nil
	}
	return a.cannotConvert(c.column, "the remaining rows did not get its default")
}
