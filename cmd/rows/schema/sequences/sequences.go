// Package sequences generates the SQL that advances sequences past the values of restored rows.
//
// After TRUNCATE orders RESTART IDENTITY, the orders 1 to 500 may return while their sequence is at 1, and the next
// INSERT would fail. Advance moves the sequence past 500. It never lowers one.
//
// The rows do not always show how far a sequence had come, as when a trigger uses it or several tables share it. Read
// therefore takes earlier states from the history's pages, and such a sequence returns to its earlier value if it was set
// back.
//
// The SQL finds the sequences when it runs. Only one that is behind is altered, which requires its owner, and blocks nextval
// until the commit. It stays on the multiples of its increment.
//
//   - One that a numeric column owns or has as its default, also through a domain or a parent table, passes the restored
//     values. So does one that follows a constant prefix, as in 'INV-' || nextval(...).
//   - One that is named in another default, in a trigger, or in a function that these call returns to its earlier value if
//     it was set back. Otherwise it passes the numbers in the restored values, up to its earlier value.
//   - One that only the application names, or whose name a function computes, is not found.
//
// The WAL is log_cnt values ahead of a sequence, so an earlier value can be up to 32 too high, as after a crash. A sequence
// counts as set back if it has not passed that value, and either has another file or is more than log_cnt values behind. A
// cycling one that has its old file and is more than half its range behind has wrapped around, and is left alone. Restored
// values at or beyond a sequence's bound are ignored.
package sequences

import (
	"context"
	_ "embed"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// State is an earlier state of a sequence.
type State struct {
	name      string // SCHEMA.NAME, unquoted, in the database's encoding
	oid, file pg.Oid
	logged    int64 // the sequence had returned no value beyond this one
}

// Read returns the states of a database's sequences at some LSNs of a lineage, without a clone. It ignores an LSN of 0.
func Read(ctx context.Context, pages *pageapi.Client, branch uint32, db pg.Oid, lsns ...pg.LSN) (states []State, err error) {
	past := pages.Past(branch)
	for _, lsn := range slices.Compact(slices.Sorted(slices.Values(lsns))) {
		if lsn == 0 {
			continue
		}
		names, err := pgcatalog.OpenNames(ctx, datadir.CatalogSource(past), lsn)
		if err != nil {
			return nil, err
		} else if names.Databases()[db] == "" {
			continue
		}
		relations, err := names.Relations(ctx, db)
		if err != nil {
			return nil, err
		}
		for _, r := range relations {
			if r.Kind != 'S' || r.Persistence != 'p' {
				continue
			}
			err := Logged(ctx, past, r.File, lsn, func(value int64) { states = append(states, State{r.Schema + "." + r.Name, r.Oid, r.File.Rel, value}) })
			if err != nil {
				return nil, fmt.Errorf("could not read sequence %s.%s: %w", r.Schema, r.Name, err)
			}
		}
	}
	return states, nil
}

// Logged calls fn with the value that the WAL has for a sequence, unless the sequence is unused.
func Logged(ctx context.Context, src mvcc.Pages, file pg.RelFileLocator, at pg.LSN, fn func(int64)) error {
	return mvcc.Scan(ctx, src, file, at, func(_, _ pg.BlockNumber, tuples []mvcc.Tuple) error {
		const isCalled = 16 // the offset of is_called in the sequence's tuple, after last_value and log_cnt
		for _, t := range tuples {
			if data := t.Tuple[t.Hoff():]; len(data) > isCalled && data[isCalled] != 0 {
				fn(int64(binary.LittleEndian.Uint64(data)))
			}
		}
		return nil
	})
}

// Table is a table that has received rows or values.
type Table struct {
	Name string // qualified and quoted; resolved when the statement runs
	// Rows is a query for the restored values, under the names and with the types of the table's columns. It may omit
	// columns that were not restored. If it is empty, all rows of the table count as restored.
	Rows string
}

//go:embed advance.sql
var advance string

// Advance returns a DO statement that advances the sequences that feed the tables. Its effect is transactional. It reads
// rows under the caller's search path.
//
// The body is advance.sql, which finds the sequences when it runs. Its inputs are the three variables declared here.
func Advance(tables []Table, earlier []State) string {
	var names, rows, states []string
	for _, t := range tables {
		names, rows = append(names, session.Literal(t.Name)), append(rows, session.Literal(t.Rows))
	}
	for _, s := range earlier { // in hexadecimal, a name is valid in every client encoding
		states = append(states, fmt.Sprintf(`{"name":"%x","id":%d,"file":%d,"logged":%d}`, s.name, s.oid, s.file, s.logged))
	}
	slices.Sort(states)
	return sqlscript.Do(fmt.Sprintf("DECLARE\n    tables pg_catalog.text[] := ARRAY[%s]::pg_catalog.text[];\n"+
		"    queries pg_catalog.text[] := ARRAY[%s]::pg_catalog.text[];\n    history pg_catalog.jsonb := '[%s]';\n%s",
		strings.Join(names, ", "), strings.Join(rows, ", "), strings.Join(slices.Compact(states), ","), advance))
}

// Notes is a query that returns a sentence for each sequence that the transaction's last Advance has changed.
const Notes = `SELECT pg_catalog.unnest(NULLIF(pg_catalog.current_setting('everpage.sequences', true), '')::pg_catalog.text[]) AS note`
