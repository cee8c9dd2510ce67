package rowlife

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"everpage/cmd/rows/life/undomark"
	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// These tests run many undos with overlapping selections on one row, to whose columns transactions only add. That has one
// right result: each column is the sum of the additions that have not been undone.

type balances [2]int

func (b balances) values() (texts [][]byte, hashes []uint64) {
	for _, v := range b {
		texts = append(texts, []byte(strconv.Itoa(v)))
		hashes = append(hashes, uint64(v))
	}
	return texts, hashes
}

// posting is a transaction. Its xid is its index in account.log, plus one.
type posting struct {
	before, after balances
	undone        bool
	mark          *undomark.Mark // of an undo
	reverted      []*posting     // by this undo
}

type account struct {
	now    balances
	log    []*posting
	marks  undomark.Marks
	script string
}

func (a *account) post(after balances) *posting {
	p := &posting{before: a.now, after: after}
	a.log = append(a.log, p)
	a.now = after
	a.script += fmt.Sprintf("\n%d: %v", len(a.log), after)
	return p
}

// life returns the events from the first selected transaction on. If deleted is set, a selected deletion follows them.
func (a *account) life(selected []pg.TransactionID, deleted bool) (life []Event) {
	for xid := selected[0]; int(xid) <= len(a.log); xid++ {
		p := a.log[xid-1]
		c := commitOf(int(xid))
		e := Event{Label: a.marks.Label(c), Kind: Update, XID: xid, At: c.Start, Selected: slices.Contains(selected, xid)}
		e.Old, e.OldHashes = p.before.values()
		e.New, e.NewHashes = p.after.values()
		if xid > slices.Max(selected) && !deleted {
			e.Old, e.New = nil, nil
		}
		for i := range p.before {
			if p.before[i] != p.after[i] {
				e.Changed = append(e.Changed, i)
			}
		}
		if len(e.Changed) > 0 { // an undo does not write a row that needs no change
			life = append(life, e)
		}
	}
	if deleted {
		old, _ := a.now.values()
		life = append(life, Event{Kind: Delete, At: commitOf(len(a.log) + 1).Start, Selected: true, Old: old})
	}
	return life
}

// reliedOn stands in for package plan. It reports whether a reversal depends on an event that a standing undo names
// together with an older, unselected transaction.
func reliedOn(life []Event, r Reversal) bool {
	return slices.ContainsFunc(life, func(e Event) bool {
		isOlder := func(xid pg.TransactionID) bool {
			return xid < e.XID && !slices.ContainsFunc(life, func(other Event) bool { return other.Selected && other.XID == xid })
		}
		namesOlder := func(m *undomark.Mark) bool { return m.Standing && slices.ContainsFunc(m.Undoes, isOlder) }
		return e.Selected && r.DependsOn(e.At) && slices.ContainsFunc(e.UndoneBy, namesOlder)
	})
}

// result returns the row after an undo. ok is false if that reports a conflict or an unreverted column.
func (a *account) result(t *testing.T, life []Event, addBack bool) (row balances, ok bool) {
	r := Fold(life, []Column{{Counter: addBack}, {Counter: addBack}}, true)
	if reliedOn(life, r) || r.ReportedEarlier != nil {
		return row, false
	}
	if !r.NeedsUndo() {
		return a.now, true
	}
	if r.State != Pending || r.Unrevertible != nil || (r.HasOtherWriter() && !addBack) {
		return row, false
	}
	number := func(text []byte) int {
		n, err := strconv.Atoi(string(text))
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	for i := range row {
		row[i] = number(r.Old[i])
		if r.Kind == Update && (addBack || equal(r.Old[i], r.New[i])) {
			row[i] += a.now[i] - number(r.New[i])
		}
	}
	return row, true
}

// undo checks all ways to undo some transactions, and commits one. It returns false if all have a conflict.
func (a *account) undo(t *testing.T, selected []pg.TransactionID, whole bool) (committed bool) {
	want := a.now
	var reverted []*posting
	for _, xid := range selected {
		if p := a.log[xid-1]; !p.undone {
			reverted = append(reverted, p)
			for i := range want {
				want[i] += p.before[i] - p.after[i]
			}
		}
	}
	for _, way := range []struct{ deleted, addBack bool }{{false, false}, {false, true}, {true, false}, {true, true}} {
		got, ok := a.result(t, a.life(selected, way.deleted), way.addBack)
		if ok && got != want {
			t.Fatalf("%s\nthe undo of %v with %+v gives %v, want %v", a.script, selected, way, got, want)
		}
		committed = committed || (ok && !way.deleted)
	}
	if !committed || len(reverted) == 0 {
		return committed
	}
	for _, p := range reverted {
		p.setUndone()
	}
	own := a.post(want)
	c := commitOf(len(a.log))
	own.reverted = reverted
	own.mark = &undomark.Mark{XID: c.XID, Start: c.Start, End: c.End, Undoes: selected, Whole: whole, Standing: true}
	a.marks.All = append(a.marks.All, own.mark)
	a.script += fmt.Sprintf(" undoes %v, whole: %t", selected, whole)
	return true
}

func (p *posting) setUndone() {
	p.undone = true
	if p.mark != nil {
		p.mark.Whole = false
		p.mark.Standing = false
	}
	for _, revived := range p.reverted {
		revived.undone = false
	}
}

// checkAccount runs one random history. It returns the numbers of its undos, and of those that had no conflict.
func checkAccount(t *testing.T, random *rand.Rand, steps int) (undos, committed int) {
	var a account
	var lastUndo pg.TransactionID
	for range steps {
		var selected []pg.TransactionID
		for i, p := range a.log {
			if p.mark == nil && random.IntN(2) == 0 {
				selected = append(selected, pg.TransactionID(i+1))
			}
		}
		switch action := random.IntN(8); {
		case action == 0 && lastUndo != 0:
			a.undo(t, []pg.TransactionID{lastUndo}, true)
			lastUndo = 0
		case action < 4 && len(selected) > 0:
			undos++
			before := a.now
			lastUndo = 0
			if a.undo(t, selected, random.IntN(2) == 0) {
				committed++
			}
			if a.now != before {
				lastUndo = pg.TransactionID(len(a.log))
			}
		default:
			next := balances{a.now[0] + random.IntN(5) - 2, a.now[1] + random.IntN(3) - 1}
			if next != a.now {
				a.post(next)
			}
		}
	}
	return undos, committed
}

func TestFoldOfOverlappingUndos(t *testing.T) {
	random := randtest.New(t)
	var undos, committed int
	for steps := 4; steps <= 13; steps++ { // a short history shows a fault best
		for range 500 {
			all, succeeded := checkAccount(t, random, steps)
			undos += all
			committed += succeeded
		}
	}
	if committed < undos*3/4 {
		t.Errorf("only %d of %d undos had no conflict", committed, undos)
	}
}
