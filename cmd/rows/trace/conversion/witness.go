package conversion

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/pageread"
	"everpage/wal/pg"
)

// This file compares one column of all witnesses before and after a migration. The earlier clone streams its values into
// a temporary table of the later one, where a single query compares them. No row is kept in this process.

// question asks whether the witnesses have the expected values in a column after a migration.
type question struct {
	*migration
	column   column  // after the migration
	old      *column // whose values are expected; nil for an added column
	constant []byte  // is expected without an old column
	// final has the type in which values are compared. An old value skips all types in between, so a step is harmless
	// only if the values before and after it lead to the same final value.
	final column
	// onlyFilled leaves out the rows that have NULL or the value that ADD COLUMN gave them.
	onlyFilled bool
}

// finding is the answer to a question. It is zero if there is no witness.
type finding struct {
	refuted     bool // a witness has another value than expected
	valueAgrees bool // one has the expected value, which is not NULL
	nullAgrees  bool // one has NULL as expected
	uniform     bool // all that agree have the same value, apart from NULL
}

// findingQuery returns a finding. Its arguments are the cast of an expected value, the cast of an actual one, and a query
// for the actual rows.
//
// Rows with the same identity form a group, which is a single row if the table has a key. A group refutes the expectation
// if it has both lost a value and gained another. If it has only lost or only gained, the migration deleted or inserted
// rows. An old value that cannot be cast is no witness, because such a value is never restored.
//
// sides has the rows from before the migration (expected) and after it (actual), with their values cast to one type.
// counts tells how often a group has each value on each side, and groups judges each group.
const findingQuery = `
	WITH sides AS MATERIALIZED (
	    SELECT true AS expected, identity, value IS NULL AS is_null, %s AS value FROM pg_temp.expected
	    UNION ALL
	    SELECT false, identity, value IS NULL, %s FROM (%s) actual
	), counts AS (
	    SELECT identity, is_null, value,
	           count(*) FILTER (WHERE expected) AS expected, count(*) FILTER (WHERE NOT expected) AS actual
	    FROM sides
	    WHERE is_null OR value IS NOT NULL OR NOT expected
	    GROUP BY identity, is_null, value
	), groups AS (
	    SELECT bool_or(expected > actual) AND bool_or(actual > expected) AS refutes,
	           bool_or(expected > 0 AND actual > 0 AND NOT is_null) AS value_agrees,
	           bool_or(expected > 0 AND actual > 0 AND is_null) AS null_agrees
	    FROM counts
	    GROUP BY identity
	)
	SELECT bool_or(refutes), bool_or(value_agrees), bool_or(null_agrees),
	       (SELECT min(value) = max(value) FROM counts WHERE expected > 0 AND actual > 0)
	FROM groups`

// examine answers a question. It builds a query for the rows on each side of the migration, and connects to the two
// clones only if both sides have pages.
func (r *Reader) examine(ctx context.Context, q question) (finding, error) {
	oldNames, newNames := q.identifying(q.column)
	expected := literal(q.constant)
	if q.old != nil {
		expected = printed(q.old.Name)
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
		initial, err := r.print(ctx, q.column, q.after.lsn, q.missing(q.column))
		if err != nil {
			return finding{}, err
		}
		newRows = fmt.Sprintf("SELECT * FROM (%s) r WHERE value IS NOT NULL AND value IS DISTINCT FROM %s", newRows, literal(initial))
	}
	sessions, err := r.connect(ctx, q.before.position, q.after.position)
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
	if q.old != nil {
		old = *q.old
	}
	castExpected, err := createCast(ctx, conn, "expected", old, target)
	if err != nil {
		return finding{}, err
	}
	castActual, err := createCast(ctx, conn, "actual", q.column, target)
	if err != nil {
		return finding{}, err
	}
	rows, err := session.Query(ctx, conn, fmt.Sprintf(findingQuery, castExpected("value"), castActual("value"), actualRows))
	if err != nil {
		return finding{}, err
	}
	return finding{refuted: rows[0][0] == "t", valueAgrees: rows[0][1] == "t", nullAgrees: rows[0][2] == "t", uniform: rows[0][3] == "t"}, nil
}
