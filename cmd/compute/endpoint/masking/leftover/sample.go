package leftover

import (
	"cmp"
	"context"
	"hash/crc32"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"
)

// Sample holds distinctive values of a database before its script has run.
type Sample struct {
	values map[string][]origin // by their normalized text
	failed map[*Table]string   // the reasons why tables could not be read
}

var sampleBudget = budget{total: 64 << 20, perTable: 2 << 20}

// The columns share maxValues, within these bounds for each. That keeps a sample to some tens of megabytes.
const (
	maxValues       = 200_000
	minColumnValues = 10
	maxColumnValues = 2000
)

// maxCounted bounds the values of one table among which the sample is chosen. Its budget does not, as documents may be
// compressed.
const maxCounted = 200_000

// TakeSample reads a part of each table. It leaves out materialized views, which a script cannot update.
func TakeSample(ctx context.Context, conn *pgconn.PgConn, tables []*Table) *Sample {
	tables = slices.DeleteFunc(slices.Clone(tables), func(t *Table) bool { return t.isView })
	columnsLeft := 0
	for _, t := range tables {
		columnsLeft += len(t.columns)
	}

	s := &Sample{values: map[string][]origin{}, failed: map[*Table]string{}}
	for _, p := range sampleBudget.divide(tables) {
		// Small tables come first, and leave most of their share to the others.
		share := (maxValues - len(s.values)) / columnsLeft
		perColumn := min(max(share, minColumnValues), maxColumnValues)
		columnsLeft -= len(p.table.columns)
		if err := s.add(ctx, conn, p, perColumn); err != nil {
			s.failed[p.table] = reason(err)
		}
	}
	return s
}

// tally counts the rows of a column that were read, and those that have each value.
type tally struct {
	rows     int
	rowsWith map[piece]int
}

func (s *Sample) add(ctx context.Context, conn *pgconn.PgConn, p portion, perColumn int) error {
	tallies := map[*column]*tally{}
	for _, c := range p.table.columns {
		tallies[c] = &tally{rowsWith: map[piece]int{}}
	}
	counted := 0
	err := p.read(ctx, conn, func(c *column, cell []byte) {
		if mayBeCut(cell) || counted >= maxCounted {
			return
		}
		tallies[c].rows++
		for v := range pieces(cell, c.isList) {
			tallies[c].rowsWith[v]++
			counted++
		}
	})
	if err != nil {
		return err
	}
	for c, t := range tallies {
		for _, v := range t.choose(perColumn) {
			s.values[v.text] = append(s.values[v.text], origin{table: p.table, column: c, key: v.key})
		}
	}
	return nil
}

// choose returns up to limit distinctive values. Their order by hash spreads them over the rows, and gives the same
// data the same sample.
func (t *tally) choose(limit int) []piece {
	type candidate struct {
		piece
		hash uint32
	}
	var candidates []candidate
	for v, count := range t.rowsWith {
		if isDistinctive(v.text, count, t.rows) {
			candidates = append(candidates, candidate{v, crc32.ChecksumIEEE([]byte(v.key + v.text))})
		}
	}
	slices.SortFunc(candidates, func(a, b candidate) int { return cmp.Compare(a.hash, b.hash) })
	var chosen []piece
	for _, c := range candidates[:min(limit, len(candidates))] {
		chosen = append(chosen, c.piece)
	}
	return chosen
}
