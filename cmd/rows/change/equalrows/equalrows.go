// Package equalrows counts the duplicates that an undo makes in a table without a key. There, nothing keeps a deleted row
// from returning beside an equal one, as when the table was truncated and somebody has loaded a part of it again.
//
// Read hashes the rows that the table contains. The caller then passes the rows that the undo removes and those that it
// inserts, in any order. Equal rows are paired one for one:
//
//	the table has   the undo removes   it inserts   Count
//	A, B                               A, A, C      1
//	A, B            A                  A            0
//
// The count only serves a warning, so its cost is bounded: of a large table, only the end is read, where new rows
// usually are.
package equalrows

import (
	"context"
	"fmt"
	"hash/maphash"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
)

// maxBytes is how much of a table is read, including TOAST. That is at most 600,000 rows, and takes a fraction of a second.
const maxBytes = 16 << 20

// Settings has the statements that precede Read. A warning is not worth waiting for a lock.
const Settings = "SET lock_timeout = '100ms'; SET enable_tidscan = on;\n"

// Row returns the text of a row's value, or nil for NULL, by its index in rowchange.Table.Columns.
type Row func(column int) []byte

// Contents is the hashed rows of a table. The zero value has none.
type Contents struct {
	Partial bool // only the end of the table was read

	columns []int // the indexes of those that are compared
	hash    maphash.Hash
	copies  map[uint64]copies
}

// copies counts equal rows.
type copies struct{ staying, returning int32 }

// leavesSQL lists the table with the OID $1, or its partitions, each with the first block to read. The same share of each
// is read, so that the total is about $2 bytes.
const leavesSQL = `SELECT oid::regclass,
    floor(pg_relation_size(oid) / current_setting('block_size')::int * (1 - $2::numeric / greatest($2::numeric, sum(pg_table_size(oid)) OVER ())))
FROM pg_class
WHERE relkind = 'r' AND oid IN (SELECT $1::oid UNION SELECT relid FROM pg_partition_tree($1::oid))`

// Read reads a table, which it finds by its OID; one that is gone has no rows. The session must print values as in a
// rowchange.Change, and have the search path pg_catalog. Columns that have been added or dropped are not compared.
//
// usePath is a statement that adopts the database's search path, without which a function in an index may keep the scan
// from being planned. It runs after the queries on the catalogs.
func Read(ctx context.Context, conn *pgconn.PgConn, table *rowchange.Table, usePath string) (*Contents, error) {
	oid := fmt.Sprint(table.OID)
	attributes, err := session.Query(ctx, conn, "SELECT attnum, quote_ident(attname) FROM pg_attribute WHERE attrelid = $1::oid AND NOT attisdropped", oid)
	if err != nil {
		return nil, err
	}
	c := &Contents{copies: map[uint64]copies{}}
	list := slices.Repeat([]string{"NULL"}, len(table.Columns))
	for i, column := range table.Columns {
		found := slices.IndexFunc(attributes, func(a []string) bool { return a[0] == strconv.Itoa(column.Number) })
		if found >= 0 && !column.Added && !column.Dropped {
			c.columns = append(c.columns, i)
			list[i] = attributes[found][1]
		}
	}
	if len(c.columns) == 0 {
		return c, nil
	}
	leaves, err := session.Query(ctx, conn, leavesSQL, oid, strconv.Itoa(maxBytes))
	if err != nil {
		return nil, err
	}
	if err := session.Exec(ctx, conn, usePath); err != nil {
		return nil, err
	}
	for _, leaf := range leaves {
		name, firstBlock := leaf[0], leaf[1]
		c.Partial = c.Partial || firstBlock != "0"
		query := fmt.Sprintf("SELECT %s FROM ONLY %s WHERE ctid OPERATOR(pg_catalog.>=) '(%s,0)'", strings.Join(list, ", "), name, firstBlock)
		if err := c.addResult(conn.ExecParams(ctx, query, nil, nil, nil, nil)); err != nil {
			return nil, err
		}
	}
	return c, nil
}

func (c *Contents) addResult(result *pgconn.ResultReader) error {
	for result.NextRow() {
		sum := c.sum(func(column int) []byte { return result.Values()[column] })
		c.copies[sum] = copies{staying: c.copies[sum].staying + 1}
	}
	_, err := result.Close()
	return err
}

// sum hashes a row. No text contains a zero byte, so that can end each value.
func (c *Contents) sum(row Row) uint64 {
	c.hash.Reset()
	for _, column := range c.columns {
		if value := row(column); value != nil {
			c.hash.WriteByte('=')
			c.hash.Write(value)
		}
		c.hash.WriteByte(0)
	}
	return c.hash.Sum64()
}

// Empty reports whether no row was read.
func (c *Contents) Empty() bool { return len(c.copies) == 0 }

// Remove takes a row that the undo deletes or overwrites.
func (c *Contents) Remove(row Row) {
	sum := c.sum(row)
	if n := c.copies[sum]; n.staying > 0 {
		n.staying--
		c.copies[sum] = n
	}
}

// Return takes a row that the undo inserts, and reports whether it has found a partner. A later Remove may take that away.
func (c *Contents) Return(row Row) bool {
	sum := c.sum(row)
	n := c.copies[sum]
	if n.returning >= n.staying {
		return false
	}
	n.returning++
	c.copies[sum] = n
	return true
}

// Count returns the number of returning rows that have a partner.
func (c *Contents) Count() (rows int64) {
	for _, n := range c.copies {
		rows += int64(min(n.staying, n.returning))
	}
	return rows
}

// PartialNote is the note for a table whose Contents are Partial.
func PartialNote(table string) string {
	return fmt.Sprintf("%s has no key; only its last %d MiB were searched for rows equal to those that return", table, maxBytes>>20)
}

// FailureNote is the note for a table that Read could not read.
func FailureNote(table string, err error) string {
	return fmt.Sprintf("could not search %s for rows equal to those that return: %v", table, err)
}
