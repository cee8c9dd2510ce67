package plan

import (
	"fmt"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/trace/rowpair"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// X empties a table, Y loads some of its rows again, and the undo of X inserts only the others. That older undo (see
// older.go) has a claim on the rows of Y: they are the original rows now, and the undo of Y must not delete them. This file
// finds the claims, by looking up what X deleted among what Y inserted, and applies them to the plan's rows.
//
// A search has two passes: addWritten collects the rows of Y, and addLost looks up those of X. Later, while the plan's
// own changes are read, confirm and applyClaim see each of them.

// claim says that an older undo may have counted an inserted row as the return of a deleted one.
type claim struct {
	undo *olderUndo
	// certain says that the rows are equal, and that the undo left nothing out. The row then stays. Otherwise it is a conflict.
	certain bool
	// confirmed says that no selected transaction has written the row after that undo.
	confirmed bool
}

// claims has the claim on each row, by the last version that the transactions wrote before the older undo.
type claims map[versionID]claim

type versionID struct {
	table tableID
	tid   heap.TID
	xmin  pg.TransactionID
}

func lastVersion(c *rowchange.Change) versionID {
	return versionID{idOf(c.Table), c.Last.TID, c.Last.Xmin}
}

// claimSearch finds the claims of one older undo.
type claimSearch struct {
	plan     *planner
	undo     *olderUndo
	file     *rowpair.File      // a temporary file with the inserted rows
	inserted []*rowpair.Rows    // by the selected transactions; one for each table
	updated  map[versionID]bool // those of them that were only updated

	lostFrom tableID          // the table whose deleted rows are being looked up
	indexes  []*rowpair.Index // of the rows that were inserted into it, or into a successor
}

func (p *planner) newClaimSearch(u *olderUndo) (*claimSearch, error) {
	file, err := rowpair.NewFile()
	return &claimSearch{plan: p, undo: u, file: file, updated: map[versionID]bool{}}, err
}

// addWritten takes a change of the selected transactions, and saves the row if it remained. An updated row is saved as if
// it had been inserted, since it may have got the values of a deleted one. The rows of a selected undo are ignored: they are
// always returns, and to remove them is why it was selected.
func (s *claimSearch) addWritten(c rowchange.Change) error {
	first, top := c.Steps[0], c.Table.Top()
	deleted := c.New == nil
	if deleted || top.Materialized || s.plan.Outline.Undos.Of(first.XID) != nil {
		return nil
	}
	if first.Kind == rowchange.Update {
		if len(top.Key) == 0 || s.undo.Covers(c.XID) {
			return nil
		}
		s.updated[lastVersion(&c)] = true
		c.Kind = rowchange.Insert
		c.Old = nil
		c.Steps = c.Steps[len(c.Steps)-1:]
	}
	if n := len(s.inserted); n == 0 || idOf(s.inserted[n-1].Table) != idOf(top) {
		s.inserted = append(s.inserted, &rowpair.Rows{})
	}
	return s.inserted[len(s.inserted)-1].Add(s.file, c, s.undo.selectedBefore.Of(c.XID))
}

// addLost takes a change that the older undo reverted. If that is a deletion, it judges the inserted rows that match it.
func (s *claimSearch) addLost(lost rowchange.Change) error {
	if lost.Kind != rowchange.Delete {
		return nil
	}
	if err := s.indexFor(lost.Table.Top()); err != nil {
		return err
	}
	for _, index := range s.indexes {
		err := index.Find(lost, func(inserted rowchange.Change, link rowlife.Link) { s.judge(&inserted, link, index.Keyed) })
		if err != nil {
			return err
		}
	}
	return nil
}

// indexFor sets indexes for the deleted rows of a table.
func (s *claimSearch) indexFor(table *rowchange.Table) error {
	if s.lostFrom == idOf(table) {
		return nil
	}
	s.lostFrom = idOf(table)
	s.indexes = nil
	for _, rows := range s.inserted {
		namesake := rows.Table.DatabaseOID == table.DatabaseOID && rows.Table.String() == table.String()
		if idOf(rows.Table) != idOf(table) && !namesake {
			continue
		}
		index, err := rowpair.NewIndex(rows, table)
		if err != nil {
			return err
		}
		s.indexes = append(s.indexes, index)
	}
	return nil
}

// judge records the claim on an inserted row that matches a deleted one. link says whether they are the same row: it
// continues if they are, and breaks if they are not or if that is unknown. There is no claim in three cases:
//
//   - The row was only updated, and not into the deleted one.
//   - The table has no key, and is the one that lost the row. The older undo then did not count the row as back,
//     unless it named the insertion too.
//   - The row has differed ever since it was inserted, and the older undo left rows out. This was one of its conflicts.
func (s *claimSearch) judge(inserted *rowchange.Change, link rowlife.Link, keyed bool) {
	if s.updated[lastVersion(inserted)] && !link.Continues() {
		return
	}
	if !keyed && idOf(inserted.Table.Top()) == s.lostFrom && !s.undo.Covers(inserted.XID) {
		return
	}
	// XID is the last transaction that wrote the row, and At is the start of the first one's commit.
	updated := s.undo.selectedBefore.Of(inserted.XID).Start != inserted.Steps[0].At
	knownToDiffer := link.Breaks() && !link.Unknown()
	if knownToDiffer && !updated && !s.undo.Whole {
		return
	}
	if id := lastVersion(inserted); !s.plan.claims[id].certain {
		s.plan.claims[id] = claim{undo: s.undo, certain: link.Continues() && s.undo.Whole}
	}
}

// confirm sees each net change of all selected transactions. If that ends with the claimed version, none of them has
// written the row after the older undo.
func (all claims) confirm(c *rowchange.Change) {
	if found, ok := all[lastVersion(c)]; ok && c.Kind != rowchange.Delete {
		found.confirmed = true
		all[lastVersion(c)] = found
	}
}

// applyClaim keeps a claimed row as it is. It counts as undone if it was inserted and the claim is certain, and is in
// conflict otherwise.
func (s *spooler) applyClaim(r *resolved) {
	c, claimed := s.claims[lastVersion(r.change)]
	if !claimed || r.Kind == rowchange.Delete || (r.State != rowlife.Pending && r.State != rowlife.StoredAgain) {
		return
	}
	r.Writer = c.undo.XID
	if !c.certain || r.Kind == rowchange.Update {
		r.State = rowlife.ReliedOn
		return
	}
	r.State = rowlife.Undone
	s.note("some inserted rows stay in table %s: they equal deleted rows, which the undo in transaction %d counted as restored",
		s.current.Table, c.undo.XID)
}

// refuseRewrittenClaims fails if selected transactions have written a claimed row after the older undo. Its net change is
// then an insertion, or none at all, and does not tell how to restore the row as that undo left it.
func (p *planner) refuseRewrittenClaims() error {
	var last *olderUndo
	for _, c := range p.claims {
		if !c.confirmed && (last == nil || c.undo.End > last.End) {
			last = c.undo
		}
	}
	if last == nil {
		return nil
	}
	return fmt.Errorf("cannot undo %s together: the undo in transaction %d came between them, and may rely on rows that they inserted; "+
		"undo the transactions after it first, and then the others", p.Subject(), last.XID)
}
