package chunk

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"everpage/chunk/format"

	"everpage/wal/pg"
)

// This file verifies the invariants of the stored data. It scans a snapshot of the tables, and holds Store.mu only
// while it checks the progress.

// Violation is a broken invariant that Check found.
type Violation struct {
	Branch uint32
	Key    string // the affected object
	LSN    pg.LSN
	Text   string
}

// Walked counts the data that Check examined.
type Walked struct {
	Keys  uint64
	Bytes uint64 // of keys and values
}

// Check flushes the store, scans all of it and calls report for each broken invariant. It verifies key format and
// order, checksums, truncation lists, that deltas have a base, that versions lie within their fork, the commit index
// and progress. An unreadable table is a violation; an error means that the scan itself failed.
//
// Writers may run concurrently. report may be called with the store locked, and must not call its methods.
func (s *Store) Check(ctx context.Context, report func(Violation)) (Walked, error) {
	if err := s.Flush(); err != nil {
		return Walked{}, err
	}
	r, it, covers, err := s.checkView()
	if err != nil {
		return Walked{}, err
	}
	defer r.release()
	defer it.Close()
	c := &checker{
		r: r, it: it, report: report, high: map[uint32]pg.LSN{}, readable: map[uint32]pg.LSN{}, progress: map[uint32]bool{}, covers: covers,
		horizon: map[uint32]pg.LSN{},
	}
	s.mu.Lock()
	s.branches.Range(func(_, v any) bool {
		b := v.(*branchState)
		if p := b.current(); p != nil {
			c.high[b.num], c.readable[b.num], c.horizon[b.num] = max(b.high, b.reach), p.Readable, p.Horizon
			c.checkProgress(b.num, p, b.durable)
		}
		return true
	})
	s.mu.Unlock()
	for it.First(); it.Valid(); it.Next() {
		if err := ctx.Err(); err != nil {
			return c.walked, err
		}
		c.visit(it)
	}
	c.endGroup()
	if err := it.Error(); err != nil {
		report(Violation{Key: fmt.Sprintf("key beyond %x", c.lastKey), Text: fmt.Sprintf("cannot be read: %v", err)})
		return c.walked, nil // the scan has not reached the progress records
	}
	for b := range c.high {
		if !c.progress[b] {
			report(Violation{Branch: b, Key: "progress", Text: "is missing"})
		}
	}
	return c.walked, nil
}

// checkView returns a reader and an iterator that are consistent with the returned coverage of all lineages.
func (s *Store) checkView() (*reader, iterator, map[uint32]*cover, error) {
	for {
		covers := map[uint32]*cover{}
		s.branches.Range(func(k, v any) bool {
			covers[k.(uint32)] = v.(*branchState).cover.Load()
			return true
		})
		r, err := s.reader()
		if err != nil {
			return nil, nil, nil, err
		}
		it, err := s.iterator(0)
		if err != nil {
			r.release()
			return nil, nil, nil, err
		}
		same := true
		s.branches.Range(func(k, v any) bool {
			same = covers[k.(uint32)] == v.(*branchState).cover.Load()
			return same
		})
		if same {
			return r, it, covers, nil
		}
		r.release()
		it.Close()
	}
}

type checker struct {
	r        *reader
	it       iterator
	report   func(Violation)
	walked   Walked
	high     map[uint32]pg.LSN
	readable map[uint32]pg.LSN
	progress map[uint32]bool
	covers   map[uint32]*cover
	horizon  map[uint32]pg.LSN // versions at or below it may have been collected
	lastKey  []byte

	// The object being walked, newest version first.
	p        format.Prefix
	any      bool
	open     []*openPack // pairs with versions that are not yet checked
	sizes    []sizeEntry
	versions []pageVersion
	commit   commitEntry // the next newer entry of the commit index
	commits  bool
}

type pageVersion struct {
	lsn    pg.LSN
	kind   VersionKind
	pruned bool
}

func (c *checker) violation(lsn pg.LSN, format string, args ...any) {
	c.report(Violation{Branch: c.p.Branch(), Key: c.p.String(), LSN: lsn, Text: fmt.Sprintf(format, args...)})
}

func (c *checker) visit(it iterator) {
	key := it.Key()
	if c.lastKey != nil && bytes.Compare(key, c.lastKey) <= 0 {
		c.report(Violation{Key: fmt.Sprintf("key %x", key), Text: fmt.Sprintf("is out of order after key %x", c.lastKey)})
	}
	c.lastKey = append(c.lastKey[:0], key...)
	p, lsn, ok := format.SplitKey(key)
	if !ok || p.Class() < format.ClassPage || p.Class() >= format.ClassEnd {
		c.report(Violation{Key: fmt.Sprintf("key %x", key), Text: "is not a valid page store key"})
		return
	}
	if !c.any || p != c.p {
		c.endGroup()
		c.p, c.any = p, true
	}
	c.drain(lsn + 1)
	v, err := it.ValueAndErr()
	if err != nil {
		c.violation(lsn, "cannot be read: %v", err)
		return
	}
	c.walked.Keys++
	c.walked.Bytes += uint64(len(key) + len(v))
	high, known := c.high[p.Branch()]
	if !known {
		c.violation(lsn, "belongs to a lineage that has no progress record")
		return
	}
	if p.Class() < format.ClassProgress && lsn > high {
		c.violation(lsn, "is beyond the last LSN of its lineage, %s", high)
	}
	o := &openPack{}
	err = format.VersionsOf(key, v, func(*format.Prefix, pg.LSN, []byte) error { return nil })
	if err == nil {
		err = o.take(key, lsn, v)
	}
	if err != nil {
		c.violation(lsn, "%v", err)
		return
	}
	c.open = append(c.open, o)
}

// drain checks the versions at or above from in the open pairs, newest first and once for each LSN. Later pairs have no
// such versions.
func (c *checker) drain(from pg.LSN) {
	for {
		var next *openPack
		for _, o := range c.open {
			if o.i < o.N && o.LSN(o.i) >= from && (next == nil || o.LSN(o.i) > next.LSN(next.i)) {
				next = o
			}
		}
		if next == nil {
			break
		}
		lsn := next.LSN(next.i)
		c.value(c.p, lsn, next.Value(next.i))
		for _, o := range c.open {
			if o.i < o.N && o.LSN(o.i) == lsn {
				o.i++
			}
		}
	}
	c.open = slices.DeleteFunc(c.open, func(o *openPack) bool { return o.i == o.N })
}

// value checks one value, and records what endGroup needs.
func (c *checker) value(p format.Prefix, lsn pg.LSN, v []byte) {
	switch p.Class() {
	case format.ClassPage:
		c.pageValue(p, lsn, v)
	case format.ClassSize:
		e, err := getSize(lsn, v)
		if err != nil {
			c.violation(lsn, "%v", err)
			return
		}
		if f := p.PageKey(); f.Spc == 0 && e.blocks > pg.SLRUPagesPerSegment {
			c.violation(lsn, "an SLRU segment has %d pages", e.blocks)
		}
		c.sizes = append(c.sizes, e)
	case format.ClassMeta:
		if v[0] != metaSet && v[0] != metaGone {
			c.violation(lsn, "has unknown kind %d", v[0])
		}
	case format.ClassCommit:
		c.commitValue(p, lsn, v)
	case format.ClassXID:
		c.xidValue(p, lsn, v)
	case format.ClassRestore:
		if b := format.Body(v); len(b) < restoreBody || restorePrefix(p.Branch(), string(b[restoreBody:])) != p {
			c.violation(lsn, "%v", format.ErrShape)
		}
	case format.ClassDamage:
		c.damageValue(p, lsn)
	case format.ClassCopy:
		if len(format.Body(v)) != copyBody {
			c.violation(lsn, "%v", format.ErrShape)
		}
	case format.ClassCoverage:
		if _, _, err := getCoverage(v); err != nil || lsn != 0 {
			c.violation(lsn, "%v", format.ErrShape)
		}
	case format.ClassProgress:
		var sp storedProgress
		if err := json.Unmarshal(format.Body(v), &sp); err != nil || lsn != 0 {
			c.violation(lsn, "%v", format.ErrShape)
			return
		}
		c.progress[p.Branch()] = true
	}
}

func (c *checker) pageValue(p format.Prefix, lsn pg.LSN, v []byte) {
	kind := VersionKind(v[0])
	if kind < KindImage || kind > KindMissing {
		c.violation(lsn, "has unknown kind %d", kind)
		return
	}
	if kind == KindImage {
		if err := format.GetImage(make(pg.Page, pg.BlockSize), format.Body(v)); err != nil {
			c.violation(lsn, "%v", err)
		}
	}
	if key := p.PageKey(); key.Block == pg.InvalidBlock || (key.Spc == 0 && (key.Rel != 0 || key.Fork != 0)) {
		c.violation(lsn, "is not a valid page")
	} else if want := c.r.s.shard(key); uint16(want) != p.Shard() {
		c.violation(lsn, "is in shard %d, but belongs to shard %d", p.Shard(), want)
	}
	c.versions = append(c.versions, pageVersion{lsn, kind, isPruned(v)})
}

func (c *checker) commitValue(p format.Prefix, lsn pg.LSN, v []byte) {
	e, err := getCommit(lsn, v)
	if err != nil {
		c.violation(lsn, "%v", err)
		return
	}
	if c.commits {
		c.checkCommit(e)
	}
	if e.XID != 0 && lsn/xidSpan > c.horizon[p.Branch()]/xidSpan && lsn <= c.readable[p.Branch()] {
		x := format.XIDPrefix(p.Branch(), e.XID)
		if d, ok, err := c.r.newest(&x, lsn); err != nil || !ok || d.lsn/xidSpan != lsn/xidSpan {
			c.violation(lsn, "transaction %d cannot be found by its ID: %v", e.XID, err)
		}
	}
	c.commit, c.commits = e, true
}

func (c *checker) xidValue(p format.Prefix, lsn pg.LSN, v []byte) {
	e, err := getCommit(lsn, v)
	if err != nil {
		c.violation(lsn, "%v", err)
		return
	}
	i, ok, err := c.r.commitAt(p.Branch(), lsn)
	if err == nil && (!ok || i.End != lsn) && lsn <= c.horizon[p.Branch()] {
		return // the two indexes are collected separately, each when that is worthwhile
	}
	if err != nil || !ok || i.End != lsn || i.XID/format.XIDsTogether != p.Num(0) || i != e {
		c.violation(lsn, "differs from the commit index: %v", err)
	}
}

func (c *checker) damageValue(p format.Prefix, lsn pg.LSN) {
	if lsn > c.readable[p.Branch()] {
		return // an uncommitted record may be stored in part, and will be replayed
	}
	if have := c.coverage(p.Branch(), p.PageKey()); !have.Owned || lsn <= max(have.From, c.horizon[p.Branch()]) {
		return
	}
	what := c.r.s.pagePrefix(p.Branch(), p.PageKey())
	if p.PageKey().Block == pg.InvalidBlock {
		what = format.SizePrefix(p.Branch(), p.PageKey().RelFork)
	}
	if d, ok, err := c.r.newest(&what, lsn); err != nil || !ok || d.lsn != lsn {
		c.violation(lsn, "%s has no version there: %v", what, err)
	}
}

func (c *checker) checkProgress(branch uint32, p, durable *Progress) {
	bad := func(format string, args ...any) {
		c.report(Violation{Branch: branch, Key: "progress", Text: fmt.Sprintf(format, args...)})
	}
	if p.Consistent != 0 && (p.Consistent < p.Start || p.Consistent > p.Readable) {
		bad("consistent at %s, started at %s, readable to %s", p.Consistent, p.Start, p.Readable)
	}
	if p.Resume > p.Readable {
		bad("resumes at %s, beyond the readable LSN %s", p.Resume, p.Readable)
	}
	if durable != nil && (durable.Resume > p.Resume || durable.Readable > p.Readable || durable.Start > p.Start) {
		bad("is durable to %s and resumes at %s, beyond the committed %s and %s", durable.Readable, durable.Resume, p.Readable, p.Resume)
	}
}

// checkCommit compares an entry of the commit index with the next newer one.
func (c *checker) checkCommit(older commitEntry) {
	newer := c.commit
	if newer.End <= c.horizon[c.p.Branch()] {
		return
	}
	if want := max(older.maxTime, newer.Time); newer.maxTime != want {
		c.violation(newer.End, "its running maximum commit time is %d, expected %d", newer.maxTime, want)
	}
	if newer.Start < older.End || newer.End <= newer.Start {
		c.violation(newer.End, "its record starts at %s, but the previous one ends at %s", newer.Start, older.End)
	}
}

// endGroup checks the invariants that span all versions of the current object.
func (c *checker) endGroup() {
	if !c.any {
		return
	}
	c.drain(0)
	switch c.p.Class() {
	case format.ClassPage:
		c.endPage()
	case format.ClassSize:
		c.endSize()
	case format.ClassCommit:
		if _, ok := c.r.ancestry[c.p.Branch()]; ok {
			break // the index continues in the parent
		}
		if c.horizon[c.p.Branch()] != 0 {
			break // earlier entries were collected
		}
		if c.commits && c.commit.maxTime != c.commit.Time {
			c.violation(c.commit.End, "the first entry's running maximum commit time differs from its own time")
		}
	}
	c.any, c.commits = false, false
	c.sizes, c.versions = c.sizes[:0], c.versions[:0]
}

func (c *checker) endSize() {
	shrink := pg.LSN(0)
	var older sizeEntry
	if f, ok := c.r.ancestry[c.p.Branch()]; ok {
		var err error
		if older, err = c.r.sizeAt(c.p.Branch(), c.p.PageKey().RelFork, f.at); err != nil {
			c.violation(f.at, "could not read its fork's size at the start of the lineage: %v", err)
		}
		shrink = older.lastShrink()
	}
	for i := len(c.sizes) - 1; i >= 0; i-- {
		e := c.sizes[i]
		if e.link != shrink && !c.r.s.collected(c.p.Branch(), e.link) {
			c.violation(e.lsn, "records the fork's last truncation at %s, but it was at %s", e.link, shrink)
		}
		if e.shrinks() {
			shrink = e.lsn
		}
		if e.lsn <= c.horizon[c.p.Branch()] {
			older = e
			continue
		}
		switch e.op {
		case sizeGrow:
			if !e.exists || e.blocks == 0 || older.exists && e.blocks <= older.blocks {
				c.violation(e.lsn, "grows from %d to %d blocks", older.blocks, e.blocks)
			}
		case sizeCreate:
			if !e.exists || e.blocks != 0 || older.exists {
				c.violation(e.lsn, "creates a fork of %d blocks over an existing one of %d", e.blocks, older.blocks)
			}
		case sizeTruncate:
			if !e.exists || e.blocks > older.blocks || e.blocks > e.left {
				c.violation(e.lsn, "truncates to %d blocks of %d", e.blocks, older.blocks)
			}
		case sizeDrop, sizeAbsent:
			if e.blocks != 0 || e.left != 0 || e.op == sizeAbsent && (e.exists || older.exists) {
				c.violation(e.lsn, "an absent fork has %d blocks", e.blocks)
			}
		case sizeCopy:
			f := c.p.PageKey().RelFork
			f.RelFileLocator = e.source
			src, err := c.r.sizeAt(c.p.Branch(), f, e.lsn-1)
			if err != nil || !src.exists || src.blocks != e.blocks {
				c.violation(e.lsn, "copies %d blocks of %s, which has %d: %v", e.blocks, f, src.blocks, err)
			}
		}
		older = e
	}
}

func (c *checker) coverage(branch uint32, key pg.PageKey) Coverage {
	cover := c.covers[branch]
	if cover == nil {
		cover = everything
	}
	have, _ := c.r.s.coverageOf(cover, key)
	return have
}

func (c *checker) endPage() {
	key := c.p.PageKey()
	fork, block := forkOf(key)
	have := c.coverage(c.p.Branch(), key)
	if !have.Owned {
		return // leftover data that DropShard removes
	}
	for i, v := range c.versions {
		if v.lsn > c.readable[c.p.Branch()] {
			continue // uncommitted, so its size entry may be missing
		}
		if v.lsn <= c.horizon[c.p.Branch()] {
			continue // the size entry may have been collected
		}
		if v.pruned {
			continue // it is below the horizon of the store that the shard was copied from
		}
		e, err := c.r.sizeAt(c.p.Branch(), fork, v.lsn)
		if err != nil {
			c.violation(v.lsn, "could not read its fork's size: %v", err)
			continue
		}
		if v.kind == KindDamaged || v.kind == KindMissing {
			mark := format.DamagePrefix(c.p.Branch(), key)
			if d, ok, err := c.r.newest(&mark, v.lsn); err != nil || !ok || d.lsn != v.lsn {
				c.violation(v.lsn, "is damaged, but has no damage marker: %v", err)
			}
		}
		has := e.exists && block < e.blocks
		if v.kind == KindMissing {
			if before, err := c.r.sizeAt(c.p.Branch(), fork, v.lsn-1); err != nil || (has && before.exists && block < before.blocks) {
				c.violation(v.lsn, "is marked as missing, but is within its fork of %d blocks: %v", e.blocks, err)
			}
			continue
		}
		if !has {
			c.violation(v.lsn, "is beyond the end of its fork of %d blocks", e.blocks)
			continue
		}
		if v.kind != KindDelta || v.lsn <= have.From {
			continue
		}
		c.checkBase(i, e, have)
	}
}

// checkBase requires a base for one of the page's deltas: an older version above the floor, or one in the database that was
// copied. size is the fork's at that delta.
func (c *checker) checkBase(i int, size sizeEntry, have Coverage) {
	fork, block := forkOf(c.p.PageKey())
	lsn := c.versions[i].lsn
	floor, cut, err := c.r.floor(c.p.Branch(), fork, size, block)
	if err != nil {
		c.violation(lsn, "could not read its fork's truncations: %v", err)
		return
	}
	if !have.Complete && floor.lsn <= have.From {
		return // the base has not been imported yet
	}
	if f, ok := c.r.ancestry[c.p.Branch()]; ok && floor.lsn <= f.at {
		return // the base may be in the parent
	}
	hasOlder := i+1 < len(c.versions) && c.versions[i+1].lsn > floor.lsn
	isCopied := cut && floor.op == sizeCopy && block < floor.left
	if !hasOlder && !isCopied && !c.truncatedLater(fork, block, lsn) {
		c.violation(lsn, "is a delta without a base image")
	}
}

// truncatedLater reports whether a truncation or drop after lsn removed the block. That excuses a WAL reference to the
// block while it was uninitialized.
func (c *checker) truncatedLater(fork pg.RelFork, block uint32, lsn pg.LSN) bool {
	e, err := c.r.sizeAt(c.p.Branch(), fork, c.high[c.p.Branch()])
	if err != nil {
		return false
	}
	floor, cut, err := c.r.floor(c.p.Branch(), fork, e, block)
	return err == nil && cut && floor.lsn > lsn
}
