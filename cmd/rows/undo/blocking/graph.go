package blocking

import (
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/wal/pg"
)

// This file has Judge. It first goes through the written rows, and records for each transaction what it did and whether
// it has a conflict. It then visits the transactions from the newest to the oldest. One that stays leaves its writes in
// state that it shares with the older ones, which find there whether they are blocked: in a sharedRow for each row
// (rows.go), and in the keyState for unique and foreign keys (keys.go).
//
// A write's Old is nil for an insertion, and its New for a deletion.

// Verdicts are those on the selected transactions. The lists are in commit order.
type Verdicts struct {
	// Staying are the transactions that have a conflict, and those that they block. It is not empty if a row is in conflict.
	Staying []pg.TransactionID
	// Split are those that changed a row in conflict, and of which something else is undone.
	Split []pg.TransactionID
	// Rows estimates how many rows the undo of the others writes: those whose last selected writer does not stay.
	Rows int64

	Tally Tally
}

// Judge returns the verdicts on some transactions, which are in commit order. read must call its argument for the rows that
// they wrote. A row of the findings that it omits counts as the work of the transaction in its ID.
func Judge(xids []pg.TransactionID, f *Findings, read func(func(rowchange.WrittenRow)) error) (Verdicts, error) {
	g := &graph{
		findings:     f,
		tally:        Tally{},
		transactions: map[pg.TransactionID]*transaction{},
		added:        map[rowchange.RowID]bool{},
		keys:         keyState{values: map[value]occupancy{}, children: map[value]int{}},
	}
	if err := read(g.addRow); err != nil {
		return Verdicts{}, err
	}
	for id, verdict := range f.Rows {
		if !g.added[id] {
			const affected = true // its only known writer answers for any conflict
			g.transaction(id.XID).charge(verdict, affected)
		}
	}

	v := Verdicts{Tally: g.tally}
	for _, xid := range slices.Backward(xids) {
		if f.AlreadyUndone[xid] {
			continue
		}
		t := g.transaction(xid)
		if t.hasSkippedRow && (t.hasWrittenRow || f.HasRestoredObjects[xid]) {
			v.Split = append(v.Split, xid)
		}
		if t.hasConflict || g.blocked(t) {
			v.Staying = append(v.Staying, xid)
			g.keep(t)
		}
	}
	slices.Reverse(v.Staying)
	slices.Reverse(v.Split)
	if len(v.Staying) == 0 {
		v.Staying = lastWriters(xids, f)
	}
	v.Rows = countRemaining(f, v.Staying)
	return v, nil
}

// countRemaining counts the rows of the findings that none of some transactions wrote last.
func countRemaining(f *Findings, staying []pg.TransactionID) (rows int64) {
	stays := map[pg.TransactionID]bool{}
	for _, xid := range staying {
		stays[xid] = true
	}
	for id := range f.Rows {
		if !stays[id.XID] {
			rows++
		}
	}
	return rows
}

// lastWriters returns the transactions that last wrote the rows in conflict. They answer for conflicts that no change of a
// value explains, or that refute the claim of an earlier undo.
func lastWriters(xids []pg.TransactionID, f *Findings) []pg.TransactionID {
	last := map[pg.TransactionID]bool{}
	for id, verdict := range f.Rows {
		if verdict.Conflict != NoConflict {
			last[id.XID] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(xids), func(xid pg.TransactionID) bool { return !last[xid] })
}

// graph connects transactions through the rows and keys that they share.
type graph struct {
	findings     *Findings
	transactions map[pg.TransactionID]*transaction
	added        map[rowchange.RowID]bool // the entries of findings.Rows that addRow has seen
	keys         keyState                 // as the transactions that have been kept so far leave them
	tally        Tally
}

// transaction is what one selected transaction did.
type transaction struct {
	hasWrittenRow bool // it changed a row that the undo writes
	hasSkippedRow bool // it changed a row in conflict
	hasConflict   bool // and its own change of such a row cannot be reverted

	writes []rowWrite // of the rows that have several writes
	keys   keyChanges
}

func (g *graph) transaction(xid pg.TransactionID) *transaction {
	if g.transactions[xid] == nil {
		g.transactions[xid] = &transaction{}
	}
	return g.transactions[xid]
}

// charge records that the transaction changed a row. affected says that a conflict of the row concerns this change.
func (t *transaction) charge(v Verdict, affected bool) {
	if v.Conflict == NoConflict {
		t.hasWrittenRow = true
		return
	}
	t.hasSkippedRow = true
	t.hasConflict = t.hasConflict || affected
}

// addRow connects the writers of a row. There are four cases:
//
//   - The row is among the findings. Its writers get its verdict, and may block each other.
//   - Its updates cancel each other. They no longer do if one stays, so the writers may block each other.
//   - It was inserted and deleted. It is gone if the deletion stays, so only its keys count.
//   - It has a net change that the undo leaves alone, for example because of --where. It does not count.
func (g *graph) addRow(row rowchange.WrittenRow) {
	g.tally.add(row)
	before := row.Writes[0].Old
	after := row.Writes[len(row.Writes)-1].New
	verdict, found := g.findings.Rows[row.ID]
	switch {
	case found:
		g.added[row.ID] = true
		g.addVerdict(row, verdict)
		g.addWrites(row)
		g.addKeys(row)
	case !g.findings.SelectsAll(row.Table):
	case compare(row.Table, before, after).changesNothing():
		g.addWrites(row)
		g.addKeys(row)
	case before == nil && after == nil:
		g.addKeys(row)
	}
}

// addVerdict charges the verdict on a row to the selected transactions that changed it. Two conflicts are special:
//
//   - Updated concerns only the changes before the other transaction's write. If A, another and B updated the row in
//     that order, A has a conflict, but B can be undone alone.
//   - Duplicate means that another row holds a unique value that this one gave up. All values that it gave up are
//     recorded as taken, which blocks every transaction that released one of them, in whichever row.
func (g *graph) addVerdict(row rowchange.WrittenRow, verdict Verdict) {
	affected := true
	for _, w := range row.Writes {
		switch {
		case !w.Selected && verdict.Conflict == Updated && w.XID == verdict.Writer:
			affected = false
		case w.Selected && !compare(row.Table, w.Old, w.New).changesNothing():
			g.transaction(w.XID).charge(verdict, affected)
		}
	}
	if verdict.Conflict == Duplicate {
		var net keyChanges
		net.add(g.findings, row.Table, rowchange.Write{Old: row.Writes[0].Old, New: row.Writes[len(row.Writes)-1].New})
		g.keys.keep(&keyChanges{taken: net.released})
	}
}

// addWrites gives the selected writers of a row one sharedRow. It ignores DDL: a copy of a row in a rewritten table is
// in nobody's way, and a dropped column gets its values back whatever was written to the others.
func (g *graph) addWrites(row rowchange.WrittenRow) {
	if len(row.Writes) == 1 {
		return
	}
	shared := newSharedRow(g.findings, row.Table)
	for _, w := range row.Writes {
		if w.Selected && !w.ByDDL {
			write := compare(row.Table, w.Old, w.New)
			write.row = shared
			t := g.transaction(w.XID)
			t.writes = append(t.writes, write)
		}
	}
}

// addKeys records what the selected writes of a row did to unique and foreign keys.
func (g *graph) addKeys(row rowchange.WrittenRow) {
	for _, w := range row.Writes {
		if w.Selected && !w.ByDDL {
			g.transaction(w.XID).keys.add(g.findings, row.Table, w)
		}
	}
}

// blocked reports whether the transactions that have been kept so far block an older one.
func (g *graph) blocked(t *transaction) bool {
	return g.keys.blocks(&t.keys) || slices.ContainsFunc(t.writes, func(w rowWrite) bool { return w.blocked(g.findings.Merge) })
}

// keep records that a transaction stays.
func (g *graph) keep(t *transaction) {
	g.keys.keep(&t.keys)
	for _, w := range t.writes {
		w.keep()
	}
}
