package leftover

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// Table is a table, a partition or a materialized view that has pages.
type Table struct {
	oid        string
	sqlName    string
	name       string // for the result; a partition has the name of its root
	searchPath string // under which the planner can parse the functions of its indexes
	isView     bool
	heapBytes  int64
	bytes      int64     // with TOAST
	columns    []*column // those that can hold text
}

type column struct {
	id      string // the table's OID and the column's number
	sqlName string
	name    string // for the result, with that of the table
	isList  bool   // an array or a composite value
}

// isSame compares a column before the script with one after it. The script may have renamed it, or created it again.
func (c *column) isSame(other *column) bool {
	return c.id == other.id || c.name == other.name
}

const tablesQuery = `SELECT oid, oid::regclass, coalesce(pg_partition_root(oid), oid::regclass), relkind = 'm', pg_relation_size(oid),
		coalesce(pg_relation_size(nullif(reltoastrelid, 0)), 0)
	FROM pg_class WHERE relkind IN ('r', 'm') AND relispopulated AND relpersistence <> 't' AND oid >= 16384 ORDER BY 1`

// columnsQuery lists the columns of strings, network addresses, composite values and documents, and of arrays and
// domains of these. A virtual generated column stores nothing.
const columnsQuery = `WITH RECURSIVE textual AS (
		SELECT oid, typcategory FROM pg_type WHERE typcategory IN ('S', 'I', 'C') OR typname IN ('json', 'jsonb', 'xml', 'tsvector', 'hstore')
		UNION SELECT t.oid, t.typcategory FROM pg_type t JOIN textual ON textual.oid = CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.typelem END)
	SELECT attrelid, attnum, quote_ident(attname), typcategory IN ('A', 'C') FROM pg_attribute JOIN textual ON oid = atttypid
	WHERE attrelid >= 16384 AND attnum > 0 AND NOT attisdropped AND attgenerated <> 'v' ORDER BY attrelid, attnum`

// Tables lists the user's tables. The search path of conn must be pg_catalog. searchPaths has the path under which each
// table is to be read, by its OID.
func Tables(ctx context.Context, conn *pgconn.PgConn, searchPaths map[string]string) ([]*Table, error) {
	rows, err := session.Query(ctx, conn, tablesQuery)
	if err != nil {
		return nil, err
	}
	var tables []*Table
	byOID := map[string]*Table{}
	for _, row := range rows {
		t := &Table{oid: row[0], sqlName: row[1], name: row[2], isView: row[3] == "t", searchPath: searchPaths[row[0]]}
		t.heapBytes, err = strconv.ParseInt(row[4], 10, 64)
		if err != nil {
			return nil, err
		}
		toastBytes, err := strconv.ParseInt(row[5], 10, 64)
		if err != nil {
			return nil, err
		}
		t.bytes = t.heapBytes + toastBytes
		if t.heapBytes > 0 {
			tables = append(tables, t)
			byOID[t.oid] = t
		}
	}
	rows, err = session.Query(ctx, conn, columnsQuery)
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		if t := byOID[row[0]]; t != nil {
			t.columns = append(t.columns, &column{id: t.oid + "." + row[1], sqlName: row[2], name: t.name + "." + row[2], isList: row[3] == "t"})
		}
	}
	return tables, nil
}

// portion is the part of a table that is to be read.
type portion struct {
	table *Table
	bytes int64
}

func (p portion) isWhole() bool {
	return p.bytes >= p.table.bytes
}

// whole returns all of each table that can hold text.
func whole(tables []*Table) []portion {
	var portions []portion
	for _, t := range tables {
		if len(t.columns) > 0 {
			portions = append(portions, portion{table: t, bytes: t.bytes})
		}
	}
	return portions
}

// budget bounds the stored bytes that are read.
type budget struct {
	total, perTable int64
}

// minPortion is granted even beyond the budget. A random choice of fewer than eight pages is too often empty.
const minPortion = 64 << 10

// divide gives each table an equal share, in the order of size. What small tables do not need goes to the larger ones.
func (b budget) divide(tables []*Table) []portion {
	portions := whole(tables)
	slices.SortStableFunc(portions, func(p, q portion) int { return cmp.Compare(p.bytes, q.bytes) })
	left := b.total
	for i := range portions {
		share := max(left/int64(len(portions)-i), minPortion)
		portions[i].bytes = min(portions[i].bytes, share, b.perTable)
		left -= portions[i].bytes
	}
	return portions
}

// maxCell is the number of characters that are read of a cell. A whole one could take a gigabyte of memory.
const maxCell = 1 << 20

func mayBeCut(cell []byte) bool {
	return len(cell) >= maxCell
}

// query selects the text of each column. concat calls the type's output function, where a cast could call a user's.
func (p portion) query() string {
	var cells []string
	for _, c := range p.table.columns {
		cells = append(cells, fmt.Sprintf("pg_catalog.left(pg_catalog.concat(t.%s), %d)", c.sqlName, maxCell))
	}
	sql := fmt.Sprintf("SELECT %s FROM ONLY %s t", strings.Join(cells, ", "), p.table.sqlName)
	if p.isWhole() {
		return sql
	}
	method := "system" // chooses pages
	if p.table.heapBytes <= p.bytes {
		method = "bernoulli" // chooses rows, for a table whose few pages point to much TOAST
	}
	percent := 100 * float64(p.bytes) / float64(p.table.bytes)
	return fmt.Sprintf("%s TABLESAMPLE pg_catalog.%s (%g) REPEATABLE (0)", sql, method, percent)
}

// read calls visit for each cell, which is valid only during the call. NULL is empty. It changes the search path of conn.
func (p portion) read(ctx context.Context, conn *pgconn.PgConn, visit func(c *column, cell []byte)) error {
	_, err := session.Query(ctx, conn, "SELECT pg_catalog.set_config('search_path', $1, false)", p.table.searchPath)
	if err != nil {
		return err
	}
	rows := conn.ExecParams(ctx, p.query(), nil, nil, nil, nil)
	for rows.NextRow() {
		for i, cell := range rows.Values() {
			visit(p.table.columns[i], cell)
		}
	}
	_, err = rows.Close()
	return err
}
