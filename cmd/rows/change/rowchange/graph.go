package rowchange

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"math"
	"os"
	"slices"

	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/timeline"
	"everpage/cmd/rows/spoolfile"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file collects the versions of the rows that a set changed in one tree, in these steps:
//
//  1. readSelected reads the versions that members wrote or removed.
//  2. readBetween adds those that other transactions wrote between two members' changes of a row.
//  3. linkUpdates connects versions along their chains, and netlinks.go across rewrites and moves.
//  4. netrows.go turns each list of versions into one Change.
//
// If members X and Y update a row, and another transaction does so between them, the list is: the original, X's version,
// the other's, and Y's.

// versionGraph has the versions of the rows that a set changed in one partition tree. Each row is a linked list. The
// tuples themselves are in a temporary file. The netting supplies the set, the filter and the report, which all trees
// share.
type versionGraph struct {
	*netting
	values       *valueReader
	root         pg.Oid
	top          netTable // the root, if it is partitioned
	files        []*heapFile
	commits      map[pg.LSN]*commitRef // by the ends of their records
	membersRange mvcc.Range            // from the start of the first selected commit that changed the tree to the end of the last
	spool        *os.File
	size         int64 // of spool
}

// commitRef is a commit that versions refer to. A graph has one for each, so they are compared as pointers.
type commitRef struct {
	mvcc.Commit
	label     undomark.Label
	standing  undomark.Label // label, without the undos that were taken back
	selected  bool
	movedRows bool // it is not selected, and moved rows to other partitions
}

func (c *commitRef) isSelected() bool { return c != nil && c.selected }

// heapFile is a file while it held the rows of a table.
type heapFile struct {
	timeline.Definitions
	table                     *netTable
	assignedBy, releasedBy    *commitRef       // the commits at which the table got and lost the file; nil at the ends of the span
	columnDrops               []*commitRef     // the members that dropped columns, if the filter asks for their values
	rebuildInto, rebuildOutOf pageread.Rebuild // how rows passed through those two commits; set by examineRebuilds
	blocks                    map[pg.BlockNumber]*heapBlock
}

// heapBlock has the versions that were found in one block, sorted by item and xmin.
type heapBlock struct {
	file     *heapFile
	number   pg.BlockNumber
	complete bool  // it was read throughout the span, and has the versions of other transactions too
	offset   int64 // in the spool
	versions []rowVersion
}

// rowVersion is a committed tuple.
type rowVersion struct {
	block          *heapBlock
	next           *rowVersion // the next version of the same row, once it is linked
	born, died     *commitRef  // nil before the span, and if not known
	lastSeen       pg.LSN      // the last position at which a read found it; a later death is not known
	xmin, updater  pg.TransactionID
	ctid           heap.TID
	offset         uint32 // in the block's part of the spool
	size           uint16
	item           pg.OffsetNumber
	link           rowlife.Link // to next
	hasPredecessor bool         // it is the next of another
}

func (v *rowVersion) tid() heap.TID { return heap.TID{Block: v.block.number, Item: v.item} }

// updated reports whether it was replaced by a version in the same file, to which ctid points.
func (v *rowVersion) updated() bool {
	return v.died != nil && v.ctid != v.tid() && v.ctid.Item <= mvcc.MaxItems
}

// mayHaveDiedUnseen reports whether it was alive when it was last seen, which was before an LSN.
func (v *rowVersion) mayHaveDiedUnseen(by pg.LSN) bool { return v.died == nil && v.lastSeen < by }

// transient reports whether one transaction wrote and removed it.
func (v *rowVersion) transient() bool { return v.born != nil && v.born == v.died }

// survives reports whether it is visible both before and after a commit at which its block was read.
func (v *rowVersion) survives(c *commitRef) bool {
	bornBefore := v.born == nil || v.born.End < c.End
	if v.died == nil {
		return bornBefore && v.lastSeen >= c.End
	}
	return bornBefore && v.died.End > c.End
}

// losesColumn reports whether a member dropped a column while this version was the current one.
func (v *rowVersion) losesColumn() bool {
	return slices.ContainsFunc(v.block.file.columnDrops, v.survives)
}

func compareVersions(a, b rowVersion) int {
	return cmp.Or(cmp.Compare(a.item, b.item), cmp.Compare(a.xmin, b.xmin))
}

// find returns a version that has been read, or nil. It needs the xmin, because items are reused.
func (f *heapFile) find(tid heap.TID, xmin pg.TransactionID) *rowVersion {
	if b := f.blocks[tid.Block]; b != nil {
		if i, ok := slices.BinarySearchFunc(b.versions, rowVersion{item: tid.Item, xmin: xmin}, compareVersions); ok {
			return &b.versions[i]
		}
	}
	return nil
}

// versionsIn yields the versions that are not transient, in physical order.
func versionsIn(files ...*heapFile) iter.Seq[*rowVersion] {
	return func(yield func(*rowVersion) bool) {
		for _, f := range files {
			for _, number := range slices.Sorted(maps.Keys(f.blocks)) {
				versions := f.blocks[number].versions
				for i := range versions {
					if !versions[i].transient() && !yield(&versions[i]) {
						return
					}
				}
			}
		}
	}
}

// tree emits the changes of one table, or of the partitions of one tree.
func (n *netting) tree(ctx context.Context, values *valueReader, root pg.Oid, tables []timeline.Definitions) (err error) {
	g := &versionGraph{netting: n, values: values, root: root, commits: map[pg.LSN]*commitRef{}, membersRange: mvcc.Range{After: math.MaxUint64}}
	if g.spool, err = spoolfile.Create(); err != nil {
		return err
	}
	defer g.spool.Close()
	for _, list := range tables {
		table := &netTable{Definitions: list, transient: n.transientColumns(list)}
		for _, part := range list.ByFile() {
			f := &heapFile{Definitions: part, table: table, assignedBy: g.commit(part[0].Began), releasedBy: g.commit(part.Last().Ended)}
			f.blocks = map[pg.BlockNumber]*heapBlock{}
			for i, d := range part[1:] {
				// part[i] is the definition before d.
				if c := g.commit(d.Began); c.selected && n.IncludeDroppedValues && part[i].LosesColumn(d) {
					f.columnDrops = append(f.columnDrops, c)
				}
			}
			if part[0].Kind != pageread.PartitionedTable && pageread.WhyUnreadable(part[0].Relation) == "" {
				g.files = append(g.files, f)
			}
		}
	}
	for _, step := range []func(context.Context) error{g.readSelected, g.readBetween, g.linkUpdates, g.examineRebuilds, g.linkKeys, g.emitRows} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// commit returns the graph's reference to a commit, or nil for the zero commit. A member's commit extends g.membersRange.
func (g *versionGraph) commit(c mvcc.Commit) *commitRef {
	ref := g.commits[c.End]
	if ref == nil && inSpan(c) {
		ref = &commitRef{Commit: c, label: g.Undos.Label(c), selected: g.set.Contains(c.XID)}
		ref.standing = g.Undos.WithoutTakenBack(ref.label)
		g.commits[c.End] = ref
		if ref.selected {
			g.membersRange = mvcc.Range{After: min(g.membersRange.After, c.Start), Until: max(g.membersRange.Until, c.End)}
		}
	}
	return ref
}

// readSelected reads the versions that members wrote or removed, from the pages as they were around their commits.
//
// For each file, it groups the members that may have written it into windows, and finds the blocks that changed there
// and the positions at which to read each (window.go). A member that created or replaced the file, or dropped a column,
// affects rows whose headers do not name it. For such a member, every tuple of every block is examined.
func (g *versionGraph) readSelected(ctx context.Context) error {
	for _, f := range g.files {
		file, extent, whole := f.Last().File, f.Extent(), false
		members := g.writersOf(file.DB, file.Rel)
		for _, c := range append([]*commitRef{f.assignedBy, f.releasedBy}, f.columnDrops...) {
			if c.isSelected() {
				members = slices.DeleteFunc(members, func(t *Transaction) bool { return t.End == c.End })
				members = append(members, &Transaction{WritesAfter: allBlocks, Start: c.Start, End: c.End})
				whole = true
			}
		}
		ranges := map[pg.BlockNumber][]mvcc.Range{}
		for _, w := range windows(inCommitOrder(members)) {
			if w.After, w.Until = max(w.After, extent.After), min(w.Until, extent.Until); w.After > w.Until {
				continue
			}
			blocks, err := g.values.Blocks(ctx, file, w.since, w.Range)
			if err != nil {
				return err
			}
			points, err := w.readPoints(ctx, g.source.Pages, g.set, file, blocks)
			if err != nil {
				return err
			}
			for i, b := range blocks {
				// No member wrote this block.
				if points[i] == nil {
					continue
				}
				// After wraparound, only a read at the start tells a frozen tuple from a new one with its xmin.
				if ranges[b] == nil && points[i][0].After > extent.After && g.after.Counters.NextXID >= 1<<31 {
					ranges[b] = []mvcc.Range{{After: extent.After, Until: extent.After}}
				}
				ranges[b] = append(ranges[b], points[i]...)
			}
		}
		err := g.read(ctx, f, slices.Sorted(maps.Keys(ranges)), ranges, func(v *mvcc.Version) bool {
			// A multixact may hide a member as the updater, so such a tuple stays relevant.
			return !whole && !g.set.Contains(v.Xmin()) && !g.set.Contains(v.Xmax()) && v.Infomask()&heap.XmaxIsMulti == 0
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// read replaces the versions of some blocks. If ranges is nil, it reads the blocks completely. Otherwise it keeps what
// members changed, and does not look up the transactions of irrelevant tuples.
func (g *versionGraph) read(ctx context.Context, f *heapFile, blocks []pg.BlockNumber,
	ranges map[pg.BlockNumber][]mvcc.Range, irrelevant func(*mvcc.Version) bool) error {
	extent, reported := f.Extent(), 0
	for _, number := range blocks {
		f.blocks[number] = &heapBlock{file: f, number: number, complete: ranges == nil}
	}
	g.expectPages(len(blocks))
	return mvcc.ScanVersions(ctx, g.values.Lineage, f.Last().File, blocks, func(b pg.BlockNumber) []mvcc.Range {
		if ranges == nil {
			return []mvcc.Range{extent}
		}
		return ranges[b]
	}, nil, func(found []*mvcc.Version, done int) (err error) {
		if ranges != nil {
			found = slices.DeleteFunc(found, irrelevant)
		}
		if found, err = g.values.Resolve(ctx, extent, found); err != nil {
			return err
		}
		var data []byte
		for _, t := range found {
			b := f.blocks[t.TID.Block]
			v := rowVersion{block: b, born: cmp.Or(g.commit(t.Born), f.assignedBy), died: g.commit(t.Died), lastSeen: t.Seen,
				xmin: t.Xmin(), updater: t.Updater, ctid: t.Ctid(), item: t.TID.Item, size: uint16(len(t.Tuple.Tuple))}
			// A version that lasts to the end of its file dies with the file, and has no successor in it.
			if v.died == nil && t.Seen == extent.Until {
				v.died, v.ctid = f.releasedBy, t.TID
			}
			// A complete block also keeps what other transactions wrote in the span, through which a chain may lead.
			wanted := v.born.isSelected() || v.died.isSelected() || v.losesColumn() || (b.complete && v.born != nil)
			if !wanted || t.Seen < t.Born.End { // a speculative insertion may vanish before its transaction commits
				continue
			}
			if b.versions == nil {
				b.offset = g.size + int64(len(data))
			}
			v.offset = uint32(g.size + int64(len(data)) - b.offset)
			b.versions, data = append(b.versions, v), append(data, t.Tuple.Tuple...)
		}
		for _, number := range blocks[reported:done] {
			b := f.blocks[number]
			b.versions = slices.Clone(b.versions) // without spare capacity
			slices.SortFunc(b.versions, compareVersions)
		}
		g.finishPages(done - reported)
		reported = done
		g.size += int64(len(data))
		// The table lasts to the end of the span, so the clone there will print its rows. Start it while reading goes
		// on.
		if len(data) > 0 && !inSpan(f.table.Last().Ended) {
			g.clones.Launch(ctx, g.values.After.LSN)
		}
		if _, err := g.spool.Write(data); err != nil {
			return fmt.Errorf("could not write rows to a temporary file (TMPDIR selects the directory): %w", err)
		}
		return nil
	})
}

// readBetween reads the versions through which other transactions may have passed a row from one member to another.
//
// Such a path ends in a version that another transaction wrote and a member changed. The horizon is the last commit
// that wrote such a version, so no path needs to be followed beyond it. A row can travel in three ways:
//
//   - By updates within a file. The chains are followed from the members' versions.
//   - By another transaction's rewrite of the table. No pointer leads to the copies, so readFile searches the new file.
//   - By a move to another partition. No pointer leads there either, so readFile searches all files of the tree.
func (g *versionGraph) readBetween(ctx context.Context) error {
	var horizon pg.LSN // the last commit of another transaction whose version a member changed
	for v := range versionsIn(g.files...) {
		g.sawWrittenTuples = true
		writtenByOther := v.born != nil && !v.born.selected
		if writtenByOther && (v.died.isSelected() || v.losesColumn()) {
			horizon = max(horizon, v.born.End)
		}
	}
	var written *netTable // by a member, in an earlier file
	for _, f := range g.files {
		if written == f.table && !f.assignedBy.selected && f.assignedBy.End <= horizon { // it may have copies of the rows
			if err := g.readFile(ctx, f, horizon); err != nil {
				return err
			}
			continue
		}
		var open []pageread.TupleID
		for v := range versionsIn(f) {
			if (v.born.isSelected() && v.born.End < horizon) || v.losesColumn() {
				written = f.table
				removedByOther := v.died != nil && !v.died.selected
				if removedByOther || v.mayHaveDiedUnseen(horizon) {
					open = append(open, pageread.TupleID{TID: v.tid(), Xmin: v.xmin})
				}
			}
		}
		if err := g.follow(ctx, f, open, horizon); err != nil {
			return err
		}
	}
	if !g.markMoves(horizon) {
		return nil
	}
	for _, f := range g.files { // t_ctid does not tell where a row went
		if err := g.readFile(ctx, f, horizon); err != nil {
			return err
		}
	}
	g.markMoves(horizon)
	return nil
}

// markMoves sets commitRef.movedRows up to the horizon, and reports whether it found any. It skips the rows without a key,
// which cannot be recognized in another partition.
func (g *versionGraph) markMoves(horizon pg.LSN) (found bool) {
	for v := range versionsIn(g.files...) {
		removedByOther := v.died != nil && !v.died.selected && v.died.End <= horizon
		if removedByOther && v.movedAway() && v.block.file.Last().Key != nil {
			v.died.movedRows = true
			found = true
		}
	}
	return found
}

// readFile completely reads the changed blocks of a file, or all if rows may pass through it without being written.
func (g *versionGraph) readFile(ctx context.Context, f *heapFile, horizon pg.LSN) (err error) {
	since := f.Extent().After
	if f.assignedBy == nil {
		since, err = pageread.Since(ctx, g.source.Pages, g.values.Before, g.values.After.At)
	} else if f.releasedBy != nil && f.releasedBy.End <= horizon {
		since = allBlocks
	}
	if err != nil {
		return err
	}
	blocks, err := g.values.Blocks(ctx, f.Last().File, since, f.Extent())
	if err != nil {
		return err
	}
	return g.readCompletely(ctx, f, blocks)
}

// readCompletely reads all versions that some blocks had while the table had the file.
func (g *versionGraph) readCompletely(ctx context.Context, f *heapFile, blocks []pg.BlockNumber) error {
	return g.read(ctx, f, blocks, nil, nil)
}

// follow reads the blocks through which the update chains of some versions lead, up to a member or the horizon.
//
// Each round advances every chain through the versions that are known. If it stops at an unknown version, or at one
// that may have died after it was last seen, that block is read completely for the next round.
func (g *versionGraph) follow(ctx context.Context, f *heapFile, open []pageread.TupleID, horizon pg.LSN) error {
	for len(open) > 0 {
		missing, rest := map[pg.BlockNumber]bool{}, open[:0]
		for _, id := range open {
			v := f.find(id.TID, id.Xmin)
			for v != nil && v.updated() && !v.died.selected && v.died.End <= horizon {
				id = pageread.TupleID{TID: v.ctid, Xmin: v.updater}
				v = f.find(id.TID, id.Xmin)
			}
			b := f.blocks[id.TID.Block]
			completelyRead := b != nil && b.complete
			if !completelyRead && (v == nil || v.mayHaveDiedUnseen(horizon)) {
				missing[id.TID.Block] = true
				rest = append(rest, id)
			}
		}
		if err := g.readCompletely(ctx, f, slices.Sorted(maps.Keys(missing))); err != nil {
			return err
		}
		open = rest
	}
	return nil
}

// linkUpdates links the versions along t_ctid, past the transient ones.
func (g *versionGraph) linkUpdates(context.Context) error {
	for v := range versionsIn(g.files...) {
		for v.next == nil && v.updated() {
			next := v.block.file.find(v.ctid, v.updater)
			// All versions that members wrote have been read. Those of other transactions were read only as far as
			// needed.
			if next == nil && v.died.selected {
				return fmt.Errorf("the update chain of tuple %s is %w at %s", v.tid(), mvcc.ErrDamaged, v.died.End)
			} else if next == nil {
				break
			}
			if !next.transient() {
				v.linkTo(next, rowlife.Chained())
				break
			}
			// Take over the transient version's pointer. If that version was deleted, v counts as deleted too.
			v.ctid, v.updater = next.ctid, next.updater
			if next.ctid == next.tid() {
				v.ctid = v.tid()
			}
		}
	}
	return nil
}
