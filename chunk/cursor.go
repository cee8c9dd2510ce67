package chunk

import (
	"bytes"
	"sync"

	"everpage/chunk/format"
	"everpage/chunk/memtable"

	"everpage/wal/pg"
)

// readState is what readers see: memtables, newest first, over the tables. A memtable leaves it only after its table is in the database, and a reader takes the
// state before it opens its iterator, so it never misses a version; it may meet one twice.
type readState struct {
	mems []*flushable
	gen  uint64 // grows when a memtable has left

	// Under iterators.mu. The memtables' memory is used again when they are part of no state that anyone looks at.
	refs     int
	replaced bool // another one has followed
}

// install makes a state the one that is read.
func (s *Store) install(st *readState) {
	s.iters.mu.Lock()
	defer s.iters.mu.Unlock()
	for _, r := range st.mems {
		r.refs++
	}
	if old := s.state.Swap(st); old != nil {
		old.replaced = true
		s.free(old)
	}
}

// ref takes the state that is read, until unref. Under iterators.mu.
func (s *Store) ref() *readState {
	st := s.state.Load()
	st.refs++
	return st
}

// unref ends ref: nothing that lies in the state's memtables is looked at after it.
func (s *Store) unref(st *readState) {
	s.iters.mu.Lock()
	defer s.iters.mu.Unlock()
	st.refs--
	s.free(st)
}

// free gives back the memory of memtables that only a state had that nobody reads any more. Under iterators.mu.
func (s *Store) free(st *readState) {
	if !st.replaced || st.refs > 0 {
		return
	}
	for _, r := range st.mems {
		if r.refs--; r.refs == 0 {
			s.memory.Give(&r.Table)
		}
	}
}

// reader is one read's means. It is pooled: nothing of it may be kept after release.
type reader struct {
	s     *Store
	st    *readState
	lines lineage
	it    iterator
	gen   uint64 // it sees all that had left the memtables at this generation
	cur   cursor
	key   [format.KeyLen]byte
	stack []delta
	bytes []byte      // copies of what iterators lend
	open  []*openPack // by the walk; behind its length are those to use again

	version pg.LSN // of the page made last: its newest version; 0 if it has none of its own
	fetched bool   // the source has given some of its versions

	asOf    asOf
	scan    scan
	settled []byte // the value that eachSettled lends
}

// openPack is a pack that a walk has reached: a copy, since the iterator moves on.
type openPack struct {
	format.Pack
	i   int // the next version
	buf []byte
}

// take opens a copy of a stored pair.
func (o *openPack) take(key []byte, hi pg.LSN, value []byte) (err error) {
	o.buf = append(o.buf[:0], value...)
	o.i = 0
	o.Pack, err = format.OpenPair(key, hi, o.buf)
	return err
}

// better tells whether the next version needs nothing under it, unlike that of another pack.
func (o *openPack) better(other *openPack) bool {
	return endsWalk(o.Value(o.i)) && !endsWalk(other.Value(other.i))
}

// endsWalk tells whether a read needs nothing under a sealed value. One that is malformed does not: that shows when it is taken.
func endsWalk(sealed []byte) bool { return len(sealed) > 0 && ends(sealed[0]) }

// iterators keeps idle Pebble iterators: making one costs more than a seek. Each pins the tables that it was made over, so those that are out of
// date are closed when a memtable or a compaction ends.
type iterators struct {
	mu     sync.Mutex
	idle   []*reader
	stale  uint64 // readers below this generation are closed on return
	closed bool
}

const maxIdle = 16

// maxOpen is how many packs' buffers an idle reader keeps. More than two are open only where WAL was ingested more than once.
const maxOpen = 8

func (s *Store) reader() (*reader, error) {
	s.iters.mu.Lock()
	if s.iters.closed {
		s.iters.mu.Unlock()
		return nil, ErrClosed
	}
	s.readers.Add(1)
	st := s.ref()
	var r *reader
	for n := len(s.iters.idle); n > 0; n = len(s.iters.idle) {
		r = s.iters.idle[n-1]
		s.iters.idle = s.iters.idle[:n-1]
		if r.gen >= st.gen {
			break
		}
		r.close()
		r = nil
	}
	s.iters.mu.Unlock()
	if r == nil {
		r = &reader{s: s, gen: st.gen}
		it, err := s.iterator(0)
		if err != nil {
			s.unref(st)
			s.readers.Done()
			return nil, err
		}
		r.it = it
	}
	r.st, r.lines = st, s.lines()
	return r, nil
}

// release ends the read. A reader whose iterator failed is not kept.
func (r *reader) release() {
	s, st := r.s, r.st
	r.st = nil
	r.cur = cursor{}
	r.scan, r.settled = scan{}, nil
	r.open = r.open[:0]
	if cap(r.open) > maxOpen {
		r.open = nil
	}
	r.bytes = r.bytes[:0]
	if cap(r.bytes) > 1<<20 {
		r.bytes = nil
	}
	clear(r.stack)
	r.stack = r.stack[:0]
	if cap(r.stack) > 1<<14 {
		r.stack = nil
	}
	keep := r.it.Error() == nil && r.asOf.reset()
	s.iters.mu.Lock()
	st.refs--
	s.free(st)
	keep = keep && !s.iters.closed && r.gen >= s.iters.stale && len(s.iters.idle) < maxIdle
	if keep {
		s.iters.idle = append(s.iters.idle, r)
	}
	s.iters.mu.Unlock()
	if !keep {
		r.close()
	}
	s.readers.Done()
}

func (r *reader) close() {
	r.asOf.close()
	r.it.Close()
}

// dropIdle closes the idle iterators, so that the tables that they pin can go.
func (s *Store) dropIdle(closed bool) {
	s.iters.mu.Lock()
	idle := s.iters.idle
	s.iters.idle = nil
	s.iters.stale = s.state.Load().gen
	s.iters.closed = s.iters.closed || closed
	s.iters.mu.Unlock()
	for _, r := range idle {
		r.close()
	}
}

// cursor walks the versions of one object from newest to oldest, each LSN once, through memtables and tables. A reader has one: seeking again ends
// the walk before.
type cursor struct {
	prefix format.Prefix
	it     iterator // chosen when the walk reaches the tables
	pos    [maxMemtables]uint32
	merge  bool   // tables may hold versions newer than those in the memtables
	table  int8   // the iterator: 0 not yet positioned, 1 on a pair, 2 at the end
	from   pg.LSN // where the walk starts
	last   pg.LSN // of the last version told; versions at or beyond it are repetitions
	any    bool
	tlsn   pg.LSN    // of the newest version in the pair that the iterator is on
	single bool      // that pair is one version
	next   *openPack // the pack with the tables' next version; nil: it is the iterator's pair
}

// wanted tells whether a version has not been passed yet.
func (c *cursor) wanted(lsn pg.LSN) bool {
	if c.any {
		return lsn < c.last
	}
	return lsn <= c.from
}

// seek starts a walk at the object's newest version at or below lsn.
func (r *reader) seek(p *format.Prefix, lsn pg.LSN) {
	c := &r.cur
	if len(r.lines) > 0 && p.Inherited() {
		own := *p
		for f, ok := r.lines[own.Branch()]; ok && lsn <= f.at; f, ok = r.lines[own.Branch()] {
			own = own.InParent(f.parent)
		}
		p = &own
	}
	c.prefix, c.from, c.table, c.any, c.merge = *p, lsn, 0, false, false
	r.open = r.open[:0]
	if len(r.st.mems) == 0 {
		return
	}
	h := p.Hash()
	for i, mem := range r.st.mems {
		c.pos[i] = mem.Seek(p, h, lsn)
	}
	for _, mem := range r.st.mems {
		if mem.overlapping.Load() {
			c.merge = true
		}
	}
}

// version is one version of an object. value is the sealed value; it is valid until the walk goes on or the reader seeks.
type version struct {
	lsn   pg.LSN
	value []byte
	lent  bool // value belongs to the iterator: it changes when the walk goes on
}

// next tells the next older version, its checksum verified; ok is false at the end.
func (r *reader) next() (v version, ok bool, err error) {
	c := &r.cur
	best := -1
	for i, mem := range r.st.mems {
		for c.pos[i] != 0 && c.any && mem.Entry(c.pos[i]).LSN >= c.last {
			c.pos[i] = mem.Entry(c.pos[i]).Older
		}
		if c.pos[i] == 0 {
			continue
		}
		if l := mem.Entry(c.pos[i]).LSN; best < 0 || l > v.lsn {
			best, v.lsn = i, l
		}
		if !c.merge {
			break
		}
	}
	if best < 0 || c.merge {
		lsn, ok, err := r.tableVersion()
		if err != nil {
			return v, false, err
		}
		if ok && (best < 0 || lsn > v.lsn || lsn == v.lsn && r.better(r.st.mems[best].Value(r.st.mems[best].Entry(c.pos[best]).Value))) {
			best = maxMemtables
			v.lsn = lsn
		}
	}
	switch {
	case best < 0:
		if len(r.lines) > 0 && c.prefix.Inherited() {
			if f, ok := r.lines[c.prefix.Branch()]; ok {
				p := c.prefix.InParent(f.parent)
				r.seek(&p, f.at)
				return r.next()
			}
		}
		return v, false, nil
	case best == maxMemtables:
		v.lent = true
		if c.next != nil {
			v.value = c.next.Value(c.next.i)
		} else if v.value, err = c.it.ValueAndErr(); err != nil {
			return v, false, r.corrupt(&c.prefix, v.lsn, err)
		}
	default:
		mem := r.st.mems[best]
		v.value = mem.Value(mem.Entry(c.pos[best]).Value)
	}
	c.last, c.any = v.lsn, true
	// What is still in a memtable was sealed by this process and has not left its memory.
	if v.lent && !format.Sealed(c.prefix.AppendKey(r.key[:0], v.lsn), v.value) {
		return v, false, r.corrupt(&c.prefix, v.lsn, format.ErrChecksum)
	}
	return v, true, nil
}

// better tells whether the tables' next version needs nothing under it, unlike another one of the same LSN. Where something was collected here or where it
// came from, an image stands for what is elsewhere a delta, and what that delta needs may be gone.
func (r *reader) better(other []byte) bool {
	return !endsWalk(other) && endsWalk(r.table())
}

// table is the value of the tables' next version; nil if it can't be read, which shows when it is taken.
func (r *reader) table() []byte {
	if o := r.cur.next; o != nil {
		return o.Value(o.i)
	}
	v, err := r.cur.it.ValueAndErr()
	if err != nil {
		return nil
	}
	return v
}

// tableVersion finds the tables' newest version that the walk has not passed: pack.go tells why none can be missed. Of several of one LSN it is one that
// needs nothing under it, if there is one.
func (r *reader) tableVersion() (lsn pg.LSN, ok bool, err error) {
	c := &r.cur
	c.next = nil
	for i := 0; i < len(r.open); {
		o := r.open[i]
		for o.i < o.N && !c.wanted(o.LSN(o.i)) {
			o.i++
		}
		if o.i == o.N {
			n := len(r.open) - 1
			r.open[i], r.open[n] = r.open[n], o
			r.open = r.open[:n]
			continue
		}
		if l := o.LSN(o.i); c.next == nil || l > lsn || l == lsn && o.better(c.next) {
			c.next, lsn = o, l
		}
		i++
	}
	if c.table == 0 {
		at := c.from
		if c.any {
			at = c.last - 1
		}
		c.it = r.iteratorFor(&c.prefix, at)
		if err := r.pair(r.find(c.it, &c.prefix, c.prefix.AppendKey(r.key[:0], format.BucketEnd(at)))); err != nil {
			return 0, false, err
		}
	}
	for c.table == 1 && (c.next == nil || c.tlsn >= lsn) {
		whole, err := r.whole()
		if err != nil {
			return 0, false, err
		}
		if whole {
			if c.wanted(c.tlsn) && (c.next == nil || c.tlsn > lsn || !endsWalk(c.next.Value(c.next.i))) {
				c.next = nil
				return c.tlsn, true, nil
			}
		} else {
			o, err := r.unpack()
			if err != nil {
				return 0, false, err
			}
			if o != nil && (c.next == nil || o.LSN(o.i) > lsn || o.LSN(o.i) == lsn && o.better(c.next)) {
				c.next, lsn = o, o.LSN(o.i)
			}
		}
		if err := r.pair(c.it.Next()); err != nil {
			return 0, false, err
		}
	}
	return lsn, c.next != nil, nil
}

// whole tells whether the pair that the iterator is on is one version that needs nothing under it: no other of its LSN can be better.
func (r *reader) whole() (bool, error) {
	if !r.cur.single {
		return false, nil
	}
	v, err := r.cur.it.ValueAndErr()
	if err != nil {
		return false, r.corrupt(&r.cur.prefix, r.cur.tlsn, err)
	}
	return endsWalk(v), nil
}

// pair takes note of the pair that the iterator was moved to.
func (r *reader) pair(valid bool) error {
	c := &r.cur
	if !valid {
		c.table = 2
		if err := c.it.Error(); err != nil {
			return r.corrupt(&c.prefix, c.from, err)
		}
		return nil
	}
	key := c.it.Key()
	p, lsn, ok := format.SplitKey(key)
	if ok && p != c.prefix && r.scan.on {
		c.table = 2
		return nil
	}
	if !ok || p != c.prefix {
		return r.corrupt(&c.prefix, c.from, format.ErrShape)
	}
	c.table, c.tlsn, c.single = 1, lsn, len(key) == format.KeyLen
	return nil
}

// unpack opens the pack that the iterator is on, at its first version that is wanted; nil if none is.
func (r *reader) unpack() (*openPack, error) {
	c := &r.cur
	v, err := c.it.ValueAndErr()
	if err != nil {
		return nil, r.corrupt(&c.prefix, c.tlsn, err)
	}
	k, err := format.OpenPair(c.it.Key(), c.tlsn, v)
	if err != nil {
		return nil, r.corrupt(&c.prefix, c.tlsn, err)
	}
	bound := c.from
	if c.any {
		bound = c.last - 1
	}
	i := k.Seek(bound)
	if i == k.N {
		return nil, nil
	}
	n := len(r.open)
	if n < cap(r.open) && r.open[:n+1][n] != nil {
		r.open = r.open[:n+1]
	} else {
		r.open = append(r.open, &openPack{})
	}
	o := r.open[n]
	if err := o.take(c.it.Key(), c.tlsn, v); err != nil {
		return nil, r.corrupt(&c.prefix, c.tlsn, err)
	}
	o.i = i
	return o, nil
}

// corrupt wraps an error of the database as it concerns an object. What it can't read is as bad as what fails its checksum.
func (r *reader) corrupt(p *format.Prefix, lsn pg.LSN, err error) error {
	e := &CorruptError{Branch: p.Branch(), Key: p.String(), LSN: lsn, Err: err}
	if !p.IsMetadata() {
		at := *p
		e.at = &at
	}
	return e
}

// newest is the newest version at or below lsn.
func (r *reader) newest(p *format.Prefix, lsn pg.LSN) (version, bool, error) {
	r.seek(p, lsn)
	return r.next()
}

// each calls fn with the newest version at or below lsn of every small object with lo <= prefix < hi, in order. fn must not use the reader.
func (r *reader) each(lo, hi format.Prefix, lsn pg.LSN, fn func(p *format.Prefix, v version) error) error {
	defer func(on bool) { r.scan.on = on }(r.scan.on)
	r.scan.on = true
	branch, last := lo.Branch(), hi.Branch()
	lines := []uint32{branch}
	for f, ok := r.lines[branch]; ok && lo.Inherited(); f, ok = r.lines[f.parent] {
		lines = append(lines, f.parent)
	}
	type line struct {
		lo, hi format.Prefix
		heads  [][]*memtable.Node
	}
	walk := make([]line, len(lines))
	for k, b := range lines {
		l := &walk[k]
		l.lo, l.hi = lo.InParent(b), hi
		if k > 0 {
			l.hi = hi.InParent(b + last - branch)
		}
		for _, mem := range r.st.mems {
			l.heads = append(l.heads, mem.MetadataWithin(&l.lo, &l.hi))
		}
	}
	for at := lo; ; {
		// The least prefix at or beyond at, from the memtables and from the tables, of the branch itself and of those that it comes from.
		found, best := false, hi
		take := func(k int, p format.Prefix) {
			if k > 0 {
				p = p.InParent(branch)
			}
			if p.Compare(&best) < 0 {
				found, best = true, p
			}
		}
		for k := range walk {
			l, from := &walk[k], at
			if k > 0 {
				from = at.InParent(lines[k])
			}
			for i := range l.heads {
				for len(l.heads[i]) > 0 && l.heads[i][0].Prefix.Compare(&from) < 0 {
					l.heads[i] = l.heads[i][1:]
				}
				if len(l.heads[i]) > 0 {
					take(k, l.heads[i][0].Prefix)
				}
			}
			if r.find(r.it, &from, from[:]) {
				p, _, ok := format.SplitKey(r.it.Key())
				if !ok {
					return r.corrupt(&from, 0, format.ErrShape)
				}
				if p.Compare(&l.hi) < 0 {
					take(k, p)
				}
			} else if err := r.it.Error(); err != nil {
				return r.corrupt(&from, 0, err)
			}
		}
		if !found {
			return nil
		}
		if len(walk) == 1 { // most objects are in the tables only
			end := hi
			for _, heads := range walk[0].heads {
				if len(heads) > 0 && heads[0].Prefix.Compare(&end) < 0 {
					end = heads[0].Prefix
				}
			}
			var err error
			if at, err = r.eachSettled(best, end, lsn, fn); err != nil {
				return err
			}
			if at != best {
				continue
			}
		}
		v, ok, err := r.newest(&best, lsn)
		if err != nil {
			return err
		}
		if ok {
			if err := fn(&best, v); err != nil {
				return err
			}
		}
		at = best.Next()
	}
}

// eachSettled is each for a stretch of objects that no memtable and no parent branch has. The iterator is on the first pair at or behind lo. It stops at the first
// object that needs a cursor, because it has changed since lsn, has its newest version twice or is damaged. It returns where each has to go on.
func (r *reader) eachSettled(lo, hi format.Prefix, lsn pg.LSN, fn func(p *format.Prefix, v version) error) (format.Prefix, error) {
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
		r.settled = append(r.settled[:0], value...)
		v.value, r.scan.last = r.settled, *p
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
		if lo = p.Next(); older { // each steps over these
			break
		}
	}
	return lo, nil
}
