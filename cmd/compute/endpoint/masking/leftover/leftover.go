// Package leftover finds copies of the values that a masking script has replaced. It works in three steps:
//
//  1. Before the script, it samples the distinctive values of all tables, since any of them may be changed.
//  2. After the script, it reads the changed tables whole. A sampled value that its column no longer has was replaced.
//  3. It reads the other tables and the materialized views, within a budget, and looks for the replaced values.
//
// Values are compared in this process and never sent to the server, so they cannot reach its log, its statistics, its
// temporary files or its WAL. The result has only names and counts.
package leftover

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"
)

// Change is what a script has done to a table.
type Change int

// A table with several kinds of change has the greatest.
const (
	Unchanged Change = iota
	Deleted          // it has only lost rows, or was dropped
	Replaced         // it has new rows or versions of rows, a new file, or fewer columns
)

// Copies maps the name of a column that has copies to the names of the columns that the values came from.
type Copies map[string]map[string]bool

func (c Copies) add(column, origin string) {
	if c[column] == nil {
		c[column] = map[string]bool{}
	}
	c[column][origin] = true
}

// Result is the outcome of a search. Names are in the database's encoding.
type Result struct {
	Values int // how many values of the sample the script has replaced or deleted

	// A script often empties a log that quotes harmless values of other tables. The values of deleted rows are
	// therefore reported separately, except for email addresses.
	OfReplaced Copies
	OfDeleted  Copies

	Partial map[string]bool   // the tables that were searched only in part
	Failed  map[string]string // the tables that could not be sampled or searched, with the reason
}

// sought is a value of the sample, with what the search has learned about it.
type sought struct {
	origins []origin // where it was before the script, and has not been seen since
	foundIn map[*column]bool
}

// origin is a place from which a value was sampled.
type origin struct {
	table  *Table
	column *column
	key    string // within a JSON document
}

// search is the state of Sample.Search.
type search struct {
	conn    *pgconn.PgConn
	values  map[string]*sought
	hasRows map[string]bool // by the OID of a table
	result  Result
}

// searchBudget bounds the reading of unchanged tables. Changed ones need no bound of their own, because masking has just
// rewritten them, which costs more.
var searchBudget = budget{total: 1 << 30, perTable: 256 << 20}

// Search looks for the sampled values that the script has replaced. tables are those that exist after the script, and
// changes has the OID of each table that it has changed or dropped.
func (sample *Sample) Search(ctx context.Context, conn *pgconn.PgConn, tables []*Table, changes map[string]Change) Result {
	s := &search{conn: conn, values: map[string]*sought{}, hasRows: map[string]bool{}}
	s.result = Result{OfReplaced: Copies{}, OfDeleted: Copies{}, Partial: map[string]bool{}, Failed: map[string]string{}}
	for text, origins := range sample.values {
		s.values[text] = &sought{origins: slices.Clone(origins)}
	}
	var changed, others []*Table
	for _, t := range tables {
		if changes[t.oid] == Unchanged {
			others = append(others, t)
		} else {
			changed = append(changed, t)
		}
	}

	s.dropOrigins(func(o origin) bool { return changes[o.table.oid] == Unchanged })
	s.read(ctx, whole(changed))
	// The unread part of a table may still have its values.
	s.dropOrigins(func(o origin) bool { return s.result.Failed[o.table.name] != "" })
	s.read(ctx, searchBudget.divide(others))

	for t, reason := range sample.failed {
		if changes[t.oid] != Unchanged {
			s.result.Failed[t.name] = reason
		}
	}
	s.collectCopies(changes, changed)
	return s.result
}

// dropOrigins removes some origins, and then the values that have none.
func (s *search) dropOrigins(drop func(origin) bool) {
	for text, v := range s.values {
		v.origins = slices.DeleteFunc(v.origins, drop)
		if len(v.origins) == 0 {
			delete(s.values, text)
		}
	}
}

// read records where the values occur in portions of tables.
func (s *search) read(ctx context.Context, portions []portion) {
	if len(s.values) == 0 {
		return
	}
	m := newMatcher(maps.Keys(s.values))
	for _, p := range portions {
		hasRows := false
		partial := !p.isWhole()
		err := p.read(ctx, s.conn, func(c *column, cell []byte) {
			hasRows = true
			partial = partial || mayBeCut(cell)
			s.examine(m, c, cell)
		})
		if err != nil {
			s.result.Failed[p.table.name] = reason(err)
		} else if partial {
			s.result.Partial[p.table.name] = true
		}
		if hasRows {
			s.hasRows[p.table.oid] = true
		}
	}
}

// examine records the values in one cell. A value in its own column has been kept only if it stands there as it did
// before. If it is now part of a longer text, or remains under another key of a document, it is a copy.
func (s *search) examine(m *matcher, c *column, cell []byte) {
	var standing map[piece]bool // computed only when needed, which is rare
	for _, text := range m.find(cell) {
		v := s.values[text]
		if v.foundIn == nil {
			v.foundIn = map[*column]bool{}
		}
		v.foundIn[c] = true
		v.origins = slices.DeleteFunc(v.origins, func(o origin) bool {
			if !o.column.isSame(c) {
				return false
			}
			if standing == nil {
				standing = pieces(cell, c.isList)
			}
			return standing[piece{key: o.key, text: text}]
		})
	}
}

// collectCopies adds the places of the values that have left a column to the result.
func (s *search) collectCopies(changes map[string]Change, changed []*Table) {
	// These tables have rows from the script. A name stands for a table that was created in the place of another.
	refilledOIDs, refilledNames := map[string]bool{}, map[string]bool{}
	for _, t := range changed {
		if changes[t.oid] == Replaced && (s.hasRows[t.oid] || len(t.columns) == 0) {
			refilledOIDs[t.oid] = true
			refilledNames[t.name] = true
		}
	}
	for text, v := range s.values {
		if len(v.origins) > 0 {
			s.result.Values++
		}
		for _, o := range v.origins {
			copies := s.result.OfDeleted
			if refilledOIDs[o.table.oid] || refilledNames[o.table.name] || isAddress(text) {
				copies = s.result.OfReplaced
			}
			for c := range v.foundIn {
				copies.add(c.name, o.column.name)
			}
		}
	}
}

// reason describes an error without the server's message, which may quote a value.
func reason(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return "SQLSTATE " + e.Code
	}
	return "connection lost"
}
