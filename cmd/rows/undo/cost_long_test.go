//go:build long

package undo_test

import "testing"

func TestCostOfAllWritesIsLinear(t *testing.T) {
	const writes = `insert into {table} select -id, -up, -v from {table} where id <= {rows} / 2;
		delete from {table} where id between 1 and {rows} / 2;
		update {table} set v = -v, note = 'wrong' where id between 1 and {rows}`
	// As if the table had been analyzed between a DELETE of all rows and their return.
	const stale = "analyze {table}; update pg_class set reltuples = 0 where relname ~ '^{table}' and relnamespace = 'public'::regnamespace"

	t.Run("all rows, stale", costCase{accident: writes, statistics: stale}.testLinear)
	t.Run("a part, analyzed", costCase{spared: 5, accident: writes, statistics: "analyze {table}"}.testLinear)
	t.Run("a part, never analyzed", costCase{spared: 5, accident: writes}.testLinear)
	for name, c := range chainCases {
		t.Run("a chain of "+name, func(t *testing.T) { testLinear(t, c.rowsRead) })
	}
}
