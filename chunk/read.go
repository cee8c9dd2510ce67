package chunk

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/chunk/format"

	"everpage/wal/pg"
)

// open checks that a branch answers at an LSN.
func (s *Store) open(branch uint32, at pg.LSN) (*branchState, *Progress, error) {
	b := s.branch(branch)
	p := b.current()
	switch {
	case p == nil:
		return nil, nil, fmt.Errorf("branch %d: %w", branch, ErrNoBranch)
	case p.Consistent == 0:
		return nil, nil, fmt.Errorf("branch %d at %s: %w: the base import has not reached its end LSN", branch, at, ErrNotConsistent)
	case at < p.Consistent:
		return nil, nil, fmt.Errorf("branch %d at %s: %w: the oldest readable LSN is %s", branch, at, ErrBelowHorizon, p.Consistent)
	case !s.isRetained(p, at):
		return nil, nil, s.belowHorizon(branch, p, at)
	case at > p.Readable:
		return nil, nil, fmt.Errorf("branch %d at %s: %w: the latest readable LSN is %s", branch, at, ErrNotYet, p.Readable)
	}
	return b, p, nil
}

// isRetained tells whether a branch's versions at an LSN were not collected.
func (s *Store) isRetained(p *Progress, at pg.LSN) bool {
	p = s.keeper(p, at)
	return p == nil || p.Retains(at)
}

// Oldest is the first LSN that a branch answers, 0 while it answers none.
func (s *Store) Oldest(branch uint32) pg.LSN {
	p := s.branch(branch).current()
	if p == nil || p.Consistent == 0 {
		return 0
	}
	if p.Fork != 0 && p.Horizon <= p.Fork {
		return max(p.Consistent, s.Oldest(p.Parent))
	}
	return max(p.Consistent, p.Horizon)
}

// horizon is that of a branch's own versions, 0 if it was never moved.
func (s *Store) horizon(branch uint32) pg.LSN {
	if p := s.branch(branch).current(); p != nil {
		return p.Horizon
	}
	return 0
}

// checkRetained tells, once a read has its reader, that nothing it may need was collected before it took it.
func (s *Store) checkRetained(b *branchState, at pg.LSN) error {
	if p := b.current(); p != nil && !s.isRetained(p, at) {
		return s.belowHorizon(b.num, p, at)
	}
	return nil
}

// readerAt takes a reader for a read at an LSN.
func (s *Store) readerAt(b *branchState, at pg.LSN) (*reader, error) {
	r, err := s.reader()
	if err != nil {
		return nil, err
	}
	if err := s.checkRetained(b, at); err != nil {
		r.release()
		return nil, err
	}
	return r, nil
}

func (s *Store) belowHorizon(branch uint32, p *Progress, at pg.LSN) error {
	for up := p; up != nil && up.Fork != 0 && at <= up.Fork; {
		if up = s.branch(up.Parent).current(); up != nil {
			p = up
		}
	}
	return fmt.Errorf("branch %d at %s: %w: the oldest readable LSN is %s", branch, at, ErrBelowHorizon, max(p.Horizon, p.Consistent))
}

// Page reads a page as it is at an LSN into dst, which holds pg.BlockSize bytes.
//
// Errors wrap ErrNotFound (no such fork, or the block is past its end), ErrBelowHorizon, ErrNotYet, ErrNotConsistent, ErrNoBranch, or are a
// *CorruptError, a *DamagedError or a *NotHereError. dst is undefined after an error.
func (s *Store) Page(ctx context.Context, branch uint32, key pg.PageKey, at pg.LSN, dst pg.Page) error {
	return s.timedPage(ctx, cacheOrDisk, branch, key, at, dst)
}

// CachedPage is Page for a page that is in the page cache. It never waits or reads from disk. If it returns false, dst is
// undefined, and Page reads the page or says why it cannot be read.
func (s *Store) CachedPage(branch uint32, key pg.PageKey, at pg.LSN, dst pg.Page) bool {
	return s.timedPage(context.Background(), cacheOnly, branch, key, at, dst) == nil
}

// readMode says where a read may look for a page.
type readMode uint8

const (
	cacheOrDisk readMode = iota
	cacheOnly
)

var errNotCached = errors.New("not in the page cache")

func (s *Store) timedPage(ctx context.Context, mode readMode, branch uint32, key pg.PageKey, at pg.LSN, dst pg.Page) error {
	if s.opt.Took == nil {
		_, err := s.makePage(ctx, mode, branch, key, at, dst)
		return err
	}
	began := time.Now()
	from, err := s.makePage(ctx, mode, branch, key, at, dst)
	if err == nil {
		s.opt.Took(from, time.Since(began))
	}
	return err
}

// openFork checks that a branch answers for a page's fork at an LSN. sums tells whether its pages bear pd_checksum.
func (s *Store) openFork(branch uint32, key pg.PageKey, at pg.LSN) (b *branchState, sums bool, err error) {
	b, p, err := s.open(branch, at)
	if err != nil {
		return nil, false, err
	}
	if p.DataChecksums && s.opt.Checksum == nil {
		return nil, false, fmt.Errorf("branch %d has data checksums, but the page store was opened without Options.Checksum", branch)
	}
	if u := p.Unredone; key.Spc == 0 && u != nil && u.Metadata != 0 && at >= u.Metadata {
		return nil, false, &DamagedError{Branch: branch, Key: key, LSN: u.Metadata, Reason: u.Reason}
	}
	return b, p.DataChecksums && key.Spc != 0, nil
}

func (s *Store) makePage(ctx context.Context, mode readMode, branch uint32, key pg.PageKey, at pg.LSN, dst pg.Page) (from ReadFrom, err error) {
	if len(dst) != pg.BlockSize {
		return from, fmt.Errorf("read of %s: dst has %d bytes, want %d", key, len(dst), pg.BlockSize)
	}
	if key.Block == pg.InvalidBlock {
		return from, fmt.Errorf("%s: %w: not a block number", key, ErrNotFound)
	}
	b, sums, err := s.openFork(branch, key, at)
	if err != nil {
		return from, err
	}
	ok, summed := s.cache.At(b.id, key, at, dst)
	if ok && (summed || !sums) {
		return FromMemory, nil
	}
	version := pg.LSN(0)
	if !ok {
		if mode == cacheOnly {
			return from, errNotCached
		}
		if err := ctx.Err(); err != nil {
			return from, err
		}
		from = FromDisk
		r, v, err := s.view(ctx, b)
		if err != nil {
			return from, err
		}
		if err := s.checkRetained(b, at); err != nil {
			r.release()
			return from, err
		}
		err = r.page(v, b, key, at, dst)
		version = r.version
		if r.fetched {
			from = FromElsewhere
		}
		r.release()
		if version, err = s.readRepair(ctx, b, key, at, dst, version, err); err != nil {
			return from, err
		}
		if version != 0 {
			s.cache.Keep(b.id, key, version, at, false, dst)
		}
	}
	if sums && !dst.IsNew() {
		sum := s.opt.Checksum(dst, key.Block)
		dst.SetStoredChecksum(sum)
		if version != 0 {
			s.cache.Sum(b.id, key, version, sum)
		}
	}
	return from, nil
}

// delta is one delta of a chain that is being put together.
type delta struct {
	key     pg.PageKey
	lsn     pg.LSN
	kind    VersionKind
	content []byte // of a memtable, or
	off, n  int    // of reader.bytes
}

// expensiveDeltaCount is the chain length from which a page is expensive to rebuild, so that the cache prefers to keep it.
const expensiveDeltaCount = 8

// page makes a page as it is at an LSN, whatever the branch's progress is.
func (r *reader) page(view view, b *branchState, key pg.PageKey, at pg.LSN, dst pg.Page) error {
	r.stack, r.bytes, r.version, r.fetched = r.stack[:0], r.bytes[:0], 0, false
	asked, own := key, pg.LSN(0)
	for i := 0; ; i++ { // each copy was made before what was looked at of the one above it, so that this ends
		next, lsn, done, err := r.chain(view, b, key, at, i > 0, dst)
		if i > 0 && errors.Is(err, ErrNotFound) {
			err = &CorruptError{Branch: b.num, Key: asked.String(), LSN: at, Err: fmt.Errorf("is a copy of a page that was not there: %v", err)}
		}
		if err == nil && !done {
			err = view.ctx.Err()
		}
		if err != nil {
			return err
		}
		if i == 0 {
			own = r.version
			if own == 0 && !done {
				own = lsn + 1 // it is the same since it was copied
			}
		}
		if r.version = own; done {
			err := r.apply(b, dst)
			if err != nil {
				r.s.addRedoFailure(b.num, asked)
			}
			return err
		}
		key, at = next, lsn
	}
}

// chain pushes the deltas of a page on r.stack, newest first, down to their base, which it puts into dst. copied says that
// the page is read as the source of a database copy made at LSN at. If done is false, the page's database is itself a
// copy, and the base is page next at LSN lsn in the database that it was copied from.
func (r *reader) chain(view view, b *branchState, key pg.PageKey, at pg.LSN, copied bool, dst pg.Page) (next pg.PageKey, lsn pg.LSN, done bool, err error) {
	w := versionWalk{r: r, view: view, b: b, key: key, at: at}
	if err := w.start(copied); err != nil {
		return next, 0, false, err
	}
	cached := r.s.cache.Newest(b.id, key)
	for {
		v, ok, err := w.next()
		if err != nil {
			return next, 0, false, err
		}
		if !ok {
			return w.baseAtFloor(cached, dst)
		}
		if done, err = w.push(v, cached, dst); done || err != nil {
			return next, 0, err == nil, err
		}
	}
}

// versionWalk yields the versions of one page from an LSN downward. It hides three things from its caller: older versions
// may be in ancestor branches, may be on other nodes, and may have been cut off by a truncation.
type versionWalk struct {
	r    *reader
	view view
	b    *branchState
	key  pg.PageKey
	at   pg.LSN
	pos  pg.LSN // the next version is at or below it

	// Ancestry.
	line   uint32        // the branch that the walk is in
	prefix format.Prefix // of the page in line
	top    pg.LSN        // versions of line above it do not belong to b
	up     []ancestor    // the branches that the walk may continue in

	// Remote versions of line.
	have    Coverage
	limit   pg.LSN        // local versions at or below it do not count; 0: all count
	remote  bool          // the walk has reached limit, and continues in fetched
	fetched []PageVersion // what is left of the source's versions

	// Truncation.
	fork     pg.RelFork
	block    uint32
	size     sizeEntry
	shrink   pg.LSN    // when the fork last shrank; 0: never
	floor    sizeEntry // the last event that cut the page off; zero until resolved
	resolved bool
}

// start checks that this node stores the page and that the page exists, and positions the walk.
func (w *versionWalk) start(copied bool) (err error) {
	r, cover := w.r, w.view.cover
	w.pos, w.top, w.line, w.up = w.at, w.at, w.b.num, w.view.up
	for len(w.up) > 0 && w.at <= w.up[0].at {
		w.line, cover, w.up = w.up[0].b.num, w.up[0].cover, w.up[1:]
	}
	w.have, _ = r.s.coverageOf(cover, w.key)
	w.limit = w.have.limit(w.at)
	if copied && w.have.Complete {
		w.limit = 0 // the layers include what copies of a database need
	}
	if copied && !w.have.Owned { // this node owns the copy but not the original, which is therefore fetched
		w.have, w.limit = Coverage{Owned: true, From: w.at}, w.at
	}
	w.limit = max(w.limit, min(w.at, w.view.distrust))
	if !w.have.Owned {
		return w.notHere()
	}

	w.fork, w.block = forkOf(w.key)
	var ok bool
	if w.size, ok = w.b.currentSize(w.fork, w.at); !ok {
		if w.size, err = r.sizeOnce(w.b.num, w.fork, w.at); err != nil {
			return err
		}
	}
	if !w.size.exists || w.block >= w.size.blocks {
		return r.absent(w.b, w.key, w.fork, w.block, w.size, w.at)
	}
	w.shrink = w.size.lastShrink()
	w.prefix = r.s.pagePrefix(w.line, w.key)
	r.seek(&w.prefix, w.pos)
	return nil
}

func (w *versionWalk) notHere() error {
	return &NotHereError{Branch: w.line, Key: w.key, Shard: w.r.s.shard(w.key), At: w.pos, Have: w.have}
}

// next returns the next older version. ok is false when there is none above the floor.
func (w *versionWalk) next() (v version, ok bool, err error) {
	for {
		switch {
		case w.remote:
			if ok = len(w.fetched) > 0; ok {
				v, w.fetched = version{lsn: w.fetched[0].LSN, value: w.fetched[0].Value}, w.fetched[1:]
			}
		case w.limit != 0 && w.pos <= w.limit:
			ok = false // local versions do not count here, and neither would an error in reading them
		default:
			if v, ok, err = w.r.next(); err != nil {
				return v, false, err
			}
		}
		atLimit := !w.remote && w.limit != 0 && (!ok || v.lsn <= w.limit)
		if w.shrink != 0 && !w.resolved && (!ok || atLimit || v.lsn <= w.shrink) {
			// Versions from here on may have been cut off. Looking that up moves the reader, so the step is repeated.
			if w.floor, _, err = w.r.floor(w.b.num, w.fork, w.size, w.block); err != nil {
				return v, false, err
			}
			w.resolved = true
			if ok && !w.remote {
				w.r.seek(&w.prefix, w.pos)
				continue
			}
		}
		switch exhausted := !ok || atLimit; {
		case atLimit && w.limit > w.floor.lsn:
			err = w.fetchRest()
		case exhausted && len(w.up) > 0 && w.up[0].at > w.floor.lsn:
			err = w.enterParent()
		case exhausted, v.lsn < w.floor.lsn, v.lsn == w.floor.lsn && w.floor.op != sizeCopy: // a copy may have an image at its own LSN
			return v, false, nil
		default:
			w.pos = v.lsn - 1
			return v, true, nil
		}
		if err != nil {
			return v, false, err
		}
	}
}

// fetchRest continues the walk with the source's versions at or below the limit.
func (w *versionWalk) fetchRest() (err error) {
	r := w.r
	w.fetched, err = r.fetch(w.view, w.line, w.key, w.have, w.limit, w.at)
	if h := min(r.s.horizon(w.line), w.top); err != nil && h > w.limit {
		// The source may have garbage-collected up to the horizon. Its versions then replace the local ones up to there.
		if w.fetched, err = r.fetch(w.view, w.line, w.key, w.have, h, w.at); err == nil {
			for n := len(r.stack); n > 0 && r.stack[n-1].lsn <= h; n = len(r.stack) {
				r.stack = r.stack[:n-1]
			}
		}
	}
	w.remote = true
	return err
}

// enterParent continues the walk in the next ancestor, at the LSN where its child forked off.
func (w *versionWalk) enterParent() error {
	parent := w.up[0]
	w.line, w.pos, w.top, w.up = parent.b.num, parent.at, parent.at, w.up[1:]
	if w.have, _ = w.r.s.coverageOf(parent.cover, w.key); !w.have.Owned {
		return w.notHere()
	}
	if w.limit = w.have.limit(w.pos); w.have.Complete {
		w.limit = 0 // what a child branch needs is never removed
	}
	w.limit = max(w.limit, min(w.pos, w.view.distrust))
	w.prefix, w.remote, w.fetched = w.r.s.pagePrefix(w.line, w.key), false, nil
	w.r.seek(&w.prefix, w.pos)
	return nil
}

// push adds a version to the chain. done says that the chain is complete, with its base in dst. cached is the newest
// version of the page in the page cache.
func (w *versionWalk) push(v version, cached pg.LSN, dst pg.Page) (done bool, err error) {
	r := w.r
	if len(r.stack) == 0 {
		r.version = v.lsn
	}
	switch kind := VersionKind(v.value[0]); kind {
	case KindImage:
		if err := format.GetImage(dst, format.Body(v.value)); err != nil {
			return false, r.corrupt(&w.prefix, v.lsn, err)
		}
		return true, nil
	case KindDamaged, KindMissing:
		return false, damaged(w.b.num, w.key, v)
	case KindDelta, KindInit, KindOptional, KindZeroed:
		if v.lsn == cached && r.s.cache.Get(w.b.id, w.key, v.lsn, dst) {
			return true, nil
		}
		l := delta{key: w.key, lsn: v.lsn, kind: kind, content: format.Body(v.value)}
		if v.lent {
			l.off, l.n = len(r.bytes), len(l.content)
			r.bytes = append(r.bytes, l.content...)
			l.content = nil
		}
		r.stack = append(r.stack, l)
		if kind == KindInit {
			clear(dst)
		}
		return kind == KindInit, nil
	}
	return false, r.corrupt(&w.prefix, v.lsn, format.ErrShape)
}

// baseAtFloor ends a chain whose versions have run out: its base is a page of the database that this one was copied
// from, or else a zeroed page. The results are those of chain.
func (w *versionWalk) baseAtFloor(cached pg.LSN, dst pg.Page) (next pg.PageKey, lsn pg.LSN, done bool, err error) {
	switch floor := &w.floor; {
	case floor.op == sizeCopy && w.block < floor.left:
		if cached == floor.lsn && w.r.s.cache.Get(w.b.id, w.key, cached, dst) {
			return next, 0, true, nil
		}
		next = w.key
		next.RelFileLocator = floor.source
		return next, floor.lsn - 1, false, nil
	case floor.op == sizeLost:
		return next, 0, false, &DamagedError{Branch: w.b.num, Key: w.key, LSN: floor.lsn, Reason: lostReason}
	}
	clear(dst)
	return next, 0, true, nil
}

// absent is the error for a page that its fork doesn't have: damaged if WAL refers to it, else not found.
func (r *reader) absent(b *branchState, key pg.PageKey, fork pg.RelFork, block uint32, size sizeEntry, at pg.LSN) error {
	floor, _, err := r.floor(b.num, fork, size, block)
	if err != nil {
		return err
	}
	// Other damage made the fork hold the page, so that something has cut it off since.
	mark := format.DamagePrefix(b.num, key)
	v, ok, err := r.newest(&mark, at)
	if err != nil {
		return err
	}
	if ok && v.lsn > floor.lsn {
		return &DamagedError{Branch: b.num, Key: key, LSN: v.lsn, Reason: missingReason}
	}
	if slru, ok := key.SLRU(); ok {
		if size.exists {
			return fmt.Errorf("branch %d at %s: %s: %w: segment %s ends before it", b.num, at, key, ErrNotFound, pg.SLRUSegmentName(key.Block/pg.SLRUPagesPerSegment))
		}
		return fmt.Errorf("branch %d at %s: %s: %w: there is no segment %s of %s", b.num, at, key, ErrNotFound, pg.SLRUSegmentName(key.Block/pg.SLRUPagesPerSegment), slru)
	}
	if size.exists {
		return fmt.Errorf("branch %d at %s: %s: %w: the fork has %d blocks", b.num, at, key, ErrNotFound, size.blocks)
	}
	return fmt.Errorf("branch %d at %s: %s: %w: there is no such relation fork", b.num, at, key, ErrNotFound)
}

const missingReason = "WAL refers to the page there, but it does not exist"

func damaged(branch uint32, key pg.PageKey, v version) *DamagedError {
	e := &DamagedError{Branch: branch, Key: key, LSN: v.lsn}
	if VersionKind(v.value[0]) == KindMissing {
		e.Reason = missingReason
	} else {
		e.Reason = string(format.Body(v.value))
	}
	return e
}

// apply brings the base in dst forward through the chain, oldest delta first.
func (r *reader) apply(b *branchState, dst pg.Page) error {
	if err := r.redo(b, dst); err != nil {
		return err
	}
	if len(r.stack) >= expensiveDeltaCount {
		r.s.cache.Put(b.id, r.stack[0].key, r.stack[0].lsn, dst)
	}
	return nil
}

func (r *reader) redo(b *branchState, dst pg.Page) error {
	if len(r.stack) == 0 {
		return nil
	}
	redoer := r.s.opt.RedoerOf(b.num)
	for i := len(r.stack) - 1; i >= 0; i-- {
		l := &r.stack[i]
		delta := l.content
		if delta == nil {
			delta = r.bytes[l.off : l.off+l.n]
		}
		init := l.kind == KindInit
		if l.key.Spc != 0 && !init && dst.IsNew() {
			switch l.kind {
			case KindOptional:
				continue
			case KindZeroed:
				clear(dst)
				init = true
			default:
				return &DamagedError{Branch: b.num, Key: l.key, LSN: l.lsn, Reason: "WAL refers to the page there, but it is new"}
			}
		}
		if _, err := redoer.Redo(dst, l.key, l.lsn, init, delta); err != nil {
			return &DamagedError{Branch: b.num, Key: l.key, LSN: l.lsn, Reason: err.Error(), Err: err}
		}
	}
	return nil
}
