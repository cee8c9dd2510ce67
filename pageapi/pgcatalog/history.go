package pgcatalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sort"

	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file finds the relations that ever had a name. It needs no stored data of its own: the page versions of pg_class
// and of its index by name hold every row that VACUUM has since removed.

// Errors that the methods of a History wrap.
var (
	ErrOutside = mvcc.ErrOutside // the LSN is not retained
	ErrAbsent  = mvcc.ErrAbsent  // the relation or page does not exist at the LSN
)

// History reads a lineage at any LSN.
type History interface {
	Source
	// Versions calls fn for each version of a page at or below an LSN, newest first, until fn returns false. fn
	// receives the end of the WAL record that made the version, and its name, such as "Heap/INSERT".
	Versions(ctx context.Context, page pg.PageKey, at pg.LSN, fn func(end pg.LSN, record string) bool) error
	// Ended returns the record that ended a transaction. ok is false if it is not retained, or for a subtransaction.
	Ended(ctx context.Context, xid pg.TransactionID) (m Moment, ok bool, err error)
	// EndedAt returns the commit or abort record that ends at an LSN, if there is one.
	EndedAt(ctx context.Context, end pg.LSN) (m Moment, ok bool, err error)
}

// Moment is the record that ended a transaction. It is zero for an event that precedes the retained history or has not
// happened.
type Moment struct {
	XID   pg.TransactionID
	Start pg.LSN // of the record; the transaction is still invisible here
	End   pg.LSN
	Time  pg.Timestamp
}

// Life is a period in which a relation had a name.
type Life struct {
	RelName
	Oid      pg.Oid
	Kind     string
	From, To Moment
	Before   string // its previous name; empty if it was created with this one
	After    string // its next name; empty if it was dropped, or still has this one
	Last     pg.LSN // the newest LSN at which it can be read under this name
}

// finder looks for a name in one lineage.
type finder struct {
	past  History
	until pg.LSN
	name  RelName
	begin pg.LSN // the oldest LSN that can be read
	ends  map[pg.TransactionID]Moment
}

// Find returns the relations that had a name at any time up to an LSN, most recent first. The database in the name
// matches any name that a database ever had.
func Find(ctx context.Context, past History, until pg.LSN, name RelName) ([]Life, error) {
	f := &finder{past: past, until: until, name: name, ends: map[pg.TransactionID]Moment{}}
	if err := f.findBegin(ctx); err != nil {
		return nil, err
	}
	databases, err := f.databases(ctx)
	if err != nil {
		return nil, err
	}
	var all []Life
	for _, d := range databases {
		if name.Database != "" && !d.names[name.Database] {
			continue
		}
		lives, err := f.in(ctx, d)
		if err != nil {
			return nil, fmt.Errorf("could not look up %s in database %s: %w", name, quoted(d.name), err)
		}
		all = append(all, lives...)
	}
	slices.SortStableFunc(all, func(a, b Life) int {
		return cmp.Or(-cmp.Compare(a.To.End-1, b.To.End-1), -cmp.Compare(a.From.End, b.From.End), cmp.Compare(a.String(), b.String())) // 0 - 1: it is still there
	})
	return all, nil
}

// findBegin finds the oldest LSN that can be read.
func (f *finder) findBegin(ctx context.Context) (err error) {
	shared := pg.RelFork{Spc: pg.GlobalTablespace, Rel: oidPgDatabase}
	f.begin = 1 + pg.LSN(sort.Search(int(f.until), func(n int) bool {
		if err != nil {
			return true
		}
		_, failed := f.past.Blocks(ctx, shared, pg.LSN(n+1)) // whether it exists is of no interest; LSN 0 would be the newest
		if errors.Is(failed, ErrOutside) {
			return false
		}
		if !errors.Is(failed, ErrAbsent) {
			err = failed
		}
		return true
	}))
	return err
}

// pastDatabase is a database, the last LSN at which it had its files, and when it was dropped.
type pastDatabase struct {
	oid     pg.Oid
	name    string // its last one
	last    pg.LSN
	dropped Moment
	names   map[string]bool // all that it ever had
}

// databases lists those of the whole history.
func (f *finder) databases(ctx context.Context) ([]pastDatabase, error) {
	found := map[pg.Oid]pastDatabase{}
	for at := f.until; at >= f.begin; { // each round is one file of pg_database: VACUUM FULL makes another one
		c, err := f.past.Cluster(ctx, at)
		if err != nil {
			return nil, err
		}
		k, err := openShared(f.past, at, c)
		if err != nil {
			return nil, err
		}
		table := pg.RelFork{RelFileLocator: k.mapped(oidPgDatabase)}
		if err := f.databasesIn(ctx, k, table, found); err != nil {
			return nil, err
		}
		first, err := f.firstOf(ctx, table, at)
		if err != nil {
			return nil, err
		}
		at = first - 1
	}
	return slices.SortedFunc(maps.Values(found), func(a, b pastDatabase) int { return cmp.Compare(a.oid, b.oid) }), nil
}

// firstOf is the oldest LSN at which there is a relation that exists at another one.
func (f *finder) firstOf(ctx context.Context, fork pg.RelFork, at pg.LSN) (pg.LSN, error) {
	var failed error
	n := sort.Search(int(at-f.begin), func(n int) bool {
		_, err := f.past.Blocks(ctx, fork, f.begin+pg.LSN(n))
		if err != nil && !errors.Is(err, ErrAbsent) {
			failed = err
		}
		return err == nil || failed != nil
	})
	return f.begin + pg.LSN(n), failed
}

// databasesIn adds what one file of pg_database tells.
func (f *finder) databasesIn(ctx context.Context, k *catalog, table pg.RelFork, found map[pg.Oid]pastDatabase) error {
	blocks, err := f.past.Blocks(ctx, table, k.LSN)
	if err != nil {
		return err
	}
	copied := k.LSN != f.until // what is there at the end of this file is in a newer one, too
	for page := (pg.PageKey{RelFork: table}); ; page.Block++ {
		at := k.LSN
		if page.Block >= blocks { // VACUUM may have cut it off
			at = 0
			if err := f.past.Versions(ctx, page, k.LSN, func(end pg.LSN, _ string) bool { at = end; return false }); err != nil || at == 0 {
				return err
			}
		}
		if err := f.everOn(ctx, k, page, at, 68, func(k *catalog, t heapTuple) (err error) {
			oid := oidAt(t.data)
			d, known := found[oid]
			if !known {
				d = pastDatabase{oid: oid, names: map[string]bool{}}
			}
			name := nameAt(t.data[4:])
			d.names[name] = true
			last, dropped := f.until, Moment{}
			switch {
			case t.visible && copied:
				last = 0
			case !t.visible:
				if last, err = f.deleted(ctx, page, t, k.LSN); err != nil {
					return err
				}
				if dropped, err = f.died(ctx, k, t); err != nil {
					return err
				}
			}
			if last > d.last {
				d.name, d.last, d.dropped = name, last, dropped
			}
			found[oid] = d
			return nil
		}); err != nil {
			return err
		}
	}
}

// deleted is the end of the record that deleted or replaced a tuple. DROP DATABASE removes the files between that and its commit.
func (f *finder) deleted(ctx context.Context, page pg.PageKey, t heapTuple, at pg.LSN) (pg.LSN, error) {
	var candidates []pg.LSN
	if err := f.past.Versions(ctx, page, at, func(end pg.LSN, record string) bool {
		if record == "Heap/DELETE" || record == "Heap/UPDATE" || record == "Heap/HOT_UPDATE" {
			candidates = append(candidates, end)
		}
		return true
	}); err != nil {
		return 0, err
	}
	// The tuple bears its xmax from that record on.
	buf := make(pg.Page, pg.BlockSize)
	var failed error
	n := sort.Search(len(candidates), func(i int) bool {
		err := f.past.ReadBlocks(ctx, page.RelFork, page.Block, candidates[i], buf)
		if errors.Is(err, ErrOutside) || errors.Is(err, ErrAbsent) {
			return true
		}
		if err != nil {
			failed = cmp.Or(failed, err)
			return true
		}
		then, err := heap.TupleAt(buf, t.TID.Item)
		return err != nil || then.Xmax() != t.Xmax()
	})
	if failed != nil || n == 0 {
		return 0, failed
	}
	return candidates[n-1], nil
}

// taken is the LSN right before the newest record, at or below another LSN, that took something out of a page; 0 if none did.
func (f *finder) taken(ctx context.Context, page pg.PageKey, at pg.LSN) (before pg.LSN, err error) {
	err = f.past.Versions(ctx, page, at, func(end pg.LSN, record string) bool {
		if mvcc.Preserves(record) {
			return true
		}
		before = end - 1
		return false
	})
	return before, err
}

// everOn calls fn for each committed tuple that a page had up to an LSN, with the catalog as of the tuple's last state.
func (f *finder) everOn(ctx context.Context, k *catalog, page pg.PageKey, at pg.LSN, least int, fn func(*catalog, heapTuple) error) error {
	versions, err := mvcc.PageVersions(ctx, f.past, page.RelFileLocator, page.Block, mvcc.Range{Until: at})
	if err != nil && !errors.Is(err, ErrOutside) && !errors.Is(err, ErrAbsent) { // these mark the start of its history
		return err
	}
	for _, v := range versions {
		if v.Seen != k.LSN {
			k = k.as(f.past, v.Seen)
		}
		t, err := k.decode(ctx, page.RelFileLocator, v.Tuple, least)
		if err != nil {
			return err
		}
		inserted, err := k.Inserted(ctx, v.Tuple.Tuple)
		if inserted {
			err = fn(k, t)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// open opens a database's catalogs at an LSN; nil if there is no such database.
func (f *finder) open(ctx context.Context, db pg.Oid, at pg.LSN) (*catalog, error) {
	c, err := f.past.Cluster(ctx, at)
	if errors.Is(err, ErrOutside) {
		return nil, nil
	}
	if err != nil || !c.hasDatabase(db) {
		return nil, err
	}
	return openCatalog(f.past, at, c, db)
}

// heapPage is a page of pg_class that an index entry led to, and the newest LSN at which it did.
type heapPage struct {
	page   pg.PageKey
	k      *catalog
	at     pg.LSN
	copied bool // VACUUM FULL made another file since, which has the rows that were there then
}

// pages walks the index by name back in time, from one record that took entries away to the one before.
func (f *finder) pages(ctx context.Context, d pastDatabase) ([]heapPage, error) {
	var list []heapPage
	known := map[pg.PageKey]bool{}
	k, err := f.open(ctx, d.oid, d.last)
	if err != nil {
		return nil, err
	}
	newest := pg.RelFileLocator{}
	if k != nil {
		newest = k.mapped(oidPgClass)
	}
	for at := d.last; at != 0 && k != nil; {
		k = k.as(f.past, at)
		index := k.mapped(oidClassByName)
		found, leaves, err := k.byName(f.name.Relation).Search(ctx, f.past, at)
		if errors.Is(err, ErrOutside) {
			break
		}
		if errors.Is(err, ErrAbsent) { // REINDEX or VACUUM FULL made it: before that there was another one
			if k, err = f.open(ctx, d.oid, at); err != nil || k == nil || k.mapped(oidClassByName) == index {
				return list, err
			}
			continue
		}
		if err != nil {
			return nil, err
		}
		for _, id := range found {
			page := pg.PageKey{RelFileLocator: k.mapped(oidPgClass), Block: id.Block}
			if !known[page] {
				known[page] = true
				list = append(list, heapPage{page, k, at, page.RelFileLocator != newest})
			}
		}
		at = 0
		for _, leaf := range leaves {
			before, err := f.taken(ctx, pg.PageKey{RelFileLocator: index, Block: leaf}, k.LSN)
			if err != nil {
				return nil, err
			}
			at = max(at, before)
		}
	}
	return list, nil
}

// namedRow is a row of pg_class that had the name, and for how long.
type namedRow struct {
	classRow
	from, to Moment // to is zero while the row is the newest
}

// in finds the lives of one database.
func (f *finder) in(ctx context.Context, d pastDatabase) ([]Life, error) {
	pages, err := f.pages(ctx, d)
	if err != nil {
		return nil, err
	}
	rows := map[pg.Oid][]namedRow{}
	for _, p := range pages {
		if err := f.everOn(ctx, p.k, p.page, p.at, p.k.classSize(), func(k *catalog, t heapTuple) (err error) {
			r := namedRow{classRow: k.classOf(t)}
			if r.name != f.name.Relation || t.visible && p.copied {
				return nil
			}
			if r.from, err = f.ended(ctx, t.Xmin()); err != nil {
				return err
			}
			if !t.visible {
				if r.to, err = f.died(ctx, k, t); err != nil || r.to.End == 0 { // before the history begins
					return err
				}
			}
			rows[r.oid] = append(rows[r.oid], r)
			return nil
		}); err != nil {
			return nil, err
		}
	}
	var lives []Life
	for _, list := range rows {
		for _, r := range joined(list) {
			life, ok, err := f.life(ctx, d, r)
			if err != nil {
				return nil, err
			}
			if ok {
				lives = append(lives, life)
			}
		}
	}
	return lives, nil
}

// joined puts rows of one relation together that followed one another.
func joined(list []namedRow) []namedRow {
	list = slices.DeleteFunc(list, func(r namedRow) bool { return r.from.End != 0 && r.from.End == r.to.End }) // seen by the transaction alone
	slices.SortFunc(list, func(a, b namedRow) int {
		return cmp.Or(cmp.Compare(a.from.End, b.from.End), cmp.Compare(a.to.End-1, b.to.End-1))
	})
	// A row that was deleted may still be in the file that VACUUM FULL makes.
	list = slices.CompactFunc(list, func(a, b namedRow) bool { return a.from.End == b.from.End && a.to.End == b.to.End })
	out := list[:0]
	for _, r := range list {
		if n := len(out); n > 0 && out[n-1].namespace == r.namespace && out[n-1].to.End == r.from.End {
			out[n-1].to = r.to
			continue
		}
		out = append(out, r)
	}
	return out
}

// life tells what was before and after a relation had the name. ok is false if it was in another schema than asked for.
func (f *finder) life(ctx context.Context, d pastDatabase, r namedRow) (l Life, ok bool, err error) {
	last := d.last
	if r.to.Start != 0 {
		last = max(min(last, r.to.Start), f.begin)
	}
	name, _, err := f.nameAt(ctx, d, r.oid, last)
	if err != nil || name.Relation == "" || f.name.Schema != "" && name.Schema != f.name.Schema {
		return l, false, err
	}
	l = Life{RelName: name, Oid: r.oid, Kind: kindName(r.kind), From: r.from, To: r.to, Last: last}
	if r.from.Start != 0 {
		before, ok, err := f.nameAt(ctx, d, r.oid, r.from.Start)
		if err != nil {
			return l, false, err
		}
		if ok {
			l.Before = before.String()
		}
	}
	if r.to.End != 0 && r.to.End <= d.last {
		after, ok, err := f.nameAt(ctx, d, r.oid, r.to.End)
		if err != nil {
			return l, false, err
		}
		if ok {
			l.After = after.String()
		}
	}
	if r.to.End == 0 {
		l.To = d.dropped
	}
	return l, true, nil
}

// nameAt is a relation's name at an LSN; ok is false where it does not exist.
func (f *finder) nameAt(ctx context.Context, d pastDatabase, rel pg.Oid, at pg.LSN) (name RelName, ok bool, err error) {
	k, err := f.open(ctx, d.oid, at)
	if err != nil || k == nil {
		return name, false, err
	}
	row, ok, err := k.byOid(ctx, rel)
	if err != nil || !ok {
		return name, false, err
	}
	schemas, err := k.readSchemas(ctx)
	if err != nil {
		return name, false, err
	}
	names, err := OpenNames(ctx, f.past, at)
	if err != nil {
		return name, false, err
	}
	return RelName{names.databases[d.oid], schemas[row.namespace], row.name}, true, nil
}

// died returns the commit that deleted or replaced a tuple that is no longer visible in k.
func (f *finder) died(ctx context.Context, k *catalog, t heapTuple) (Moment, error) {
	xid, err := k.Updater(ctx, t.Tuple.Tuple)
	if err != nil {
		return Moment{}, err
	}
	return f.ended(ctx, xid)
}

// ended finds when a committed transaction, or the one that it is a part of, committed.
func (f *finder) ended(ctx context.Context, xid pg.TransactionID) (Moment, error) {
	if m, ok := f.ends[xid]; ok || xid < pg.FirstNormalXID {
		return m, nil
	}
	m, ok, err := f.past.Ended(ctx, xid)
	if err == nil && !ok {
		m, err = f.parentCommit(ctx, xid)
		if errors.Is(err, ErrOutside) && f.findBegin(ctx) == nil { // the horizon has advanced
			m, err = f.parentCommit(ctx, xid)
		}
	}
	f.ends[xid] = m
	return m, err
}

// parentCommit returns the commit of a transaction that has no commit record in the retained history, or the zero
// Moment if it committed before that.
func (f *finder) parentCommit(ctx context.Context, xid pg.TransactionID) (Moment, error) {
	committed := func(at pg.LSN) (bool, error) {
		ok, err := (&mvcc.Snapshot{Pages: f.past, LSN: at}).Committed(ctx, xid)
		if errors.Is(err, ErrAbsent) {
			return false, nil
		}
		return ok, err
	}
	if old, err := committed(f.begin); err != nil || old || f.begin >= f.until {
		return Moment{}, err
	}
	r := mvcc.Range{After: f.begin, Until: f.until}
	commits, err := mvcc.ParentCommits(ctx, commitIndex{f.past}, r, []pg.TransactionID{xid})
	if err != nil {
		return Moment{}, err
	}
	m := Moment(commits[xid])
	if found, err := committed(m.End); !found { // it is older than pg_xact
		return Moment{}, err
	}
	m.XID = cmp.Or(m.XID, xid)
	return m, nil
}

// commitIndex adapts a History, which cannot look up many transactions at once.
type commitIndex struct{ History }

func (commitIndex) CommitsOf(context.Context, pg.LSN, []pg.TransactionID) (map[pg.TransactionID]mvcc.Commit, error) {
	return nil, nil
}

func (c commitIndex) CommitAt(ctx context.Context, end pg.LSN) (mvcc.Commit, error) {
	m, ok, err := c.EndedAt(ctx, end)
	if !ok {
		m = Moment{Start: end - 1, End: end}
	}
	return mvcc.Commit(m), err
}
