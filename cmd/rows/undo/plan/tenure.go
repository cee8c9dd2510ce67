package plan

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"

	"everpage/cmd/rows/trace/reference"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/wal/pg"
)

// This file chooses the keys whose tenures the undo needs. A tenure is a period in which a key stood for one row; see
// package reference. They matter for the old references that the undo writes, and for all references of a foreign key that
// the transactions dropped.
//
// For example, customer 1 was Ann until she was deleted, and is Bob now. An old order of customer 1 dates from Ann's
// tenure, and must not return as Bob's.

// readTenures sets Reference.Tenures for the period of a tracer. It skips a foreign key that was not dropped, and of
// which the undo writes no value. Those to the same key share one search, which is narrowed to the values in the batches
// unless one of them was dropped.
//
// Under a NOT VALID foreign key, a row may return without a parent, but only if it had none before. That search
// therefore includes the vacated keys, which no other row has taken.
func (p *Plan) readTenures(ctx context.Context, tracer *rowtrace.Tracer, references []*Reference) error {
	byKey := map[string][]*Reference{} // those that share a search
	columns := map[*Batch][]int{}      // whose old values are references
	for _, r := range references {
		b := r.Batch
		// A foreign key that was not dropped has a batch. In reinserted rows, even unchanged references may have got
		// another parent.
		if !r.wasDropped() {
			positions := KeyPositions(r.Child, b.Table)
			updatesKey := slices.ContainsFunc(positions, func(i int) bool { return elementOrZero(b.Updated, i) })
			if !b.Has(Insert) && len(b.ReinsertedRows) == 0 && !updatesKey {
				continue
			}
			columns[b] = append(columns[b], positions...)
		}
		id := fmt.Sprint(r.Parent.OID, r.Parent.KeyNumbers(), r.NotValid)
		byKey[id] = append(byKey[id], r)
	}
	if len(byKey) == 0 {
		return nil
	}
	wanted, err := oldValues(columns)
	if err != nil {
		return err
	}
	reader := &reference.Reader{Tracer: tracer, Clone: p.Outline.Source.Clone, Origin: p.Outline.Set.First().Start}
	for _, group := range byKey {
		first := group[0]
		clamp := func(at pg.LSN) pg.LSN { return min(max(at, tracer.From), tracer.Until.LSN) }
		search := rowtrace.KeySearch{
			Parent: first.Parent, At: clamp(first.At), Last: clamp(p.Outline.Set.Last().Start),
			Wanted: wanted, IncludeVacated: first.NotValid,
		}
		if slices.ContainsFunc(group, (*Reference).wasDropped) {
			search.Wanted = nil
		}
		tenures, err := reader.Read(ctx, search)
		if err != nil {
			return err
		}
		for _, r := range group {
			r.Tenures = tenures
		}
	}
	return reader.Finish(ctx)
}

// oldValues returns a test for the old values in some columns of batches. It keeps only a flag for each hash, so that
// its memory is fixed. A false positive merely widens the search.
func oldValues(columns map[*Batch][]int) (func([]byte) bool, error) {
	seen := make([]bool, 1<<22)
	slot := func(text []byte) *bool { return &seen[crc32.ChecksumIEEE(text)%uint32(len(seen))] }
	for b, positions := range columns {
		in := b.Reader()
		for range b.Rows {
			row, err := in.Next()
			if err != nil {
				return nil, err
			}
			for _, i := range positions { // an unchanged column has only a new value
				*slot(row.Old(i)) = true
				*slot(row.New(i)) = true
			}
		}
	}
	return func(text []byte) bool { return *slot(text) }, nil
}
