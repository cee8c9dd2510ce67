package conversion

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/pageread"
	"everpage/wal/pg"
)

// This file compares one column of all witnesses before and after a migration. The earlier clone streams its values into
// a temporary table of the later one, where a single query compares them. Only a bounded list of values reaches this
// process.

// question asks whether the witnesses have the expected values in a column after a migration.
type question struct {
	*migration
	column         column  // after the migration
	expectedColumn *column // whose values are expected; nil for an added column
	expectedValue  []byte  // is expected without an old column
	// final has the type in which values are compared. An old value skips all types in between, so a step is harmless
	// only if the values before and after it lead to the same final value.
	final column
	// onlyFilled leaves out the rows that have NULL or the value that ADD COLUMN gave them.
	onlyFilled bool
}

// finding is the answer to a question. It is zero if either side has no rows.
type finding struct {
	agreeing, differing int64  // the numbers of witnesses with the expected value, and with another
	confirmsNull        bool   // one has NULL as expected
	sample              []byte // a value of some row after the migration; nil if all are NULL

	nonNullAgreeing, confirmedValues int64    // the numbers of agreeing witnesses without NULL, and of their values
	confirmedTexts                   []string // the texts of those values, each before and after the cast; sorted, and cut by maxKept

	nonzeroAgreeing, nonzeroDiffering int64 // among the witnesses that had neither NULL nor zero
	unrecognizedRows                  int64 // rows that gave way to rows of another identity, and do not count as differing
}

// maxKept bounds the bytes of finding.confirmedTexts. It suffices for about 100,000 numbers. Further values count as
// unconfirmed.
const maxKept = 4 << 20

func (f finding) anyDiffers() bool { return f.differing > 0 }

// anyNonNullAfter reports whether some compared row has a value after the migration.
func (f finding) anyNonNullAfter() bool { return f.sample != nil }

// confirmsSeveralValues reports whether the agreeing witnesses have several values, apart from NULL.
func (f finding) confirmsSeveralValues() bool { return f.confirmedValues > 1 }

// confirmsOnlyZero reports whether their only value is a number, an amount of money or an interval that no factor changes.
func (f finding) confirmsOnlyZero() bool { return f.confirmedValues == 1 && f.nonzeroAgreeing == 0 }

// strays counts the rows whose identity exists on only one side of a migration.
type strays struct {
	lost, gained int64
	differing    int64 // if all of them are compared as one group
}

// findingQuery returns the parts of a finding and the strays. Its arguments are the cast of an expected value, the cast of
// an actual one, a query for the actual rows, and maxKept. The first row has the counts. Each row has one kept value, if any.
//
// Rows with the same identity form a group, which is a single row if the table has a key. A witness differs if its group
// has both lost a value and gained another. If it has only lost or only gained, the migration deleted or inserted rows. An
// old value that cannot be cast is no witness, because such a value is never restored.
//
// sides has the rows from before the migration (expected) and after it (actual), with their values cast to one type.
// pooled gives all strays the identity NULL. counts tells how often a group has each value on each side.
const findingQuery = `
	WITH sides AS MATERIALIZED (
	    SELECT true AS expected, identity, value IS NULL AS is_null, %s AS value, value AS original FROM pg_temp.expected
	    UNION ALL
	    SELECT false, identity, value IS NULL, %s, NULL FROM (%s) actual
	), pooled AS (
	    SELECT expected, is_null, value, original,
	           CASE WHEN bool_or(expected) OVER same AND bool_or(NOT expected) OVER same THEN identity END AS identity
	    FROM sides
	    WINDOW same AS (PARTITION BY identity)
	), counts AS (
	    SELECT identity, is_null, value, min(original) AS original, min(original) !~ '^[0.:$]+$' AS nonzero,
	           count(*) FILTER (WHERE expected) AS expected, count(*) FILTER (WHERE NOT expected) AS actual
	    FROM pooled
	    WHERE is_null OR value IS NOT NULL OR NOT expected
	    GROUP BY identity, is_null, value
	), groups AS (
	    SELECT identity, sum(expected) AS expected, sum(actual) AS actual, sum(least(expected, actual)) AS agreeing,
	           least(sum(expected), sum(actual)) - sum(least(expected, actual)) AS differing,
	           sum(least(expected, actual)) FILTER (WHERE nonzero) AS nonzero_agreeing,
	           coalesce(sum(greatest(expected - actual, 0)) FILTER (WHERE nonzero), 0) AS nonzero_lost
	    FROM counts
	    GROUP BY identity
	), agreed AS (
	    SELECT is_null, value, min(original) AS original, sum(least(expected, actual)) AS witnesses
	    FROM counts
	    WHERE identity IS NOT NULL AND expected > 0 AND actual > 0
	    GROUP BY is_null, value
	), summary AS (
	    SELECT *, 1 AS nth FROM
	        (SELECT sum(agreeing), sum(differing), sum(nonzero_agreeing), sum(least(differing, nonzero_lost))
	         FROM groups WHERE identity IS NOT NULL) witnesses,
	        (SELECT sum(expected), sum(actual), sum(differing) FROM groups WHERE identity IS NULL) strays,
	        (SELECT sum(witnesses) FILTER (WHERE NOT is_null), count(value), bool_or(is_null) FROM agreed) agreement,
	        (SELECT count(value) > 0, min(value) FROM counts WHERE actual > 0) sample
	), listed AS (
	    SELECT original, value, row_number() OVER in_order AS nth, sum(32 + octet_length(original) + octet_length(value)) OVER in_order AS bytes
	    FROM agreed
	    WHERE NOT is_null
	    WINDOW in_order AS (ORDER BY value)
	)
	SELECT summary.*, original, value
	FROM summary FULL JOIN (SELECT * FROM listed WHERE nth = 1 OR bytes <= %d) kept ON kept.nth = summary.nth
	ORDER BY summary.nth NULLS LAST`

// compareWitnesses answers a question. It builds a query for the rows on each side of the migration, and connects to the
// two clones only if both sides have pages.
func (r *Reader) compareWitnesses(ctx context.Context, q question) (finding, error) {
	// A row's identity is its key, or without a usable one, the other columns that kept their types.
	oldNames, newNames := q.identifyingColumns(q.column)
	expected := literal(q.expectedValue)
	if q.expectedColumn != nil {
		expected = printed(q.expectedColumn.Name)
	}
	oldRows, err := r.rowsQuery(ctx, q.before, oldNames, expected)
	if err != nil || oldRows == "" {
		return finding{}, err
	}
	newRows, err := r.rowsQuery(ctx, q.after, newNames, printed(q.column.Name))
	if err != nil || newRows == "" {
		return finding{}, err
	}
	if q.onlyFilled {
		initial, err := r.printStored(ctx, q.column, q.after.lsn, q.recordedByAddColumn(q.column))
		if err != nil {
			return finding{}, err
		}
		newRows = fmt.Sprintf("SELECT * FROM (%s) r WHERE value IS NOT NULL AND value IS DISTINCT FROM %s", newRows, literal(initial))
	}
	sessions, err := r.connectToClones(ctx, q.before.position, q.after.position)
	if err != nil {
		return finding{}, err
	}
	if err := copyExpected(ctx, sessions[0].Conn, sessions[1].Conn, oldRows); err != nil {
		return finding{}, fmt.Errorf("could not read the rows before transaction %d: %w", q.commit.XID, err)
	}
	found, err := q.compare(ctx, sessions[1].Conn, newRows)
	if err != nil {
		return finding{}, fmt.Errorf("could not compare the rows after transaction %d: %w", q.commit.XID, err)
	}
	return found, nil
}

// rowsQuery selects the identity and a value of all rows that the history has of a table. It is empty if there is no page
// to read. The identity is a hash of some columns; a collision would only merge two groups.
func (r *Reader) rowsQuery(ctx context.Context, s *state, identifying []string, value string) (string, error) {
	var names, parts []string
	for _, name := range identifying {
		names = append(names, quote(name))
	}
	past := r.history.Pages.Past(r.history.Until.Branch)
	for _, leaf := range s.leaves {
		if pageread.WhyUnreadable(leaf.Relation) != "" {
			continue
		}
		size, err := past.Blocks(ctx, pg.RelFork{RelFileLocator: leaf.File}, s.lsn)
		if err != nil {
			return "", err
		}
		if size > 0 {
			parts = append(parts, fmt.Sprintf(`SELECT hashtextextended(ROW(%s)::text COLLATE "C", 0) AS identity, %s AS value FROM ONLY %s`,
				strings.Join(names, ", "), value, quote(leaf.Schema, leaf.Name)))
		}
	}
	return strings.Join(parts, "\nUNION ALL "), nil
}

// copyExpected fills the temporary table of one clone with the result of a query in another.
func copyExpected(ctx context.Context, from, to *pgconn.PgConn, query string) error {
	const create = `SET work_mem = '32MB';
		DROP TABLE IF EXISTS pg_temp.expected;
		CREATE TEMPORARY TABLE expected (identity bigint, value text COLLATE "C")`
	if err := session.Exec(ctx, to, create); err != nil {
		return err
	}
	reader, writer := io.Pipe()
	var group errgroup.Group
	group.Go(func() error {
		_, err := from.CopyTo(ctx, writer, "COPY ("+query+") TO STDOUT")
		writer.CloseWithError(err)
		return err
	})
	group.Go(func() error {
		_, err := to.CopyFrom(ctx, reader, "COPY pg_temp.expected FROM STDIN")
		reader.CloseWithError(err)
		return err
	})
	return group.Wait()
}

// compare runs findingQuery in the later clone.
func (q question) compare(ctx context.Context, conn *pgconn.PgConn, actualRows string) (finding, error) {
	name, err := typeName(ctx, conn, q.final)
	if err != nil {
		return finding{}, err
	}
	target := q.final
	if name == "" { // the final type does not exist yet
		target = q.column
	}
	old := q.column
	if q.expectedColumn != nil {
		old = *q.expectedColumn
	}
	castExpected, err := createCast(ctx, conn, "expected", old, target)
	if err != nil {
		return finding{}, err
	}
	castActual, err := createCast(ctx, conn, "actual", q.column, target)
	if err != nil {
		return finding{}, err
	}
	rows, err := session.Query(ctx, conn, fmt.Sprintf(findingQuery, castExpected("value"), castActual("value"), actualRows, maxKept))
	if err != nil {
		return finding{}, err
	}
	return q.parseFinding(rows)
}

// parseFinding reads the result of findingQuery, in which NULL is empty.
func (q question) parseFinding(rows [][]string) (f finding, err error) {
	var s strays
	row := rows[0]
	counts := []*int64{
		&f.agreeing, &f.differing, &f.nonzeroAgreeing, &f.nonzeroDiffering,
		&s.lost, &s.gained, &s.differing,
		&f.nonNullAgreeing, &f.confirmedValues,
	}
	for i, count := range counts {
		if *count, err = strconv.ParseInt(cmp.Or(row[i], "0"), 10, 64); err != nil {
			return finding{}, err
		}
	}
	f.differing += q.differingStrays(s)
	f.unrecognizedRows = min(s.lost, s.gained) - q.differingStrays(s)
	nullAgrees, hasSample, sample := row[9], row[10], row[11]
	f.confirmsNull = nullAgrees == "t"
	if f.confirmedValues > 0 {
		const firstText = 13
		for _, kept := range rows {
			f.confirmedTexts = append(f.confirmedTexts, kept[firstText:]...)
		}
		slices.Sort(f.confirmedTexts)
		f.confirmedTexts = slices.Compact(f.confirmedTexts)
	}
	if hasSample == "t" {
		f.sample = []byte(sample)
	}
	return f, nil
}

// differingStrays returns how many strays count against the expectation. They may be deleted and inserted rows, or
// witnesses whose identity was converted too. They never confirm anything.
//
//   - In the copy of a table without a key, any new row may be a lost one with other values.
//   - Otherwise, without a key, the strays' values are compared.
//   - So they are in a successor table with enough new rows to be a renumbered copy. Fewer are taken for seed data.
func (q question) differingStrays(s strays) int64 {
	keyless := len(q.before.table.Key) == 0
	switch {
	case keyless && !q.sameTable() && q.expectedColumn != nil:
		return min(s.lost, s.gained)
	case keyless, !q.sameTable() && 2*s.gained > s.lost:
		return s.differing
	}
	return 0
}
