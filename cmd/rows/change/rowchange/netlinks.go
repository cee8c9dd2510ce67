package rowchange

import (
	"cmp"
	"context"
	"crypto/sha256"
	"hash/maphash"
	"slices"

	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/spoolfile"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file links the versions of a graph (graph.go) that no update chain connects. A chain breaks where a row is
// copied into a new file, which is called a rebuild, where it moves to another partition, and where it is deleted and
// inserted again. Each break leaves two loose ends: a removed version without a successor, and an added one without a
// predecessor.
//
// linkKeys sorts the loose ends by key, and package rowlife decides which pairs are one row. For example, if member X
// updates a row, another transaction runs CLUSTER, and member Y updates the copy, X's version is linked to the copy.

// looseEnd is a version that no update chain continues, or that none leads to.
type looseEnd struct {
	key     [15]byte // a hash of the columns that identify the row
	side    int8     // earlier for the end of a chain, later for a beginning
	values  uint64   // a hash of the columns that exist throughout
	version *rowVersion
}

func (e looseEnd) isRemoval() bool { return side(e.side) == earlier }

// commit returns the commit that removed or added the version.
func (e looseEnd) commit() *commitRef {
	if e.isRemoval() {
		return e.version.died
	}
	return e.version.born
}

// looseEnds yields the loose ends that members made, or that other commits made by moving rows or replacing a table's
// file.
func (g *versionGraph) looseEnds(yield func(looseEnd) bool) {
	breaksChains := func(c, fileChange *commitRef) bool { return c != nil && (c.selected || c.movedRows || c == fileChange) }
	for v := range versionsIn(g.files...) {
		f := v.block.file
		endsChain := v.next == nil && breaksChains(v.died, f.releasedBy)
		if endsChain && !yield(looseEnd{side: int8(earlier), version: v}) {
			return
		}
		beginsChain := !v.hasPredecessor && breaksChains(v.born, f.assignedBy)
		if beginsChain && !yield(looseEnd{side: int8(later), version: v}) {
			return
		}
	}
}

// examineRebuilds reads the evidence for each change of file that a version of the graph reaches.
func (g *versionGraph) examineRebuilds(ctx context.Context) error {
	if g.membersRange.Until == 0 { // no member changed the tree
		return nil
	}
	for i := 1; i < len(g.files); i++ {
		old, next := g.files[i-1], g.files[i]
		if old.table != next.table || old.releasedBy != next.assignedBy || len(old.blocks) == 0 || len(next.blocks) == 0 {
			continue
		}
		if err := g.describe(ctx, old.table); err != nil {
			return err
		}
		pair := relationPair{old: old.Last().Relation, new: next.Definitions[0].Relation}
		rebuild, err := g.examineRebuild(ctx, old.releasedBy.Commit, pair, old.table.described)
		if err != nil {
			return err
		}
		old.rebuildOutOf = *rebuild
		next.rebuildInto = *rebuild
	}
	return nil
}

// linkKeys links the versions that have the same key, or without a key, the same values.
func (g *versionGraph) linkKeys(ctx context.Context) error {
	// An addition before the first removal has no partner, nor has a removal after the last addition. Skipping those
	// saves printing them, so a set that only deletes prints nothing here.
	firstRemoved, lastAdded := g.after.LSN+1, pg.LSN(0)
	for e := range g.looseEnds {
		if e.isRemoval() {
			firstRemoved = min(firstRemoved, e.commit().End)
		} else {
			lastAdded = max(lastAdded, e.commit().End)
		}
	}
	var ends []looseEnd
	var text []byte
	encode := func(row [][]byte, columns []int) []byte {
		text = text[:0]
		for _, i := range columns {
			text = spoolfile.AppendRecord(text, row[i:i+1])
		}
		return text
	}
	for e := range g.looseEnds {
		if e.commit().End < firstRemoved || e.commit().End > lastAdded {
			continue
		}
		// A removed version is visible at the start of its commit, and an added one at the end. ends is
		// complete after the flush.
		err := g.queuePrint(ctx, e.version, [...]pg.LSN{e.commit().Start, e.commit().End}[e.side], func(row [][]byte) error {
			table := e.version.block.file.table
			sum := sha256.Sum256(encode(row, table.identifyingColumns))
			copy(e.key[:], sum[:])
			e.values = maphash.Bytes(digestSeed, encode(row, table.lastingColumns))
			ends = append(ends, e)
			return nil
		})
		if err != nil {
			return err
		}
	}
	if err := g.values.flush(ctx); err != nil {
		return err
	}
	slices.SortFunc(ends, func(a, b looseEnd) int {
		if a.key != b.key {
			return slices.Compare(a.key[:], b.key[:])
		}
		return cmp.Or(cmp.Compare(a.commit().End, b.commit().End), cmp.Compare(a.side, b.side))
	})
	for start, i := 0, 1; i <= len(ends); i++ {
		if i == len(ends) || ends[i].key != ends[start].key {
			g.linkEqual(ends[start:i])
			start = i
		}
	}
	return nil
}

// linkEqual links the loose ends of one key, which are in commit order. A key is unique only within its table, so it
// connects partitions only if one commit moved just one row with it.
func (g *versionGraph) linkEqual(ends []looseEnd) {
	// Versions are paired within a scope. One member may bring back what another removed, but any other transaction can
	// continue only a row that it removed itself.
	type scope struct {
		table  *netTable
		commit *commitRef // nil for all members
	}
	removed := map[scope][]looseEnd{}
	var moved, added []*rowVersion // by the current commit
	for i, e := range ends {
		v, s := e.version, scope{table: e.version.block.file.table}
		if !e.commit().selected {
			s.commit = e.commit()
		}
		if e.isRemoval() {
			removed[s] = append(removed[s], e)
			if v.movedAway() {
				moved = append(moved, v)
			}
		} else if j := g.predecessor(removed[s], e); j >= 0 {
			removed[s][j].version.linkTo(v, decide(removed[s][j], e))
			removed[s] = slices.Delete(removed[s], j, j+1)
		} else {
			added = append(added, v)
		}
		if i == len(ends)-1 || ends[i+1].commit() != e.commit() {
			linkMove(moved, added)
			moved, added = nil, nil
		}
	}
}

// predecessor returns the index of the removed version that an added one continues, or -1. Rows that another transaction
// deleted are not continued, even if they return. Without Filter.Lives, members' versions are also paired by key alone.
//
// A row that was deleted and inserted with equal values is continued only between members that the same undos name, apart
// from those that were taken back. Without a key, very many rows can be equal, so only the latest maxTried are considered.
func (g *versionGraph) predecessor(removed []looseEnd, added looseEnd) int {
	const maxTried = 16
	selected := added.commit().selected
	last := len(removed) - 1
	for i := last; i >= 0 && i > last-maxTried; i-- {
		link := decide(removed[i], added)
		mayReturn := selected && removed[i].commit().standing.Equal(added.commit().standing)
		// Continues means that they are one row, and Returned that it was deleted in between. next is set if linkMove
		// has already taken the version.
		if removed[i].version.next == nil && link.Continues() && (!link.Returned() || mayReturn) {
			return i
		}
	}
	if !g.Lives && selected && last >= 0 && removed[last].version.next == nil {
		return last
	}
	return -1
}

// decide links a removed and an added version of one table.
//
// The passage says how rows reached the new version's file: they were copied, cannot be traced, or were Removed, which
// also stands for an ordinary DELETE and INSERT. With Removed, only equal values continue a row. Untraced means that
// the row may live on under any key.
func decide(removed, added looseEnd) rowlife.Link {
	old, next := removed.version, added.version
	passage := rowlife.Removed
	if next.born == next.block.file.assignedBy {
		passage = next.block.file.rebuildInto.To(next.tid())
	}
	// The evidence of a rebuild holds only between its two files.
	rebuilt := old.died == next.born && old.block.file != next.block.file
	if !rebuilt && (old.mayLiveOn() || passage != rowlife.Removed) {
		return rowlife.Untraced()
	}
	return rowlife.Decide(passage, removed.values == added.values)
}

// linkMove links the two sides of a move between partitions, if a commit has exactly one candidate for each.
func linkMove(moved, added []*rowVersion) {
	if len(moved) != 1 || len(added) != 1 {
		return
	}
	if old, next := moved[0], added[0]; old.next == nil && old.table() != next.table() && sameColumns(old.table(), next.table()) {
		old.linkTo(next, rowlife.Chained())
	}
}

func (v *rowVersion) linkTo(next *rowVersion, link rowlife.Link) {
	v.next = next
	v.link = link
	next.hasPredecessor = true
}

func (v *rowVersion) movedAway() bool { return v.ctid.Item == heap.MovedPartitionsItem }

// mayLiveOn reports whether a removed version may have a successor that cannot be recognized. That is so if it moved to
// another partition, or died in a rebuild that cannot be traced or may have changed its key.
func (v *rowVersion) mayLiveOn() bool {
	f := v.block.file
	return v.movedAway() || (v.died == f.releasedBy && mayLiveOn(&f.rebuildOutOf, v.table()))
}
