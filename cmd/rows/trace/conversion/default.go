package conversion

import (
	"context"
	"fmt"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/tabledef"
	"everpage/wal/pg"
)

// This file tests whether the default of an added column explains the values that the witnesses got. If so, it is a
// candidate for the column's initial value (initial.go).

// hasDefault reports whether a column has a default or an identity at the end of its period. It needs no clone.
func (r *Reader) hasDefault(ctx context.Context, c column) (found bool, _ error) {
	const pgAttrdef = 2604
	var table pg.Oid
	var number int16
	s := r.scanner(ctx, position{c.database, c.Until})
	s.Each(ctx, pgAttrdef, tabledef.Fields{"adrelid": tabledef.Int(&table), "adnum": tabledef.Int(&number)}, func() {
		found = found || (table == c.table.Oid && int(number) == c.Number)
	})
	return found || c.isIdentity(), s.Err
}

// DefaultQuery returns the default of column $2 of table $1, or else of its domain, as an expression of the column's
// type. It also tells whether there is a default, and its volatility as in pg_proc, where i < s < v. The catalogs record
// no dependencies on built-in functions, so that is read from the expression's tree. SQLVALUEFUNCTION is the node of
// CURRENT_DATE and its like, and COERCEVIAIO that of 'now'::text::date.
const DefaultQuery = `
	SELECT format('(%s)::%s', coalesce(pg_get_expr(tree, attrelid), 'NULL'), format_type(atttypid, atttypmod)),
	       tree IS NOT NULL,
	       greatest(CASE WHEN attidentity <> '' THEN 'v' WHEN tree::text ~ '[{](SQLVALUEFUNCTION|COERCEVIAIO) ' THEN 's' ELSE 'i' END,
	                (SELECT max(provolatile::text) FROM regexp_matches(tree::text, 'funcid ([0-9]+)', 'g') call
	                 JOIN pg_proc p ON p.oid = call[1]::oid))
	FROM pg_attribute
	JOIN pg_type y ON y.oid = atttypid
	LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
	CROSS JOIN coalesce(adbin, typdefaultbin) tree
	WHERE attrelid = $1 AND attnum = $2`

// The volatilities that DefaultQuery returns for a default that is not immutable.
const (
	Stable   = "s"
	Volatile = "v"
)

// candidateFromDefault compares the witnesses with the default that a column had after a migration.
//
//   - A volatile default cannot be checked, and yields a candidate that is neither Known nor refuted.
//   - A stable one, such as now(), cannot be evaluated again. If ADD COLUMN alone wrote the rows, they show its value.
//     Values that a statement stored may have come from anywhere, and refute it.
//   - An immutable one is evaluated.
func (r *Reader) candidateFromDefault(ctx context.Context, m *migration, c column) (candidate, error) {
	sessions, err := r.connectToClones(ctx, m.after.position)
	if err != nil {
		return candidate{}, err
	}
	conn := sessions[0].Conn
	rows, err := session.Query(ctx, conn, DefaultQuery, fmt.Sprint(c.table.Oid), fmt.Sprint(c.Number))
	if err != nil {
		return candidate{}, err
	}
	expression, exists, volatility := rows[0][0], rows[0][1] == "t", rows[0][2]
	q := question{migration: m, column: c, final: c}
	switch {
	case volatility == Volatile:
		return candidate{}, nil
	case volatility == Stable:
		// This pass only counts the witnesses and takes a sample. The one below checks that all have that value.
		found, err := r.compareWitnesses(ctx, q)
		if err != nil || found.agreeing+found.differing == 0 {
			return candidate{}, err
		}
		oneCommit := m.before.lsn == m.commit.Start && m.after.lsn == m.commit.End
		if !oneCommit || !m.sameTable() || r.mayHaveRunUpdate(m) {
			return candidate{refuted: true}, nil
		}
		q.expectedValue = found.sample
	case exists:
		if q.expectedValue, err = evaluate(ctx, conn, expression); err != nil {
			return candidate{}, err
		}
	}
	found, err := r.compareWitnesses(ctx, q)
	return candidate{Initial: Initial{Known: true, Value: q.expectedValue}, column: c, printedAt: m.after.lsn, refuted: found.anyDiffers()}, err
}
