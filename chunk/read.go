package chunk

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/chunk/format"

	"everpage/wal/pg"
)

// This file reconstructs pages. A read checks the progress, tries the page cache, acquires a view, checks the horizon
// again and applies the page's chain. The second check proves that garbage collection had not deleted a needed version
// when the iterator was opened. A read takes only locks that follow Store.mu in the lock order.

// open checks that a lineage is readable at an LSN.
func (s *Store) open(branch uint32, at pg.LSN) (*branchState, *Progress, error) {
	b := s.branch(branch)
	p := b.current()
	switch {
	case p == nil:
		return nil, nil, fmt.Errorf("lineage %d: %w", branch, ErrNoBranch)
	case p.Consistent == 0:
		return nil, nil, fmt.Errorf("lineage %d at %s: %w: the initial import has not reached its end LSN", branch, at, ErrNotConsistent)
	case at < p.Consistent:
		return nil, nil, fmt.Errorf("lineage %d at %s: %w: the oldest readable LSN is %s", branch, at, ErrBelowHorizon, p.Consistent)
	case !s.isRetained(p, at):
		return nil, nil, s.belowHorizon(branch, p, at)
	case at > p.Readable:
		return nil, nil, fmt.Errorf("lineage %d at %s: %w: the latest readable LSN is %s", branch, at, ErrNotYet, p.Readable)
	}
	return b, p, nil
}

// isRetained reports whether garbage collection preserves the versions that a read at an LSN needs.
func (s *Store) isRetained(p *Progress, at pg.LSN) bool {
	p = s.progressAt(p, at)
	return p == nil || p.Retains(at) && forksRetained(s, p)
}

// Oldest returns the LSN from which a lineage's history is readable without gaps, or 0 if it is unknown or not yet
// consistent. Pins may be older.
func (s *Store) Oldest(branch uint32) pg.LSN {
	p := s.branch(branch).current()
	if p == nil || p.Consistent == 0 {
		return 0
	}
	if p.Unsharded {
		return max(p.Fork, p.Horizon)
	}
	if p.Fork != 0 && p.Horizon <= p.Fork {
		return max(p.Consistent, s.Oldest(p.Parent))
	}
	return max(p.Consistent, p.Horizon)
}

// horizon returns the lineage's Progress.Horizon, or 0.
func (s *Store) horizon(branch uint32) pg.LSN {
	if p := s.branch(branch).current(); p != nil {
		return p.Horizon
	}
	return 0
}

// checkRetained returns ErrBelowHorizon unless the LSN is still retained. Call it after acquiring the reader.
func (s *Store) checkRetained(b *branchState, at pg.LSN) error {
	if p := b.current(); p != nil && !s.isRetained(p, at) {
		return s.belowHorizon(b.num, p, at)
	}
	return nil
}

// readerAt acquires a reader and then checks that the LSN is still retained.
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
	return fmt.Errorf("lineage %d at %s: %w: the oldest readable LSN is %s", branch, at, ErrBelowHorizon, max(p.Horizon, p.Consistent))
}

// Page reads a page at an LSN into dst, which must have pg.BlockSize bytes. The result reflects all records that end at
// or before that LSN. Versions of an owned page that are missing or corrupt locally are fetched from the LayerSource.
// Page does not wait for WAL; see Wait.
//
// Errors wrap ErrNotFound (no such fork, or the block is past its end), ErrBelowHorizon, ErrNotYet, ErrNotConsistent,
// ErrNoBranch, a *CorruptError, a *DamagedError or a *NotHereError. dst is undefined after an error.
func (s *Store) Page(ctx context.Context, branch uint32, key pg.PageKey, at pg.LSN, dst pg.Page) error {
	return s.timedPage(ctx, cacheOrDisk, branch, key, at, dst)
}

// CachedPage is like Page, but only consults the page cache and never waits for I/O. If it returns false, dst is
// undefined, and the caller should call Page.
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

// openFork is like open, and also rejects SLRU pages while metadata is unknown. sums reports whether to set
// pd_checksum.
func (s *Store) openFork(branch uint32, key pg.PageKey, at pg.LSN) (b *branchState, sums bool, err error) {
	b, p, err := s.open(branch, at)
	if err != nil {
		return nil, false, err
	}
	if p.DataChecksums && s.opt.Checksum == nil {
		return nil, false, fmt.Errorf("lineage %d has data checksums, but the page store was opened without Options.Checksum", branch)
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
		return from, fmt.Errorf("%s: %w: invalid block number", key, ErrNotFound)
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
		r.readAsOf(key.RelFork, at)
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

// delta is one delta of the chain being read.
type delta struct {
	key     pg.PageKey
	lsn     pg.LSN
	kind    VersionKind
	content []byte // nil if the content was copied to reader.bytes
	off, n  int    // position of that copy
}

// expensiveDeltaCount is the chain length from which a page is expensive to rebuild, so that the cache prefers to keep
// it.
const expensiveDeltaCount = 8

// page reconstructs a page at an LSN, following database copies. It does not check the lineage's progress.
func (r *reader) page(view view, b *branchState, key pg.PageKey, at pg.LSN, dst pg.Page) error {
	r.stack, r.bytes, r.version, r.fetched = r.stack[:0], r.bytes[:0], 0, false
	asked, own := key, pg.LSN(0)
	for i := 0; ; i++ { // terminates, because each copy leads to a lower LSN
		next, lsn, done, err := r.chain(view, b, key, at, i > 0, dst)
		if i > 0 && errors.Is(err, ErrNotFound) {
			err = &CorruptError{Branch: b.num, Key: asked.String(), LSN: at, Err: fmt.Errorf("is a copy of a page that does not exist: %v", err)}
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
				own = lsn + 1 // unchanged since the copy
			}
		}
		r.version = own
		if done {
			err := r.apply(b, dst)
			if err != nil && !errors.Is(err, ErrNoRedoer) {
				r.s.addRedoFailure(b.num, asked)
			}
			return err
		}
		key, at = next, lsn
	}
}

// absent returns the error for a page outside its fork: a *DamagedError if WAL refers to it, and otherwise ErrNotFound.
func (r *reader) absent(b *branchState, key pg.PageKey, fork pg.RelFork, block uint32, size sizeEntry, at pg.LSN) error {
	floor, _, err := r.floor(b.num, fork, size, block)
	if err != nil {
		return err
	}
	// A marker above the floor must be an invalid-page reference, since other damage extends the fork.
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
			return fmt.Errorf("lineage %d at %s: %s: %w: segment %s ends before it", b.num, at, key, ErrNotFound, pg.SLRUSegmentName(key.Block/pg.SLRUPagesPerSegment))
		}
		return fmt.Errorf("lineage %d at %s: %s: %w: segment %s of %s does not exist", b.num, at, key, ErrNotFound, pg.SLRUSegmentName(key.Block/pg.SLRUPagesPerSegment), slru)
	}
	if size.exists {
		return fmt.Errorf("lineage %d at %s: %s: %w: the fork has %d blocks", b.num, at, key, ErrNotFound, size.blocks)
	}
	return fmt.Errorf("lineage %d at %s: %s: %w: the relation fork does not exist", b.num, at, key, ErrNotFound)
}

const missingReason = "WAL refers to the page there, but it does not exist"

func damaged(branch uint32, key pg.PageKey, v version) *DamagedError {
	e := &DamagedError{Branch: branch, Key: key, LSN: v.lsn}
	if VersionKind(v.value[0]) == KindMissing {
		e.Reason = missingReason
	} else {
		e.Reason = string(format.Body(v.value))
	}
	if isPruned(v.value) {
		e.Err = ErrBelowHorizon
	}
	return e
}

// apply replays the chain onto the base in dst, and caches the result if the chain was long.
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
		_, err := redoer.Redo(dst, l.key, l.lsn, init, delta)
		if errors.Is(err, ErrNoRedoer) {
			return fmt.Errorf("lineage %d: %w", b.num, err)
		}
		if err != nil {
			return &DamagedError{Branch: b.num, Key: l.key, LSN: l.lsn, Reason: err.Error(), Err: err}
		}
	}
	return nil
}
