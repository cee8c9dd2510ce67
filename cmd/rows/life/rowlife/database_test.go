package rowlife

import (
	"math"
	"slices"

	"everpage/cmd/rows/life/undomark"
	"everpage/deploy/test/undomodel"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// database stands in for the readers of the history and for the SQL program. It sees only what pages would show.
type database struct {
	lives []*life
	marks undomark.Marks
}

type life struct {
	table undomodel.Table
	image
	log []entry
}

// image is a version of a row. A deleted row keeps its last values.
type image struct {
	undomodel.Row
	exists bool
	parent *life // that held the key to which a child refers
}

type entry struct {
	step      int
	old, next image
	doubtful  bool
}

func (l *life) set(step int, next image, doubtful bool) {
	l.log = append(l.log, entry{step, l.image, next, doubtful})
	l.image = next
}

func commitOf(step int) mvcc.Commit {
	return mvcc.Commit{XID: pg.TransactionID(step), Start: pg.LSN(2 * step), End: pg.LSN(2*step + 1)}
}

func (db *database) holder(table undomodel.Table, key int) *life {
	for _, l := range db.lives {
		if l.table == table && l.exists && l.Row[0] == key {
			return l
		}
	}
	return nil
}

func (db *database) commit(step int, evidence []undomodel.Evidence) {
	for i, e := range evidence {
		table := undomodel.Table(i)
		owners := make([]*life, len(e.Rows))
		for j, t := range e.Rows {
			owners[j] = db.holder(table, t.Origin)
		}
		for j, t := range e.Rows {
			next := image{Row: t.Row, exists: true}
			if table == undomodel.Child {
				next.parent = db.holder(undomodel.Parent, t.Row[1])
			}
			if owners[j] == nil {
				owners[j] = db.identify(step, table, next, e.Renumbered, owners)
			}
			if l := owners[j]; t.Origin == 0 && l.exists {
				l.set(step, image{Row: l.Row, parent: l.parent}, false)
			}
			if t.Written {
				owners[j].set(step, next, false)
			}
		}
		for _, l := range db.lives {
			if l.table == table && !slices.Contains(owners, l) && (l.exists || e.Renumbered) {
				l.set(step, image{Row: l.Row, parent: l.parent}, e.Renumbered)
			}
		}
	}
}

// identify returns the life of an inserted row. If it equals several deleted ones, rowtrace continues all of them, so that
// none is inserted again. Here the others are in doubt from then on.
func (db *database) identify(step int, table undomodel.Table, inserted image, renumbered bool, present []*life) (found *life) {
	latest := func(l *life) int {
		if l.exists {
			return math.MaxInt
		}
		return l.log[len(l.log)-1].step
	}
	for _, l := range slices.SortedFunc(slices.Values(db.lives), func(a, b *life) int { return latest(b) - latest(a) }) {
		if l.table != table || l.Row[0] != inserted.Row[0] || slices.Contains(present, l) {
			continue
		}
		passage := Removed
		if renumbered || l.log[len(l.log)-1].doubtful {
			passage = Renumbered
		}
		switch {
		case !Decide(passage, l.Row == inserted.Row && l.parent == inserted.parent).Continues():
		case found == nil:
			found = l
		default:
			l.set(step, l.image, true)
		}
	}
	if found == nil {
		found = &life{table: table}
		db.lives = append(db.lives, found)
	}
	return found
}

func (i image) values() (texts [][]byte, hashes []uint64) {
	for _, v := range i.Row {
		if i.exists {
			texts = append(texts, []byte{byte(v)})
			hashes = append(hashes, uint64(v))
		}
	}
	return texts, hashes
}

func (db *database) event(x entry) Event {
	c := commitOf(x.step)
	e := Event{Label: db.marks.Label(c), Kind: Update, XID: c.XID, At: c.Start, IdentityUnknown: x.doubtful}
	e.Old, e.OldHashes = x.old.values()
	e.New, e.NewHashes = x.next.values()
	if x.old.exists != x.next.exists {
		e.Kind = map[bool]Kind{true: Insert, false: Delete}[x.next.exists]
	}
	for i := range x.old.Row {
		if x.old.Row[0] != 0 && x.old.Row[i] != x.next.Row[i] {
			e.Changed = append(e.Changed, i)
		}
	}
	e.HasNoOpUpdate = x.old.exists && x.next.exists && len(e.Changed) == 0
	return e
}

// plan is what an undo makes of a part of a life.
type plan struct {
	*life
	Reversal
	next     image
	coupled  bool
	rejected bool
}

// read returns the events of a log that begins with a selected entry, and how many entries the selected ones span. As in
// rowchange and rowtrace, those end with the first deletion, and another transaction's deletion is not followed by a selected return.
func (db *database) read(log []entry, selected []int) (events []Event, span int) {
	for i, x := range log {
		if slices.Contains(selected, x.step) {
			span = i + 1
		}
		if !x.next.exists {
			break
		}
	}
	for i, x := range log {
		e, member := db.event(x), slices.Contains(selected, x.step)
		if i < span {
			e.Selected = member
			e.HasNoOpUpdate = e.HasNoOpUpdate && !member
			e.IdentityUnknown = false
			events = append(events, e)
			continue
		}
		deletedByOther := !log[i-1].next.exists && !slices.Contains(selected, log[i-1].step)
		if e.Kind == Insert && member && (log[span-1].next.exists || deletedByOther) {
			break
		}
		if member && !x.old.exists && !x.next.exists {
			continue
		}
		e.Old, e.New = nil, nil
		e.IdentityUnknown = e.IdentityUnknown || (member && e.Kind == Update)
		events = append(events, e)
	}
	if last := events[len(events)-1]; last.Selected && last.Kind == Delete {
		for _, undo := range last.UndoneBy { // it may have restored the row under an older key
			if slices.ContainsFunc(undo.Undoes, func(xid pg.TransactionID) bool { return !slices.Contains(selected, int(xid)) }) {
				events = append(events, Event{Kind: Update, XID: undo.XID, At: undo.Start, IdentityUnknown: true})
			}
		}
	}
	return events, span
}

// joinReturns turns a selected deletion and return that have one label into an update, as rowchange does.
func (db *database) joinReturns(log []entry, selected []int) (joined []entry) {
	for _, x := range log {
		if n := len(joined); n > 0 && !x.old.exists && x.next.exists && slices.Contains(selected, x.step) {
			if last := &joined[n-1]; slices.Contains(selected, last.step) && db.event(*last).Label.Equal(db.event(x).Label) {
				last.next = x.next
				continue
			}
		}
		joined = append(joined, x)
	}
	return joined
}

func (db *database) plans(r undomodel.Recovery) (plans []*plan) {
	for _, l := range db.lives {
		log := db.joinReturns(l.log, r.Selected)
		for i := 0; i < len(log); i++ {
			if x := log[i]; !slices.Contains(r.Selected, x.step) || (!x.old.exists && !x.next.exists) {
				continue
			}
			events, span := db.read(log[i:], r.Selected)
			i += span - 1
			p := &plan{life: l, Reversal: Fold(events, []Column{{Key: true}, {}, {}}, l.Row[0] == log[i].next.Row[0])}
			p.coupled = (p.Kind == Delete || p.vanished()) && slices.ContainsFunc(log[i:], func(x entry) bool {
				return slices.Contains(r.Selected, x.step) && (x.doubtful || !x.old.exists)
			})
			p.rejected = p.State != Pending || !p.judge(r.Merge)
			plans = append(plans, p)
		}
	}
	return plans
}

func (p *plan) vanished() bool {
	return (p.State == CanceledOut || p.State == Undone) && p.ValidFrom != 0 && p.Writer != 0
}

// judge sets next, and reports whether the row can be written.
func (p *plan) judge(merge bool) bool {
	p.next = p.image
	p.next.exists = p.Kind != Insert
	for i := range p.Row {
		switch {
		case p.Kind == Insert && (int(p.New[i][0]) != p.Row[i] || p.Unrevertible != nil):
			return false
		case p.Kind == Delete, p.Kind == Update && (p.WrittenByOthers == nil || !p.WrittenByOthers[i]):
			p.next.Row[i] = int(p.Old[i][0])
		}
	}
	for _, x := range p.log {
		at := commitOf(x.step).Start
		repointed := p.Kind == Delete || p.next.Row[1] != p.Row[1]
		if repointed && p.ValidFrom <= at && at <= p.ValidUntil && x.old.Row[1] == p.next.Row[1] {
			p.next.parent = x.old.parent
		}
	}
	return merge || (p.Writer == 0 && p.Unrevertible == nil)
}

// violates reports whether a plan breaks a constraint, given the others that are not rejected.
func (db *database) violates(p *plan, plans []*plan) bool {
	after := map[*life]image{}
	for _, l := range db.lives {
		after[l] = l.image
	}
	var coupled, incomplete, removed bool
	for _, other := range slices.Backward(plans) {
		if !other.rejected {
			after[other.life] = other.next
			removed = removed || (other.life == p.life && other.Kind == Insert)
		}
		if other.table == p.table {
			coupled = coupled || other.coupled
			incomplete = incomplete || other.vanished() || (other.rejected && other.Kind != Update)
			if p.Kind == Insert && other.Kind == Delete && other.rejected && equal(other.Old[0], p.New[0]) {
				return true
			}
		}
	}
	if (coupled && incomplete && p.Kind != Update) || (p.Kind == Delete && p.exists && !removed) {
		return true
	}
	return p.breaksKey(after)
}

// breaksKey reports whether a plan causes a duplicate key or an orphan among the rows after the undo.
func (p *plan) breaksKey(after map[*life]image) bool {
	for l, row := range after {
		duplicate := l != p.life && l.table == p.table && p.next.exists && row.Row[0] == p.next.Row[0]
		orphan := row.parent != nil && (!after[row.parent].exists || after[row.parent].Row[0] != row.Row[1])
		if row.exists && (duplicate || (orphan && (l == p.life || (row.parent == p.life && row.parent == l.parent && l.exists)))) {
			return true
		}
	}
	return false
}

func (db *database) undo(step int, r undomodel.Recovery) (o undomodel.Outcome) {
	plans := db.plans(r)
	for again := true; again; {
		again = false
		for _, p := range plans {
			if !p.rejected && db.violates(p, plans) {
				p.rejected = true
				again = true
			}
		}
	}
	o.Conflict = slices.ContainsFunc(plans, func(p *plan) bool { return p.rejected && p.State != Undone && p.State != CanceledOut })
	if !o.Conflict || r.SkipConflicts {
		partial := slices.ContainsFunc(plans, func(p *plan) bool {
			return p.WrittenByOthers != nil || p.Unrevertible != nil || p.ReportedEarlier != nil
		})
		db.write(step, r.Selected, plans, !o.Conflict && !partial)
	}
	for _, l := range db.lives {
		if l.exists {
			o.Tables[l.table] = append(o.Tables[l.table], l.Row)
		}
	}
	for _, rows := range o.Tables {
		slices.SortFunc(rows, func(a, b undomodel.Row) int { return a[0] - b[0] })
	}
	return o
}

func (db *database) write(step int, selected []int, plans []*plan, whole bool) {
	c := commitOf(step)
	mark := &undomark.Mark{XID: c.XID, Start: c.Start, End: c.End, Whole: whole, Standing: true}
	for _, s := range selected {
		mark.Undoes = append(mark.Undoes, commitOf(s).XID)
	}
	db.marks.All = append(db.marks.All, mark)
	for _, p := range slices.Backward(plans) {
		if !p.rejected && p.next != p.image {
			p.set(step, p.next, false)
		}
	}
}
