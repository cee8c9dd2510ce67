package chunk

import (
	"sync"

	"everpage/chunk/format"

	"everpage/wal/pg"
)

// This file implements readers, which merge the versions of an object from the memtables and the tables. Acquiring and
// releasing a reader takes iterators.mu; using it takes no lock.

// readState lists the memtables that readers see, newest first. A memtable is removed only after its tables are
// ingested, and a reader acquires the state before its iterator. A reader may thus see a version twice, but never
// misses one.
type readState struct {
	mems []*flushable
	gen  uint64 // incremented when the store has added or removed tables

	// Guarded by iterators.mu. A memtable's memory is reused once no current or referenced state contains it.
	refs     int
	replaced bool // a newer state has been installed
}

// install makes st the current readState.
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

// ref returns the current readState with a new reference. iterators.mu must be held.
func (s *Store) ref() *readState {
	st := s.state.Load()
	st.refs++
	return st
}

// unref releases a reference. The state's memtables must not be accessed afterwards.
func (s *Store) unref(st *readState) {
	s.iters.mu.Lock()
	defer s.iters.mu.Unlock()
	st.refs--
	s.free(st)
}

// free releases the memtables of st if it is replaced and unreferenced. iterators.mu must be held.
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

// reader holds the resources of one read, for one goroutine. Readers are pooled, so nothing obtained from one may be
// used after release.
type reader struct {
	s        *Store
	st       *readState
	ancestry ancestry
	it       iterator
	gen      uint64 // readState.gen when the iterator was opened
	cur      cursor
	key      [format.KeyLen]byte
	stack    []delta
	bytes    []byte      // copies of deltas read from tables
	open     []*openPack // packs of the current walk; spare capacity holds reusable ones

	version pg.LSN // newest version of the last page reconstructed; 0 if it has none
	fetched bool   // that page needed the LayerSource

	asOf     asOf
	scan     scan
	valueBuf []byte // backs the value that eachInTables passes to its callback
}

// openPack is a pack that a walk has reached. It is a copy, because the iterator moves on.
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

// better reports whether the next version of o is a base version and that of other is not.
func (o *openPack) better(other *openPack) bool {
	return endsWalk(o.Value(o.i)) && !endsWalk(other.Value(other.i))
}

// endsWalk reports whether a sealed value is a base version. An empty value is not; reader.next reports it as corrupt.
func endsWalk(sealed []byte) bool { return len(sealed) > 0 && isBase(sealed[0]) }

// iterators pools idle readers, because opening a Pebble iterator costs more than a seek. An iterator keeps its tables
// on disk, so the pool is emptied after each flush and compaction. mu guards all fields.
type iterators struct {
	mu     sync.Mutex
	idle   []*reader
	stale  uint64 // readers below this generation are closed on return
	closed bool
}

const maxIdle = 16

// maxOpen is the number of pack buffers that an idle reader keeps. More than two are needed only for replayed WAL.
const maxOpen = 8

// reader returns a reader that sees all versions committed so far. The caller must release it.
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
	r.st, r.ancestry = st, s.ancestry()
	return r, nil
}

// release ends the read. A reader whose iterator failed is not kept.
func (r *reader) release() {
	s, st := r.s, r.st
	r.st = nil
	r.cur = cursor{}
	r.scan, r.valueBuf = scan{}, nil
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
	r.asOf.on = false
	keep := r.it.Error() == nil && r.asOf.windows.Reset()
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
	r.asOf.windows.Close()
	r.it.Close()
}

// dropIdle closes the idle readers, so that obsolete tables can be deleted. If closed is set, it also rejects new
// readers.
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

// cursor walks the versions of one object from newest to oldest, once for each LSN. A reader has one cursor, so a seek
// ends the previous walk.
type cursor struct {
	prefix format.Prefix
	it     iterator // chosen when the walk reaches the tables
	start  pg.LSN   // of the iterator's window, below which it may miss versions
	pos    [maxMemtables]uint32
	merge  bool // tables may hold versions newer than those in the memtables
	table  tableState
	from   pg.LSN // where the walk starts
	last   pg.LSN // last version returned, if any; versions at or above it are duplicates
	any    bool
	tlsn   pg.LSN    // of the newest version in the pair that the iterator is on
	single bool      // that pair holds a single version
	next   *openPack // pack with the tables' next version; nil if that is the iterator's pair
}

// tableState is the position of a cursor's iterator.
type tableState int8

const (
	unpositioned tableState = iota
	onPair
	pastObject
	pastWindow // on a pair of the object that is older than the window
)

// wanted reports whether a version has not been passed yet.
func (c *cursor) wanted(lsn pg.LSN) bool {
	if c.any {
		return lsn < c.last
	}
	return lsn <= c.from
}

// seek starts a walk at the object's newest version at or below lsn.
func (r *reader) seek(p *format.Prefix, lsn pg.LSN) {
	c := &r.cur
	if len(r.ancestry) > 0 && p.Inherited() {
		own := *p
		for f, ok := r.ancestry[own.Branch()]; ok && lsn <= f.at; f, ok = r.ancestry[own.Branch()] {
			own = own.InParent(f.parent)
		}
		p = &own
	}
	c.prefix, c.from, c.table, c.any, c.merge = *p, lsn, unpositioned, false, false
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

// version is one version of an object. Its sealed value is valid until the reader's next step or seek.
type version struct {
	lsn   pg.LSN
	value []byte
	lent  bool // value is in a buffer that the next step may overwrite
}

// next returns the next older version; ok is false at the end. It verifies the checksums of versions from tables.
// Metadata continues in the parent lineage, but pages do not; see versionWalk.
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
		if len(r.ancestry) > 0 && c.prefix.Inherited() {
			if f, ok := r.ancestry[c.prefix.Branch()]; ok {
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
	// Memtable values were sealed by this process and have not left its memory, so they are not verified.
	if v.lent && !format.Sealed(c.prefix.AppendKey(r.key[:0], v.lsn), v.value) {
		return v, false, r.corrupt(&c.prefix, v.lsn, format.ErrChecksum)
	}
	return v, true, nil
}

// better reports whether the tables' next version is a base version and other, which has the same LSN, is not. The base
// version must win: garbage collection, here or in an exporting store, may have replaced the delta with an image and
// deleted the versions that the delta needs.
func (r *reader) better(other []byte) bool {
	return !endsWalk(other) && endsWalk(r.table())
}

// table returns the value of the tables' next version, or nil on an error, which next reports if it reads the value.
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

// tableVersion finds the newest version in the tables that the walk has not passed. Among versions with the same LSN it
// prefers a base version. format/pack.go explains why none can be missed.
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
	if c.table == unpositioned {
		at := c.from
		if c.any {
			at = c.last - 1
		}
		if err := r.position(at); err != nil {
			return 0, false, err
		}
	}
	for c.table == onPair && (c.next == nil || c.tlsn >= lsn) {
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
	if c.next == nil && c.start > r.ancestry[c.prefix.Branch()].at { // a lineage has no versions below its fork point
		if c.table == pastWindow && r.scan.on {
			r.asOf.windows.Merge(&c.prefix, c.start, c.tlsn)
		}
		if err := r.position(c.start - 1); err != nil {
			return 0, false, err
		}
		return r.tableVersion()
	}
	return lsn, c.next != nil, nil
}

// whole reports whether the iterator's pair is a single base version, which no duplicate can improve on.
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

// pair updates the cursor after the iterator has moved.
func (r *reader) pair(valid bool) error {
	c := &r.cur
	if !valid {
		c.table = pastObject
		if err := c.it.Error(); err != nil {
			return r.corrupt(&c.prefix, c.from, err)
		}
		return nil
	}
	key := c.it.Key()
	p, lsn, ok := format.SplitKey(key)
	if ok && p != c.prefix && r.scan.on {
		c.table = pastObject
		return nil
	}
	if !ok || p != c.prefix {
		return r.corrupt(&c.prefix, c.from, format.ErrShape)
	}
	c.table, c.tlsn, c.single = onPair, lsn, len(key) == format.KeyLen
	if lsn < c.start {
		c.table = pastWindow
	}
	return nil
}

// unpack opens the iterator's pair at its first wanted version. It returns nil if there is none.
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

// corrupt returns a *CorruptError for an object. Read errors are treated like checksum mismatches.
func (r *reader) corrupt(p *format.Prefix, lsn pg.LSN, err error) error {
	e := &CorruptError{Branch: p.Branch(), Key: p.String(), LSN: lsn, Err: err}
	if !p.IsMetadata() {
		at := *p
		e.at = &at
	}
	return e
}

// newest returns the newest version at or below lsn.
func (r *reader) newest(p *format.Prefix, lsn pg.LSN) (version, bool, error) {
	r.seek(p, lsn)
	return r.next()
}
