package rowtrace

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// Tenure says which life held a key: after the previous tenure of that key, and through Until.
type Tenure struct {
	Key   [][]byte             // detoasted
	Types []tabledef.Attribute // of Key
	Until pg.LSN
	// Life is 0 for the row that holds the key at Tracer.Until. Other numbers are equal for the tenures of one row.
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
	// Vacated includes the keys that only one row has held. Otherwise no reference to them can pass to another row.
	Vacated bool
}

// holder is a version that had a key through an LSN.
type holder struct {
	key   uint64 // a hash of its bitwise columns; only the server can compare the others
	until pg.LSN
	tupleAt
	life      int
	deletedBy pg.TransactionID
}

// keySearch is one call of Tenures.
type keySearch struct {
	KeySearch
	*Tracer
	leaves    []leaf
	timelines []epochs // by leaf
	bitwise   []int    // the columns of the key that are so in all epochs
	current   map[uint64]tupleAt
	holders   []holder
	doubtful  map[*rowchange.Table]bool // its rows may live on under other keys
	left      map[*rowchange.Table]bool
}

// Tenures calls fn for the tenures of the keys that more than one row may have held. Any other key means the same row at
// all positions.
//
// The rows that held keys are those at the two ends of the search, and those that gave up their keys in between. Each is
// traced to find out whether it holds the key at Until, and which of them are one row.
func (t *Tracer) Tenures(ctx context.Context, search KeySearch, fn func(Tenure) error) error {
	s := &keySearch{KeySearch: search, Tracer: t, current: map[uint64]tupleAt{}}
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
		// At a single position each key has one holder.
		if s.Last == t.From && len(s.current) == 0 && !s.Vacated && !s.doubtful[leaf.Table] {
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
		for n < len(rest) && rest[n].key == rest[n-1].key {
			n++
		}
		if _, err := s.identify(ctx, rest[:n]); err != nil {
			return err
		}
		if err := report(ctx, rest[:n], fn); err != nil {
			return err
		}
		rest = rest[n:]
	}
	return nil
}

// readTimelines leaves out the leaves in which nothing has happened.
func (s *keySearch) readTimelines(ctx context.Context) error {
	s.doubtful = map[*rowchange.Table]bool{}
	s.left = map[*rowchange.Table]bool{}
	s.timelines = make([]epochs, len(s.leaves))
	var first *epoch
	for i, leaf := range s.leaves {
		epochs, err := s.timeline(ctx, leaf.Table, leaf.exists)
		if err != nil {
			return err
		}
		s.left[leaf.Table] = leaf.left
		for _, e := range epochs {
			if err := e.listChanged(ctx); err != nil {
				return err
			}
			if e.lasts() && len(e.changed) == 0 && !leaf.joined && !leaf.left {
				continue
			}
			if err := e.describe(ctx); err != nil {
				return err
			}
			if first == nil {
				first = e
				s.bitwise = slices.Clone(leaf.Key)
			}
			s.bitwise = slices.DeleteFunc(s.bitwise, func(i int) bool { return !first.comparable(e, i) || !e.attributes[i].Bitwise() })
			s.timelines[i] = append(s.timelines[i], e)
			if e.Until == s.Until.LSN {
				continue
			}
			rebuild, err := e.examine(ctx)
			if err != nil {
				return err
			}
			s.doubtful[leaf.Table] = s.doubtful[leaf.Table] || rebuild.Passage.Doubtful()
		}
	}
	return nil
}

// lasts reports whether the epoch is the whole timeline.
func (e *epoch) lasts() bool { return e.After <= e.tracer.From && e.Until == e.tracer.Until.LSN }

// readCurrent finds the rows at Until that may have taken their keys since From.
func (s *keySearch) readCurrent(ctx context.Context) error {
	for i, leaf := range s.leaves {
		e := s.timelines[i].at(s.Until.LSN)
		if e == nil || leaf.left {
			continue
		}
		if err := s.scan(ctx, e, e.Until, leaf.joined, func(h holder) { s.current[h.key] = h.tupleAt }); err != nil {
			return err
		}
	}
	return nil
}

// readHolders adds those of an epoch.
func (s *keySearch) readHolders(ctx context.Context, e *epoch) error {
	window := mvcc.Range{After: e.span().After, Until: min(e.Until, s.Last)}
	if window.After > window.Until {
		return nil
	}
	add := func(h holder) { s.holders = append(s.holders, h) }
	if err := s.scan(ctx, e, window.Until, s.left[e.table], add); err != nil || window.After == window.Until {
		return err
	}
	if window.After == s.From {
		if err := s.scan(ctx, e, s.From, s.left[e.table], add); err != nil {
			return err
		}
	}
	// A transaction may update a row several times, and give up its key with a version that only it has seen.
	released := map[uint64][]mvcc.Commit{}
	err := s.scanVersions(ctx, e, window, true, func(v *mvcc.Version, h holder) {
		if v.Born == v.Died {
			released[h.key] = append(released[h.key], v.Died)
		} else {
			add(h)
		}
	})
	if err != nil || len(released) == 0 {
		return err
	}
	return s.scanVersions(ctx, e, window, false, func(v *mvcc.Version, h holder) {
		if v.Born != v.Died && slices.Contains(released[h.key], v.Died) {
			add(h)
		}
	})
}

// scanVersions passes on the wanted versions that were removed in a range, with or without HEAP_KEYS_UPDATED.
func (s *keySearch) scanVersions(ctx context.Context, e *epoch, r mvcc.Range, keysUpdated bool, fn func(*mvcc.Version, holder)) error {
	scan, err := e.versionScan(ctx, r, func(tuples []mvcc.Tuple) ([]mvcc.Tuple, error) {
		return slices.DeleteFunc(tuples, func(t mvcc.Tuple) bool {
			return (keysUpdated && t.Infomask2()&heap.KeysUpdated == 0) || !s.wants(ctx, e.version(t, 0))
		}), nil
	})
	if err != nil {
		return err
	}
	return scan(e.changed, func(v *mvcc.Version) error {
		if v.Died.End == 0 {
			return nil
		}
		h, err := s.holderOf(ctx, e.version(v.Tuple, v.Died.Start))
		fn(v, h)
		return err
	})
}

// scan passes on the wanted rows at an LSN. It skips the blocks that never change, unless whole is set.
func (s *keySearch) scan(ctx context.Context, e *epoch, at pg.LSN, whole bool, fn func(holder)) error {
	m, err := s.moment(ctx, at)
	if err != nil {
		return err
	}
	size, err := m.Past.Blocks(ctx, pg.RelFork{RelFileLocator: e.relation.File}, at)
	if err != nil {
		return err
	}
	truncated := pageread.BlockRange(e.size, size) // by VACUUM
	blocks := slices.Concat(pageread.Below(e.changed, min(size, e.size)), truncated)
	if whole || !e.lasts() {
		blocks = pageread.BlockRange(0, size)
	}
	return m.EachTuple(ctx, e.relation.File, blocks, func(tid heap.TID, t heap.Tuple) error {
		v := version{e, t, tid, at}
		if visible, err := m.Visible(ctx, t); err != nil || !visible || !s.wants(ctx, v) {
			return err
		}
		h, err := s.holderOf(ctx, v)
		fn(h)
		return err
	})
}

func (s *keySearch) holderOf(ctx context.Context, v version) (holder, error) {
	key, err := v.identity(ctx, s.bitwise)
	return holder{key: key, until: v.at, tupleAt: tupleAt{v.epoch, pageread.TupleID{TID: v.TID, Xmin: v.Xmin()}}}, err
}

// wants reports whether a row's key has no NULL, and no unwanted value among those that need no server to print.
func (s *keySearch) wants(ctx context.Context, v version) bool {
	values, err := v.values(ctx)
	if err != nil { // it is reported if the tuple has committed
		return true
	}
	for _, i := range v.table.Key {
		a := v.attributes[i]
		if values[i] == nil {
			return false
		}
		if s.Wanted == nil || !a.Bitwise() || !a.Printable() || a.External(values[i]) {
			continue
		}
		if content, err := a.Content(values[i], nil); err == nil && !s.Wanted(a.Canonical(content)) {
			return false
		}
	}
	return true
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

// keepContested removes the keys that only one tuple has held. It leaves the holders of each key together and in order,
// and the keys in the physical order of their first holders.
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
		now, held := s.current[group[0].key]
		if len(group) == 1 && now == group[0].tupleAt {
			continue
		}
		if held || len(group) > 1 || s.Vacated || s.doubtful[group[0].epoch.table] {
			slices.SortStableFunc(group, func(a, b holder) int { return cmp.Compare(a.until, b.until) })
			groups = append(groups, group)
		}
	}
	slices.SortFunc(groups, func(a, b []holder) int { return physical(a[0], b[0]) })
	s.holders = slices.Concat(groups...)
}

// identify sets the lives of holders, and returns their traces.
func (s *keySearch) identify(ctx context.Context, holders []holder) ([]Trace, error) {
	traces := make([]Trace, len(holders))
	byTable := map[*rowchange.Table][]*Trace{}
	for i, h := range holders {
		traces[i] = Trace{TID: h.TID, Xmin: h.Xmin, At: h.until, AnyReturn: true}
		byTable[h.epoch.table] = append(byTable[h.epoch.table], &traces[i])
	}
	for table, list := range byTable {
		if err := s.Follow(ctx, table, list); err != nil {
			return nil, err
		}
	}
	lives := map[tupleAt]int{} // of the current key, by a version that each reached
	for i := range holders {
		h, r := &holders[i], &traces[i]
		if i > 0 && h.key != holders[i-1].key {
			clear(lives)
		}
		// The earliest trace of a row knows best which values an undo would return it with.
		life, known := lives[r.first]
		certain := !rowlife.Doubtful(r.Events, len(h.epoch.table.Columns))
		if !known && certain {
			life, known = lives[r.position()]
		}
		if keeps := r.KeepsKey(h.epoch.table) && !s.left[h.epoch.table]; keeps || !known {
			life = 0
			if !keeps {
				life = len(lives) + 1
			}
		}
		h.life = life
		if r.Fate == RowDeleted {
			h.deletedBy = r.deletion().XID
		}
		if r.first.epoch != nil {
			lives[r.first] = life
		}
		if certain {
			lives[r.position()] = life
		}
	}
	return traces, s.acceptEqual(ctx, holders, traces)
}

// acceptEqual recognizes the returns that no trace follows: into another partition, and with the values that the row had
// when it was referred to. The row that holds the key must never have been updated, or an undo might change it again.
func (s *keySearch) acceptEqual(ctx context.Context, holders []holder, traces []Trace) error {
	var open []int
	var versions []*version
	for i := range holders {
		h := &holders[i]
		now, held := s.current[h.key]
		deleted := traces[i].Fate == RowDeleted || s.left[h.epoch.table]
		if h.life == 0 || !held || !deleted || (now.epoch.previous != nil && now.epoch.previous.rebuild.Passage != rowlife.Removed) {
			continue
		}
		open = append(open, i)
		versions = append(versions, h.version(), &version{epoch: now.epoch, TID: now.TID, at: now.epoch.Until})
	}
	if err := load(ctx, versions); err != nil {
		return err
	}
	for n, i := range open {
		old, now := versions[2*n], versions[2*n+1]
		equal, err := hasValuesOf(ctx, *now, *old, traces[i].last)
		if err != nil {
			return err
		}
		if now.Infomask()&pageread.HeapUpdated == 0 && rowlife.Decide(rowlife.Removed, equal).Continues() {
			holders[i].life = 0
			holders[i].deletedBy = 0
		}
	}
	return nil
}

// hasValuesOf compares a version with an old one of a row, and in newer columns with the last one, if that was read.
func hasValuesOf(ctx context.Context, v, old, last version) (bool, error) {
	columns, err := old.differences(ctx, v)
	if err != nil || len(columns) > 0 || slices.ContainsFunc(old.table.Key, func(i int) bool { return !old.comparable(v.epoch, i) }) {
		return false, err
	}
	equal, err := old.equals(ctx, v, 0)
	if err != nil || !equal || last.Tuple == nil {
		return equal, err
	}
	return last.equals(ctx, v, old.ColumnCount())
}

func (h *holder) version() *version { return &version{epoch: h.epoch, TID: h.TID, at: h.until} }

// report calls fn for the holders of the keys that a row other than the current one has held.
func report(ctx context.Context, holders []holder, fn func(Tenure) error) error {
	var listed []holder
	for group := range byKey(holders) {
		if slices.ContainsFunc(group, func(h holder) bool { return h.life != 0 }) {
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
