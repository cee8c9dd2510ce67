package stored

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"everpage/cmd/internal/session"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
)

// This file has a clone print whole tuples of one of its tables. They are sent as values of the table's row type, so the
// clone never opens the table's file. It supplies the values in the TOAST table, and those of the columns that a tuple is
// too old to have.

// PrepareQueries prepares a session of a private clone for NewQuery. Its search path must be pg_catalog.
//
// See Printer for how the functions work, and for their danger. byteasend returns its argument unchanged, so they
// reinterpret bytes without any check. Event triggers are disabled because they could refuse them.
func PrepareQueries(ctx context.Context, conn *pgconn.PgConn) error {
	return session.Exec(ctx, conn, `UPDATE pg_event_trigger SET evtenabled = 'D';
		CREATE FUNCTION pg_temp.row_of(bytea, anyelement) RETURNS anyelement LANGUAGE internal AS 'byteasend';
		CREATE FUNCTION pg_temp.bytes_of(anyelement) RETURNS bytea LANGUAGE internal STRICT AS 'byteasend'`)
}

// Query prints tuples of a table. They must be visible in the clone, which does not check that.
type Query struct {
	conn  *pgconn.PgConn
	table string
	sql   string
	empty heap.Tuple // as in rowType
}

// NewQuery returns the query for some columns of a table, whose name is quoted. An empty column name stands for NULL.
func NewQuery(ctx context.Context, conn *pgconn.PgConn, table string, columns []string) (*Query, error) {
	empty, err := emptyRow(ctx, conn, "pg_temp.bytes_of", table)
	if err != nil {
		return nil, err
	}
	list := make([]string, len(columns))
	for i, name := range columns {
		list[i] = "NULL"
		if name != "" {
			list[i] = "(t)." + pgx.Identifier{name}.Sanitize()
		}
	}
	// OFFSET 0 keeps the planner from flattening the subquery.
	sql := fmt.Sprintf("SELECT %s FROM (SELECT pg_temp.row_of(unnest($1), NULL::%s) AS t OFFSET 0) s", strings.Join(list, ", "), table)
	return &Query{conn: conn, table: table, sql: sql, empty: empty}, nil
}

// Print sends tuples to the clone. The caller closes the result, which has their rows in the same order.
func (q *Query) Print(ctx context.Context, tuples []mvcc.Tuple) *Rows {
	size := 0
	for _, t := range tuples {
		size += len(t.Tuple)
	}
	array := slices.Grow(arrayHeader(typeBytea, len(tuples)), size)
	for _, t := range tuples {
		array = q.appendElement(array, t.Tuple)
	}
	result := q.conn.ExecParams(ctx, q.sql, [][]byte{array}, []uint32{typeByteaArray}, []int16{pgtype.BinaryFormatCode}, nil)
	return &Rows{result: result, table: q.table}
}

// appendElement appends a heap tuple to an array of bytea, as a value of its table's row type. The two have the same
// layout, except that a value has its type where a tuple has its visibility information. So the header comes from q.empty,
// and only the tuple's number of columns and the flags that describe its data are kept. The element's length takes the
// place of the value's length word.
func (q *Query) appendElement(array []byte, t heap.Tuple) []byte {
	const infomask2Offset, layoutFlags = 18, 0x000f // HEAP_HASNULL through HEAP_HASOID_OLD
	array = append(array, t...)
	value := heap.Tuple(array[len(array)-len(t):])
	copy(value, q.empty[:infomask2Offset])
	value.SetInfomask2(q.empty.Infomask2() - uint16(q.empty.ColumnCount()) + uint16(t.ColumnCount()))
	value.SetInfomask(q.empty.Infomask()&^layoutFlags | t.Infomask()&layoutFlags)
	binary.BigEndian.PutUint32(value, uint32(len(t)-lengthWord))
	return array
}

// Rows streams the result of a Query.
type Rows struct {
	result *pgconn.ResultReader
	table  string
}

// Next returns a copy of the next row. It is called at most once for each tuple.
func (r *Rows) Next() ([][]byte, error) {
	if !r.result.NextRow() {
		if _, err := r.result.Close(); err != nil {
			return nil, err
		}
		return nil, fmt.Errorf("the clone returned fewer rows of %s than it was sent tuples", r.table)
	}
	values := r.result.Values()
	size := 0
	for _, v := range values {
		size += len(v)
	}
	row, buf := make([][]byte, len(values)), make([]byte, 0, size)
	for i, v := range values {
		if v != nil {
			buf = append(buf, v...)
			row[i] = buf[len(buf)-len(v) : len(buf) : len(buf)]
		}
	}
	return row, nil
}

// Close discards the rest of the result. Next has reported any error that cost a row.
func (r *Rows) Close() { _, _ = r.result.Close() }
