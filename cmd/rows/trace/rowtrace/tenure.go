package rowtrace

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/read/tabledef"
	"everpage/wal/pg"
)

// This file tells which row a referenced key stood for, and when. Suppose that customer 7 is Ann, who is deleted at
// position 100, and that Bob has that number now. Key 7 then has a tenure through 100 whose life is not the current one, so
// an order from before 100 must not be restored: it would become Bob's.
//
// A holder is a version that had a key, and a key is contested if it may have had holders of more than one row.
// tenurescan.go collects the holders, and tenurelives.go finds out which of them are one row.

// FinalLife is the Life of the row that holds a key at Tracer.Until.
const FinalLife = 0

// Tenure says which life held a key: after the previous tenure of that key, and through Until.
type Tenure struct {
	Key   [][]byte             // detoasted
	Types []tabledef.Attribute // of Key
	Until pg.LSN
	// Life is equal for the tenures of one row.
	Life      int
	DeletedBy pg.TransactionID // 0 unless the row is known to be deleted at Tracer.Until
}

// Texts returns the key as text, unless that needs a server.
func (t Tenure) Texts() (texts [][]byte, ok bool) {
	for i, content := range t.Key {
		if !t.Types[i].Printable() {
			return nil, false
		}
		texts = append(texts, t.Types[i].Canonical(content))
	}
	return texts, true
}

// KeySearch asks which rows held some keys at the positions from Tracer.From through Last.
type KeySearch struct {
	Parent *rowchange.Table // as of At, with all its columns; its Key is the referenced one
	At     pg.LSN
	Last   pg.LSN
	Wanted func(text []byte) bool // unless nil, a key with an unwanted value may be ignored
	// IncludeVacated includes the keys that only one row has held. Otherwise no reference to them can pass to another row.
	IncludeVacated bool
}

// holder is a version that had a key through an LSN.
type holder struct {
	key   uint64 // a hash of its bitwise columns; only the server can compare the others
	until pg.LSN
	tupleAt
	life      int // as in Tenure; assignLives sets it and deletedBy
	deletedBy pg.TransactionID
}

// keySearch is one call of Tenures or Holders.
type keySearch struct {
	KeySearch
	*Tracer
	leaves         []leaf             // the table or its partitions
	timelines      []epochs           // by leaf
	bitwiseColumns []int              // the columns of the key whose equal values have equal bytes in all epochs
	finalHolders   map[uint64]tupleAt // by holder.key: the rows at Until that may have taken their keys since From
	holders        []holder
	untraceable    map[*rowchange.Table]bool // the leaves whose rows may live on under other keys
	detached       map[*rowchange.Table]bool // the leaves that have been detached
}

// Tenures calls fn for the tenures of the keys that more than one row may have held. Any other key means the same row at
// all positions.
//
// The rows that held keys are those at the two ends of the search, and those that gave up their keys in between. Each is
// traced to find out whether it holds the key at Until, and which of them are one row.
func (t *Tracer) Tenures(ctx context.Context, search KeySearch, fn func(Tenure) error) error {
	s := &keySearch{KeySearch: search, Tracer: t, finalHolders: map[uint64]tupleAt{}}
	if err := s.findLeaves(ctx); err != nil {
		return err
	}
	if err := s.readTimelines(ctx); err != nil {
		return err
	}
	if err := s.readCurrent(ctx); err != nil {
		return err
	}
	for i, leaf := range s.leaves {
		oneHolderPerKey := s.Last == t.From // the search covers a single position
		keysMayBeTaken := len(s.finalHolders) > 0
		if oneHolderPerKey && !keysMayBeTaken && !s.IncludeVacated && !s.untraceable[leaf.Table] {
			continue
		}
		for _, e := range s.timelines[i] {
			if err := s.readHolders(ctx, e); err != nil {
				return err
			}
		}
	}
	s.keepContested()
	const batchRows = 1 << 14
	for rest := s.holders; len(rest) > 0; {
		n := min(batchRows, len(rest))
		for n < len(rest) && rest[n].key == rest[n-1].key { // the holders of one key stay in one batch
			n++
		}
		if _, err := s.assignLives(ctx, rest[:n]); err != nil {
			return err
		}
		if err := report(ctx, rest[:n], fn); err != nil {
			return err
		}
		rest = rest[n:]
	}
	return nil
}

// byKey yields the runs of holders with one key.
func byKey(holders []holder) iter.Seq[[]holder] {
	return func(yield func([]holder) bool) {
		for start, i := 0, 1; i <= len(holders); i++ {
			if i < len(holders) && holders[i].key == holders[start].key {
				continue
			}
			if !yield(holders[start:i]) {
				return
			}
			start = i
		}
	}
}

// keepContested removes the keys that only one tuple has held, unless that has given up its key and either
// IncludeVacated is set or its leaf is untraceable. A tuple that several scans found is kept once, with its last
// position. The holders of each key end up together and oldest first, and the keys in the physical order of their first
// holders.
func (s *keySearch) keepContested() {
	physical := func(a, b holder) int {
		return cmp.Or(cmp.Compare(a.epoch.relation.File.Rel, b.epoch.relation.File.Rel), cmp.Compare(a.TID.Block, b.TID.Block),
			cmp.Compare(a.TID.Item, b.TID.Item), cmp.Compare(a.Xmin, b.Xmin))
	}
	slices.SortFunc(s.holders, func(a, b holder) int {
		return cmp.Or(cmp.Compare(a.key, b.key), physical(a, b), cmp.Compare(b.until, a.until))
	})
	s.holders = slices.CompactFunc(s.holders, func(a, b holder) bool { return physical(a, b) == 0 })
	var groups [][]holder
	for group := range byKey(s.holders) {
		now, held := s.finalHolders[group[0].key]
		if len(group) == 1 && now == group[0].tupleAt {
			continue
		}
		if held || len(group) > 1 || s.IncludeVacated || s.untraceable[group[0].epoch.table] {
			slices.SortStableFunc(group, func(a, b holder) int { return cmp.Compare(a.until, b.until) })
			groups = append(groups, group)
		}
	}
	slices.SortFunc(groups, func(a, b []holder) int { return physical(a[0], b[0]) })
	s.holders = slices.Concat(groups...)
}

func (h *holder) version() *version { return &version{epoch: h.epoch, TID: h.TID, at: h.until} }

// report calls fn for the holders of the keys that a row other than the current one has held.
func report(ctx context.Context, holders []holder, fn func(Tenure) error) error {
	var listed []holder
	for group := range byKey(holders) {
		if slices.ContainsFunc(group, func(h holder) bool { return h.life != FinalLife }) {
			listed = append(listed, group...)
		}
	}
	versions := make([]*version, len(listed))
	for i := range listed {
		versions[i] = listed[i].version()
	}
	if err := load(ctx, versions); err != nil {
		return err
	}
	for i, v := range versions {
		values, err := v.values(ctx)
		if err != nil {
			return err
		}
		tenure := Tenure{Until: v.at, Life: listed[i].life, DeletedBy: listed[i].deletedBy}
		for _, column := range v.table.Key {
			content, err := v.attributes[column].Content(values[column], v.fetcher(ctx))
			if err != nil {
				return err
			}
			tenure.Key = append(tenure.Key, content)
			a := *v.attributes[column]
			a.Collation = 0 // a clone may lack it
			tenure.Types = append(tenure.Types, a)
		}
		if err := fn(tenure); err != nil {
			return err
		}
	}
	return nil
}
