package chunk

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/chunk/internal/blocklist"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// changes is the model's answer for (after, at]. must has the blocks that a record wrote, and those that exist at both
// ends with different contents. may has all that anything happened to.
func (m *model) changes(after, at pg.LSN) (must, may map[pg.PageKey]bool) {
	must, may = map[pg.PageKey]bool{}, map[pg.PageKey]bool{}
	exists := func(k pg.PageKey, lsn pg.LSN) bool { return k.Block < m.sizeAt(k.RelFork, lsn).blocks }
	for _, r := range m.recs {
		for _, o := range r.ops {
			if r.lsn <= after || r.lsn > at {
				break
			}
			// An optional delta writes nothing to a block that does not exist yet, even if its record then adds the block.
			writes := o.kind == "image" || o.kind == "damaged" || o.kind == "delta" && o.base&^Suspect != BaseOptional
			if writes && exists(o.key, r.lsn) {
				must[o.key] = true
			}
			if o.kind != "copydb" {
				continue
			}
			for f := range m.sizes {
				if f.Spc == o.to.Spc && f.DB == o.to.DB {
					for block := range m.sizeAt(f, r.lsn).blocks {
						must[pg.PageKey{RelFork: f, Block: block}] = true
					}
				}
			}
		}
	}
	for k, states := range m.pages {
		if slices.ContainsFunc(states, func(s pageState) bool { return s.lsn > after && s.lsn <= at }) {
			may[k] = true
		}
		if exists(k, after) && exists(k, at) && !bytes.Equal(m.pageAt(k, after).page, m.pageAt(k, at).page) {
			must[k] = true
		}
	}
	maps.DeleteFunc(must, func(k pg.PageKey, _ bool) bool { return k.Spc == 0 || k.Fork != pg.MainFork })
	return must, may
}

// trustsLists reports whether a query may take blocks from the stored lists without a lookup. Those reach beyond the
// range, and know only the numbers of files.
func trustsLists(q ChangeQuery) bool {
	return len(q.Files) > 0 && q.At-q.After >= longRange
}

// sameChanges compares the answer to a query with the model. It returns the store's error.
func (x *world) sameChanges(q ChangeQuery) error {
	x.t.Helper()
	must, may := x.m.changes(q.After, q.At)
	asked := func(k pg.PageKey) bool {
		return (q.Files == nil || slices.Contains(q.Files, k.RelFileLocator)) &&
			(q.Wanted == nil || q.Wanted(placement.ChunkOf(k, x.opt.SegmentBlocks)))
	}
	err := x.s.ChangedBlocks(context.Background(), q, func(file pg.RelFileLocator, first pg.BlockNumber, n uint32) error {
		for i := range n {
			k := pg.PageKey{RelFileLocator: file, Block: first + i}
			delete(must, k)
			allowed := may[k] || q.WholeChunks || trustsLists(q)
			if !asked(k) || !allowed {
				x.t.Fatalf("%s is listed as changed in (%s, %s]", k, q.After, q.At)
			}
		}
		return nil
	})
	for k := range must {
		if err == nil && asked(k) {
			x.dump(k)
			x.t.Fatalf("%s is not listed as changed in (%s, %s]", k, q.After, q.At)
		}
	}
	return err
}

// randomQuery asks about a wide or a narrow range that ends at an LSN.
func (x *world) randomQuery(at pg.LSN) ChangeQuery {
	q := ChangeQuery{Branch: testBranch, After: min(x.randomLSN(), at), At: at}
	if x.rng.IntN(2) == 0 {
		q.After = max(x.m.start, at-pg.LSN(x.rng.IntN(3000)))
	}
	for range x.rng.IntN(3) * 4 {
		q.Files = append(q.Files, x.g.fork().RelFileLocator)
	}
	return q
}

// retained tells whether no branch has collected anything in a range.
func (x *world) retained(after, at pg.LSN) bool {
	p, _ := x.s.Progress(testBranch)
	parent, _ := x.s.Progress(parentBranch)
	return (at <= p.Fork || max(after, p.Fork) >= p.Horizon) && (after >= p.Fork || after >= parent.Horizon)
}

// compareChanges checks the changed blocks and the commits of a range that ends at an LSN.
func (x *world) compareChanges(at pg.LSN) {
	x.t.Helper()
	q := x.randomQuery(at)
	var got []Commit
	commitsErr := x.s.CommitsBetween(context.Background(), testBranch, q.After, at, func(c Commit) error {
		got = append(got, c)
		return nil
	})
	blocksErr := x.sameChanges(q)
	if q.After < at && !x.retained(q.After, at) {
		if !errors.Is(blocksErr, ErrBelowHorizon) || !errors.Is(commitsErr, ErrBelowHorizon) {
			x.t.Fatalf("(%s, %s] was collected, but got %v and %v", q.After, at, blocksErr, commitsErr)
		}
		return
	}
	if errors.Is(blocksErr, ErrNotHere) { // evicted
		q.WholeChunks = true
		blocksErr = x.sameChanges(q)
	}
	if err := errors.Join(blocksErr, commitsErr); err != nil {
		x.t.Fatal(err)
	}
	want := slices.DeleteFunc(slices.Clone(x.m.commits), func(c Commit) bool { return c.End <= q.After || c.End > at })
	if !slices.Equal(got, want) {
		x.t.Fatalf("commits in (%s, %s]: got %v, want %v", q.After, at, got, want)
	}

	xids := []pg.TransactionID{1 << 20}
	var newest []Commit
	for _, c := range slices.Backward(want) {
		if !slices.Contains(xids, c.XID) {
			xids, newest = append(xids, c.XID), slices.Insert(newest, 0, c)
		}
	}
	if got, err := x.s.CommitsOfXIDs(context.Background(), testBranch, at, xids); err != nil || !slices.Equal(got, newest) {
		x.t.Fatalf("commits of %v at %s: got %v, %v, want %v", xids, at, got, err, newest)
	}
}

// compareFleetChanges checks one shard of a store that may lack it or have only part of it.
func (x *world) compareFleetChanges(shard placement.Shard, at pg.LSN) {
	x.t.Helper()
	q := x.randomQuery(at)
	q.Wanted = func(k placement.Chunk) bool { return placement.ShardOf(k, x.opt.Shards) == shard }
	q.WholeChunks = x.rng.IntN(2) == 0
	from, _ := x.s.Since(testBranch, shard)
	err := x.sameChanges(q)
	switch answerable := x.s.Coverage(testBranch, shard).Owned && (q.WholeChunks || from <= q.After); {
	case err == nil:
	case errors.Is(err, ErrBelowHorizon) && !x.retained(q.After, at):
	case answerable || !errors.Is(err, ErrNotHere):
		x.t.Fatalf("changes of shard %d in (%s, %s]: %v", shard, q.After, at, err)
	}
}

// The stored lists narrow a search to the blocks near its range, also across the boundary of two objects. Where a restart
// of the writer left a hole, the search scans. Both ways give the same blocks.
func TestChangedBlocksUsesLists(t *testing.T) {
	const blocks, spacing = 2000, 64
	const start = blocklist.ObjectBytes - blocks/2*spacing
	opt := testOptions(vfs.NewMem())
	s := mustOpen(t, opt)
	defer s.Close()
	file := pg.RelFileLocator{Spc: pg.DefaultTablespace, DB: 5, Rel: 16384}
	lsn := func(block uint32) pg.LSN { return start + pg.LSN(block)*spacing }
	for _, part := range [][2]uint32{{0, 1500}, {1500, blocks}} {
		w := mustWriter(t, s, testBranch)
		for block := part[0]; block < part[1]; block++ {
			key := pg.PageKey{RelFileLocator: file, Block: block}
			if err := w.Delta(key, lsn(block), Origin{}, BaseInit, make([]byte, 8)); err != nil {
				t.Fatal(err)
			}
		}
		if err := w.Commit(Progress{Start: start, Consistent: start, Readable: lsn(part[1] - 1), Resume: lsn(part[1] - 1)}); err != nil {
			t.Fatal(err)
		}
		w.Close()
	}
	for after, listed := range map[uint32]bool{100: true, 950: true, 1450: false, 1700: true, 1899: false} {
		q := ChangeQuery{Branch: testBranch, After: lsn(after), At: lsn(after + 100)}
		var got []uint32
		if err := s.ChangedBlocks(t.Context(), q, func(_ pg.RelFileLocator, first pg.BlockNumber, n uint32) error {
			for i := range n {
				got = append(got, first+i)
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		slices.Sort(got)
		if got = slices.Compact(got); len(got) != 100 || got[0] != after+1 || got[99] != after+100 {
			t.Errorf("after block %d: got %v", after, got)
		}

		x := changeSearch{ChangeQuery: q, ctx: t.Context(), s: s, blocks: map[placement.Chunk]uint32{}}
		if err := errors.Join(x.open(s.branch(testBranch)), x.findChunks()); err != nil {
			t.Fatal(err)
		}
		u, err := x.listed(x.parts[0])
		x.close()
		if err != nil || (u != nil) != listed {
			t.Fatalf("after block %d: got the lists %v, %v", after, u, err)
		}
		if listed {
			if n := len(slices.Collect(u.Blocks(file.Rel, 0, blocks))); n > 100+2*int(opt.testListStep)/spacing {
				t.Errorf("after block %d: %d blocks are looked up", after, n)
			}
		}
	}
}

// A long range that ends in the newest WAL is scanned only there.
func TestChangedBlocksUpToNow(t *testing.T) {
	const blocks, first = 2000, 100
	opt := testOptions(vfs.NewMem())
	opt.MemtableBytes, opt.testBlockSize, opt.testListStep = 8<<20, 1, 8<<20
	s, w := openWriter(t, opt)
	lsn := func(block uint32) pg.LSN { return pg.LSN(block+1) << 18 }
	var err error
	for block := range uint32(blocks) {
		err = errors.Join(err, w.Delta(testPage(5, block), lsn(block), Origin{}, BaseInit, make([]byte, 8)))
	}
	end := lsn(blocks - 1)
	err = errors.Join(err, w.Commit(Progress{Start: lsn(0), Consistent: lsn(0), Readable: end, Resume: end}), s.Flush())
	q := ChangeQuery{Branch: testBranch, After: lsn(first - 1), At: end, Files: []pg.RelFileLocator{testPage(5, 0).RelFileLocator}}
	got, before := make([]bool, blocks), s.Stats()
	err = errors.Join(err, s.ChangedBlocks(t.Context(), q, func(_ pg.RelFileLocator, block pg.BlockNumber, _ uint32) error {
		got[block] = true
		return nil
	}))
	if err != nil || slices.Contains(got[first:], false) || slices.Contains(got[:first/2], true) {
		t.Errorf("got %v, %v; want the blocks from %d on", got, err, first)
	}
	if loaded := s.Stats().CacheMisses - before.CacheMisses; loaded > blocks/4 {
		t.Errorf("the search loaded %d table blocks", loaded)
	}
}

// The lists of a long range know only the numbers of files, which the copies of a template share.
func TestChangedBlocksOfFilesWithOneNumber(t *testing.T) {
	const blocks, quiet, busy = 1000, 5, 6
	opt := testOptions(vfs.NewMem())
	opt.MemtableBytes, opt.testListStep = 8<<20, 1<<20
	s, w := openWriter(t, opt)
	lsn := func(i uint32) pg.LSN { return pg.LSN(i+1) << 16 }
	for i := range uint32(2 * blocks) {
		if err := w.Delta(testPage(quiet+i/blocks, i%blocks), lsn(i), Origin{}, BaseInit, make([]byte, 8)); err != nil {
			t.Fatal(err)
		}
	}
	end := lsn(2*blocks - 1)
	if err := w.Commit(Progress{Start: lsn(0), Consistent: lsn(0), Readable: end, Resume: end}); err != nil {
		t.Fatal(err)
	}
	files := []pg.RelFileLocator{testPage(quiet, 0).RelFileLocator, testPage(busy, 0).RelFileLocator}
	q := ChangeQuery{Branch: testBranch, After: lsn(blocks), At: lsn(blocks) + 2*longRange, Files: files}
	listed := map[pg.Oid]uint32{}
	err := s.ChangedBlocks(t.Context(), q, func(file pg.RelFileLocator, _ pg.BlockNumber, n uint32) error {
		listed[file.DB] += n
		return nil
	})
	if err != nil || listed[quiet] != 0 || listed[busy] == 0 {
		t.Errorf("blocks by database: %v, %v", listed, err)
	}
}
