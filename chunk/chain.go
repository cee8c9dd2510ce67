package chunk

import (
	"everpage/chunk/format"
	"everpage/wal/pg"
)

// This file finds the chain of a page. Local versions are used only where the view's coverage guarantees that none is
// missing, and versions that a truncation cut off are never used. It read-locks branchState.mu for sizes.

// chain pushes the deltas of a page on r.stack, newest first, down to their base, which it puts into dst. copied says
// that the page is read as the source of a database copy made at LSN at. If done is false, the page's database is
// itself a copy, and the base is page next at LSN lsn in the database that it was copied from.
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
			r.asOf.noteEnd(key.RelFork, max(w.floor.lsn, w.limit))
			return w.baseAtFloor(cached, dst)
		}
		if done, err = w.push(v, cached, dst); done || err != nil {
			r.asOf.noteEnd(key.RelFork, max(v.lsn, w.limit))
			return next, 0, err == nil, err
		}
	}
}

// versionWalk yields the versions of one page from an LSN downward. It hides three things from its caller: older
// versions may be in an ancestor, may be remote, and may have been cut off by a truncation.
type versionWalk struct {
	r    *reader
	view view
	b    *branchState
	key  pg.PageKey
	at   pg.LSN
	pos  pg.LSN // the next version is at or below it

	// Ancestry.
	line   uint32        // the lineage that the walk is in
	prefix format.Prefix // of the page in line
	top    pg.LSN        // versions of line above it do not belong to b
	up     []ancestor    // the lineages that the walk may continue in

	// Remote versions of line.
	have    Coverage
	limit   pg.LSN        // local versions at or below it do not count; 0: all count
	remote  bool          // the walk has reached limit, and continues in fetched
	fetched []PageVersion // remaining versions from the LayerSource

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
		if w.size, err = r.cachedSize(w.b, w.fork, w.at); err != nil {
			return err
		}
	}
	if !w.size.exists || w.block >= w.size.blocks {
		return r.absent(w.b, w.key, w.fork, w.block, w.size, w.at)
	}
	w.shrink = w.size.lastShrink()
	inOwnTables := w.inOwnTables()
	w.prefix = r.s.pagePrefix(w.line, w.key)
	r.seek(&w.prefix, w.pos)
	if !inOwnTables {
		r.cur.table, r.cur.start = pastObject, 0
	}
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
		exhausted, continuesRemotely := !ok || atLimit, atLimit && w.limit > w.floor.lsn
		if exhausted && !continuesRemotely {
			w.skipAncestors()
		}
		switch {
		case continuesRemotely:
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

// fetchRest continues the walk with the LayerSource's versions at or below the limit.
func (w *versionWalk) fetchRest() (err error) {
	r := w.r
	w.remote = true
	w.fetched, err = r.fetch(w.view, w.line, w.key, w.have, w.limit, w.at)
	h := min(r.s.horizon(w.line), w.top)
	if err == nil || h <= w.limit {
		return err
	}
	// The source may have collected up to the horizon. Its versions then replace the local ones up to there.
	atLimit := err
	w.fetched, err = r.fetch(w.view, w.line, w.key, w.have, h, w.at)
	if err != nil {
		return JoinCopies(err, atLimit)
	}
	for n := len(r.stack); n > 0 && r.stack[n-1].lsn <= h; n = len(r.stack) {
		r.stack = r.stack[:n-1]
	}
	return nil
}

// enterParent continues the walk in the next ancestor, at the LSN where its child forked off.
func (w *versionWalk) enterParent() error {
	parent := w.up[0]
	w.line, w.pos, w.top, w.up = parent.b.num, parent.at, parent.at, w.up[1:]
	if w.have, _ = w.r.s.coverageOf(parent.cover, w.key); !w.have.Owned {
		return w.notHere()
	}
	if w.limit = w.have.limit(w.pos); w.have.Complete && !parent.pinned {
		w.limit = 0 // versions that a sharded child needs are never removed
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
