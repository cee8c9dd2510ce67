package simpg

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

// This file is the SQL that the real server runs.

const (
	transactions = 6000
	tables       = 8
	tableRows    = 80 // a table keeps its newest rows, so that the database does not grow
)

// A marker is the number of the step that wrote a row version, followed by blankMarker. The record of an update omits the
// prefix and the suffix that both versions share. A copy of the number on each side keeps the marker out of those.
const (
	blankMarker = "<system and timeline...>"
	stepDigits  = 6
)

func markerSQL(step int) string {
	number := fmt.Sprintf("%0*d", stepDigits, step)
	return "'" + number + number + blankMarker + number + "'"
}

// prepareSQL leaves one database, and no collation that a node would have to try with a child process.
var prepareSQL = []string{
	"UPDATE pg_database SET datistemplate = false",
	"DROP DATABASE template0",
	"DROP DATABASE template1",
	"DROP SCHEMA information_schema CASCADE",
	"DELETE FROM pg_collation WHERE collname NOT IN ('default', 'C', 'POSIX')",
	"CREATE EXTENSION pageinspect",
}

// shrinkSQL makes the catalogs small that the workload changes. The queries of nodes no longer work afterwards.
var shrinkSQL = []string{
	`DO $$BEGIN EXECUTE (SELECT 'DROP VIEW ' || string_agg(relname, ', ') || ' CASCADE' FROM pg_class WHERE relkind = 'v'); END$$`,
	"DELETE FROM pg_statistic",
	"VACUUM FULL",
}

// workload generates the same steps every time.
type workload struct {
	random *rand.Rand
	lastID [tables]int
}

func newWorkload() *workload {
	return &workload{random: rand.New(rand.NewPCG(1, 1))}
}

// setup returns the transaction of step 0.
func (w *workload) setup() string {
	var sql []string
	for table := range tables {
		sql = append(sql, fmt.Sprintf("CREATE TABLE t%d (id int, score int, marker varchar(50), filler varchar(200))", table))
		if table%2 == 0 {
			sql = append(sql, fmt.Sprintf("ALTER TABLE t%d ADD PRIMARY KEY (id)", table))
		}
		if table%4 == 0 {
			sql = append(sql, fmt.Sprintf("CREATE INDEX ON t%d (score)", table))
		}
		sql = append(sql, w.insert(0, table, tableRows))
	}
	return strings.Join(sql, "; ")
}

// maintenance returns the command that precedes the transaction of a step, if any.
func (w *workload) maintenance(step int) string {
	switch {
	case step%250 == 0:
		return "CHECKPOINT"
	case step%23 == 0:
		return fmt.Sprintf("VACUUM t%d", w.random.IntN(tables))
	}
	return ""
}

// transaction returns the statements of a step. Each step writes at least one marker.
func (w *workload) transaction(step int) string {
	var sql []string
	switch step % 150 {
	case 30:
		sql = append(sql, "CREATE TABLE extra AS TABLE t1")
	case 70:
		sql = append(sql, fmt.Sprintf("TRUNCATE t%d", w.random.IntN(tables)))
	case 110:
		sql = append(sql, "DROP TABLE extra")
	}
	table := w.random.IntN(tables)
	sql = append(sql, w.insert(step, table, 1+w.random.IntN(8)))
	sql = append(sql, fmt.Sprintf("DELETE FROM t%d WHERE id <= %d", table, w.lastID[table]-tableRows))

	table = w.random.IntN(tables)
	id := w.lastID[table] - w.random.IntN(tableRows)
	sql = append(sql, fmt.Sprintf("UPDATE t%d SET score = score + %d, marker = %s WHERE id IN (%d, %d)", table, step%2, markerSQL(step), id, id+1))
	return strings.Join(sql, "; ")
}

func (w *workload) insert(step, table, rows int) string {
	first := w.lastID[table] + 1
	w.lastID[table] += rows
	return fmt.Sprintf("INSERT INTO t%d SELECT i, i * 37 %% 100, %s, repeat('x', 100 + i %% 100) FROM generate_series(%d, %d) i",
		table, markerSQL(step), first, w.lastID[table])
}
