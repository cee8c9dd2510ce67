package stored

import (
	"context"
	"fmt"
	"strconv"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file has a clone print tuples by their TIDs. The caller has found them visible by their headers, so a tuple that
// the clone does not return is an error.

// Query prints tuples that are visible in a clone.
type Query struct {
	Conn    *pgconn.PgConn
	Table   string   // quoted
	Columns []string // an empty name stands for NULL
}

// list returns the columns of a row variable for a select list, each preceded by a comma.
func (q Query) list(row string) (list string) {
	for _, name := range q.Columns {
		if name == "" {
			list += ", NULL"
		} else {
			list += ", " + row + "." + pgx.Identifier{name}.Sanitize()
		}
	}
	return list
}

// ByTID returns a statement for the tuples of an array of TIDs, in the array's order. OFFSET 0 keeps the planner from
// choosing any join but a nested loop.
func (q Query) ByTID() string {
	return fmt.Sprintf(`SELECT r.* FROM pg_catalog.unnest($1::pg_catalog.tid[]) u(tid),
		LATERAL (SELECT t.ctid, t.xmin%s FROM ONLY %s t WHERE t.ctid OPERATOR(pg_catalog.=) u.tid OFFSET 0) r`, q.list("t"), q.Table)
}

// Rows streams the result of a Query.
type Rows struct {
	result *pgconn.ResultReader
	table  string
	text   []byte
	Xmin   pg.TransactionID // of the latest row
}

func appendTID(b []byte, tid heap.TID) []byte {
	b = strconv.AppendUint(append(b, '('), uint64(tid.Block), 10)
	return append(strconv.AppendUint(append(b, ','), uint64(tid.Item), 10), ')')
}

// Fetch has the clone read tuples, of which there must be at least one.
func (q Query) Fetch(ctx context.Context, tids []heap.TID) *Rows {
	array := []byte{'{'}
	for _, tid := range tids {
		array = append(appendTID(append(array, '"'), tid), '"', ',')
	}
	array[len(array)-1] = '}'
	return &Rows{result: q.Conn.ExecParams(ctx, q.ByTID(), [][]byte{array}, nil, nil, nil), table: q.Table}
}

// Next returns a copy of the next row, which must be that of tid.
func (r *Rows) Next(tid heap.TID) ([][]byte, error) {
	r.text = appendTID(r.text[:0], tid)
	if !r.result.NextRow() || string(r.result.Values()[0]) != string(r.text) {
		if _, err := r.result.Close(); err != nil {
			return nil, err
		}
		return nil, fmt.Errorf("tuple %s of %s should be visible, but the clone does not return it", tid, r.table)
	}
	xmin, err := strconv.ParseUint(string(r.result.Values()[1]), 10, 32)
	if err != nil {
		return nil, err
	}
	r.Xmin = pg.TransactionID(xmin)
	values := r.result.Values()[2:]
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
