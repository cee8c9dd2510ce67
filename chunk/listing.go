package chunk

import (
	"bytes"

	"everpage/chunk/format"
	"everpage/chunk/memtable"
	"everpage/wal/pg"
)

// This file lists metadata objects, such as the sizes of all forks. A lineage inherits those of its ancestors, so a
// listing merges one range of keys for each of them.

// listedLineage is the position of a listing in one lineage. Its prefixes are that lineage's.
type listedLineage struct {
	branch uint32
	lsn    pg.LSN             // the listing sees versions up to here
	hi     format.Prefix      // the end of the range
	heads  [][]*memtable.Node // the remaining objects of each memtable
	stored format.Prefix      // the next object in the tables, or hi; zero before the first search
}

// listedLineages returns the lineage of a range, followed by the ancestors that it inherits from.
func (r *reader) listedLineages(lo, hi format.Prefix, lsn pg.LSN) []listedLineage {
	lineages := []listedLineage{{branch: lo.Branch(), lsn: lsn, hi: hi}}
	for f, ok := r.ancestry[lo.Branch()]; ok && lo.Inherited(); f, ok = r.ancestry[f.parent] {
		lsn = min(lsn, f.at)
		lineages = append(lineages, listedLineage{branch: f.parent, lsn: lsn, hi: hi.InParent(f.parent + hi.Branch() - lo.Branch())})
	}
	for i := range lineages {
		l := &lineages[i]
		from := lo.InParent(l.branch)
		for _, mem := range r.st.mems {
			l.heads = append(l.heads, mem.MetadataWithin(&from, &l.hi))
		}
	}
	return lineages
}

// nextInMemory returns the first object of the memtables at or after from, or l.hi.
func (l *listedLineage) nextInMemory(from format.Prefix) format.Prefix {
	next := l.hi
	for i := range l.heads {
		for len(l.heads[i]) > 0 && l.heads[i][0].Prefix.Compare(&from) < 0 {
			l.heads[i] = l.heads[i][1:]
		}
		if len(l.heads[i]) > 0 && l.heads[i][0].Prefix.Compare(&next) < 0 {
			next = l.heads[i][0].Prefix
		}
	}
	return next
}

// searchTables sets l.stored to the first object of the tables at or after from, and leaves the iterator there.
func (r *reader) searchTables(l *listedLineage, from format.Prefix) error {
	l.stored = l.hi
	if !r.find(r.it, &r.scan.last, &from, from[:]) {
		if err := r.it.Error(); err != nil {
			return r.corrupt(&from, 0, err)
		}
		return nil
	}
	p, _, ok := format.SplitKey(r.it.Key())
	if !ok {
		return r.corrupt(&from, 0, format.ErrShape)
	}
	if p.Compare(&l.hi) < 0 {
		l.stored = p
	}
	return nil
}

// nextObject returns the first object at or after at, and the nearest lineage that has a version of it. That is nil at
// the end of the range. Lineages share the iterator, so each one's tables are searched only when its last result has
// been passed.
func (r *reader) nextObject(lineages []listedLineage, at format.Prefix) (first format.Prefix, nearest *listedLineage, err error) {
	for i := range lineages {
		l := &lineages[i]
		from := at.InParent(l.branch)
		if l.stored.Compare(&from) < 0 {
			if err := r.searchTables(l, from); err != nil {
				return first, nil, err
			}
		}
		next := l.nextInMemory(from)
		if l.stored.Compare(&next) < 0 {
			next = l.stored
		}
		if next == l.hi {
			continue
		}
		next = next.InParent(lineages[0].branch)
		if nearest == nil || next.Compare(&first) < 0 {
			first, nearest = next, l
		}
	}
	return first, nearest, nil
}

// each calls fn with the newest version at or below lsn of every metadata object with lo <= prefix < hi, in order. A
// range of a class that is inherited must be within one lineage. fn must not use the reader.
func (r *reader) each(lo, hi format.Prefix, lsn pg.LSN, fn func(p *format.Prefix, v version) error) error {
	defer func(on bool) { r.scan.on = on }(r.scan.on)
	r.scan.on = true
	lineages := r.listedLineages(lo, hi, lsn)
	if len(lineages) == 1 {
		return r.eachWithoutAncestors(&lineages[0], lo, fn)
	}
	for at := lo; at.Compare(&hi) < 0; {
		object, nearest, err := r.nextObject(lineages, at)
		if err != nil || nearest == nil {
			return err
		}
		stored := object.InParent(nearest.branch)
		v, ok, err := r.newest(&stored, nearest.lsn)
		if err != nil {
			return err
		}
		if ok {
			if err := fn(&object, v); err != nil {
				return err
			}
		}
		at = object.Next()
	}
	return nil
}

// eachWithoutAncestors alternates between runs of objects that are in the tables only, as most are, and single objects
// that need a cursor.
func (r *reader) eachWithoutAncestors(l *listedLineage, at format.Prefix, fn func(p *format.Prefix, v version) error) (err error) {
	for {
		if err := r.searchTables(l, at); err != nil {
			return err
		}
		object := l.nextInMemory(at)
		if l.stored.Compare(&object) < 0 {
			at, err = r.eachInTables(l.stored, object, l.lsn, fn)
			if err != nil {
				return err
			}
			if at != l.stored {
				continue
			}
			object = l.stored
		}
		if object == l.hi {
			return nil
		}
		v, ok, err := r.newest(&object, l.lsn)
		if err != nil {
			return err
		}
		if ok {
			if err := fn(&object, v); err != nil {
				return err
			}
		}
		at = object.Next()
	}
}

// eachInTables is the fast path of each, for a run of objects that are in no memtable and no ancestor. The iterator
// must be on the first pair at or after lo. It stops at the first object that needs a cursor because it changed after
// lsn, has its newest version twice, or is corrupt. It returns the prefix at which each must continue.
func (r *reader) eachInTables(lo, hi format.Prefix, lsn pg.LSN, fn func(p *format.Prefix, v version) error) (format.Prefix, error) {
	p := &r.cur.prefix
	for valid := r.it.Valid(); valid; {
		key, v, ok := r.it.Key(), version{lent: true}, false
		if *p, v.lsn, ok = format.SplitKey(key); !ok || v.lsn > lsn || p.Compare(&hi) >= 0 {
			break
		}
		value, err := r.it.ValueAndErr()
		if err == nil && len(key) > format.KeyLen {
			var k format.Pack
			if k, err = format.OpenPair(key, v.lsn, value); err == nil {
				value = k.Value(0)
			}
		}
		if err != nil || !format.Sealed(key[:format.KeyLen], value) {
			break
		}
		r.valueBuf = append(r.valueBuf[:0], value...)
		v.value, r.scan.last = r.valueBuf, *p
		valid = r.it.Next()
		older := valid && bytes.HasPrefix(r.it.Key(), p[:])
		if older {
			if _, next, ok := format.SplitKey(r.it.Key()); !ok || next == v.lsn {
				break
			}
		} else if !valid && r.it.Error() != nil {
			return lo, r.corrupt(p, v.lsn, r.it.Error())
		}
		if err := fn(p, v); err != nil {
			return lo, err
		}
		if lo = p.Next(); older { // the caller skips the older versions
			break
		}
	}
	return lo, nil
}
