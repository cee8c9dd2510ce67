package rowtrace

import (
	"context"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file reads, hashes and compares the values of versions. A column is one of the traced table as the caller described
// it, and keeps its index throughout. An attribute is one of the relation in an epoch, which later DDL may have changed.
// epoch.attributes maps the former to the latter. Values are stored bytes, and nil is NULL.

// version is a tuple, and an LSN at which it is visible or its external values exist.
type version struct {
	*epoch
	heap.Tuple // nil until it has been read
	TID        heap.TID
	at         pg.LSN
}

func (e *epoch) version(t mvcc.Tuple, at pg.LSN) version { return version{e, t.Tuple, t.TID, at} }

// inlineVersion has no LSN, so its TOASTed values must not be fetched.
func (e *epoch) inlineVersion(t mvcc.Tuple) version { return e.version(t, 0) }

// absentVersion stands for a row before its insertion, or after its deletion.
var absentVersion version

func (v version) isAbsent() bool { return v.epoch == nil }

// wasRemoved reports whether a commit within the scanned range updated or deleted a version.
func wasRemoved(v *mvcc.Version) bool { return v.Died.End != 0 }

// removedByOwnTransaction takes a version that was added or removed within the scanned range.
func removedByOwnTransaction(v *mvcc.Version) bool { return v.Born == v.Died }

func writtenByUpdate(t heap.Tuple) bool { return t.Infomask()&pageread.HeapUpdated != 0 }

func (v version) clone() version {
	v.Tuple = slices.Clone(v.Tuple)
	return v
}

// load reads the tuples of the versions that lack them.
func load(ctx context.Context, versions []*version) error {
	type position struct {
		*epoch
		at pg.LSN
	}
	groups := map[position][]*version{}
	for _, v := range versions {
		if v.Tuple == nil {
			groups[position{v.epoch, v.at}] = append(groups[position{v.epoch, v.at}], v)
		}
	}
	for p, group := range groups {
		m, err := p.tracer.moment(ctx, p.at)
		if err != nil {
			return err
		}
		tids := make([]heap.TID, len(group))
		for i, v := range group {
			tids[i] = v.TID
		}
		err = p.readTuples(ctx, m, tids, func(i int, v version) error {
			if v.Tuple == nil {
				return pageapi.Errorf(pageapi.Internal, "tuple %s of table %s is not visible at %s", v.TID, v.table, v.at)
			}
			*group[i] = v.clone()
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// comparable reports whether the contents of a column mean the same in two described epochs.
func (e *epoch) comparable(other *epoch, column int) bool {
	a, b := e.attributes[column], other.attributes[column]
	return a != nil && b != nil && a.Comparable(b)
}

// commonColumns returns the comparable columns that the selected transactions neither added nor dropped.
func (e *epoch) commonColumns(other *epoch) (columns []int) {
	for i, c := range e.table.Columns {
		if e.comparable(other, i) && !c.Added && !c.Dropped {
			columns = append(columns, i)
		}
	}
	return columns
}

// sharesKey reports whether two described epochs have the columns of the table's key.
func (e *epoch) sharesKey(other *epoch) bool {
	missing := func(i int) bool { return e.attributes[i] == nil || other.attributes[i] == nil }
	return len(e.table.Key) > 0 && !slices.ContainsFunc(e.table.Key, missing)
}

// identifyingColumns returns the columns by which a row of one epoch is looked up in another.
func (e *epoch) identifyingColumns(other *epoch) []int {
	if e.sharesKey(other) {
		return e.table.Key
	}
	return slices.DeleteFunc(e.commonColumns(other), e.generated)
}

func (e *epoch) generated(column int) bool { return e.table.Columns[column].Generated }

// stored returns the values by attribute.
func (v version) stored(ctx context.Context) ([][]byte, error) {
	if err := v.describe(ctx); err != nil {
		return nil, err
	}
	return v.definition.Values(v.Tuple, len(v.definition.Attributes))
}

// values returns the stored values by Table.Columns. If a column was replaced after the trace began, tuples from before
// that have the former one, so that copying a value to its successor is no change.
//
// A column is replaced if it was dropped, and a newer attribute has its name. The former value is used if the tuple is
// too old to have that attribute, or has NULL for a part of the key. Both must be stored alike, or be a key of integers.
func (v version) values(ctx context.Context) ([][]byte, error) {
	stored, err := v.stored(ctx)
	if err != nil {
		return nil, err
	}
	values := make([][]byte, len(v.attributes))
	for i, a := range v.attributes {
		if a == nil {
			continue
		}
		values[i] = stored[a.Number-1]
		c := &v.table.Columns[i]
		// Dropped means by the selected transactions; such a column stands for its successor. Number is the attnum, or
		// 0 if the traced table itself lacks the column.
		replaced := !c.Dropped && v.relation.Oid == v.table.OID && 0 < c.Number && c.Number < a.Number
		if !replaced {
			continue
		}
		former, inKey := v.definition.Attributes[c.Number-1], slices.Contains(v.table.Key, i)
		unfilled := v.ColumnCount() < a.Number || (inKey && values[i] == nil)
		widened := inKey && a.IsInteger() && slices.Contains([]int{2, 4, 8}, former.Length)
		if unfilled && (former.Column == a.Column || widened) {
			values[i] = stored[c.Number-1]
		}
	}
	return values, nil
}

// fetcher returns a function that reads the version's values from the TOAST table.
func (v version) fetcher(ctx context.Context) func(heap.ToastPointer) ([]byte, error) {
	return func(p heap.ToastPointer) ([]byte, error) { return v.toast.Fetch(ctx, v.tracer.lineage(), v.at, p) }
}

// hashes returns a hash of the value in each of Table.Columns.
func (v version) hashes(ctx context.Context) ([]uint64, error) {
	values, err := v.values(ctx)
	if err != nil {
		return nil, err
	}
	hashes := make([]uint64, len(values))
	for i, value := range values {
		if hashes[i], err = v.attributes[i].Hash(value, v.fetcher(ctx)); err != nil {
			return nil, err
		}
	}
	return hashes, nil
}

// combine returns the identity of a row that has some hashes.
func combine(hashes []uint64, columns []int) (sum uint64) {
	for _, i := range columns {
		sum = tabledef.Combine(sum, hashes[i])
	}
	return sum
}

// identity combines the hashes of some columns.
func (v version) identity(ctx context.Context, columns []int) (uint64, error) {
	return v.identityWith(ctx, columns, v.fetcher(ctx))
}

// identityWithoutDetoasting is identity with TOASTed values hashed by their sizes.
func (v version) identityWithoutDetoasting(ctx context.Context, columns []int) (uint64, error) {
	return v.identityWith(ctx, columns, nil)
}

// identityWith is identity with another way to read TOASTed values. If fetch is nil, only their sizes are hashed.
func (v version) identityWith(ctx context.Context, columns []int, fetch func(heap.ToastPointer) ([]byte, error)) (sum uint64, _ error) {
	values, err := v.values(ctx)
	if err != nil {
		return 0, err
	}
	for _, i := range columns {
		hash, err := v.attributes[i].Hash(values[i], fetch)
		if err != nil {
			return 0, err
		}
		sum = tabledef.Combine(sum, hash)
	}
	return sum, nil
}

// differences returns the comparable columns whose values differ. Storing a value again, as ORMs do, is no difference.
func (v version) differences(ctx context.Context, next version) (columns []int, _ error) {
	olds, err := v.values(ctx)
	if err != nil {
		return nil, err
	}
	news, err := next.values(ctx)
	if err != nil {
		return nil, err
	}
	for i, a := range v.attributes {
		if !v.comparable(next.epoch, i) {
			continue
		}
		equal, err := value{v, a, olds[i]}.equals(ctx, value{next, next.attributes[i], news[i]})
		if err != nil {
			return nil, err
		}
		if !equal {
			columns = append(columns, i)
		}
	}
	return columns, nil
}
