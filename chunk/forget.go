package chunk

import (
	"context"
	"fmt"
	"slices"

	"everpage/chunk/format"
	"everpage/cluster/placement"
	"everpage/redo"
	"everpage/wal/pg"
)

// This file forgets objects that were removed below the horizon: it deletes their last version, which every listing
// would have to skip. The last size entry of a dropped relation fork hides the fork's pages in case PostgreSQL reuses
// the file name, so it may go only when those pages cannot come back:
//
//   - This store has none of them, and no ancestor knows the fork.
//   - The backup has none of them and will get none; see forget_backup.go.
//   - A peer that still has some also has the entry. It leaves them out of Versions. It leaves them out of its layers
//     once it has our horizon and pins, and until then ImportLayer rejects those layers by Progress.Forgotten.
//
// The backup must not be read while the tables are locked. Measuring a key range therefore only lists the forks that
// meet the first condition, as candidates. Those that also meet the second are approved, and the rewrite of the range
// checks the first one again.
//
// SLRU segments keep their entries, because their names are reused all the time.
//
// A fork also keeps its entry if a branch dropped it, a database was copied from it, or one of its chunks is evicted,
// and so does every fork while one of the store's shards is incomplete.

// forgetting is a collector's state for the current key range.
type forgetting struct {
	candidates []candidate
	approved   map[pg.RelFork]pg.LSN // with the LSN of the drop; nil while candidates are listed
	local      *localPages           // for the current iterators; nil until it is needed
}

// candidate is a dropped fork that only the backup may keep from being forgotten.
type candidate struct {
	fork    pg.RelFork
	dropped pg.LSN
	absent  []pg.LSN // moments at which the fork is known not to exist
}

// ForgetDropped is Collect for the sizes of forks only. It is cheap, and useful if the backup has shrunk since the last
// pass.
func (s *Store) ForgetDropped(ctx context.Context, branch uint32, opt CollectOptions) (Collected, error) {
	c, err := newCollector(ctx, s, branch, opt)
	if err != nil || c.horizon == 0 {
		return Collected{}, err
	}
	c.start()
	err = c.ranges(branchRange(format.ClassSize, branch))
	return c.total, err
}

// forgets reports whether all versions of an object may be deleted. needs is the result of collector.needed.
func (c *collector) forgets(p *format.Prefix, needs []pg.LSN) (bool, error) {
	switch {
	case c.opt.Backup == nil:
		return false, nil
	case p.Class() == format.ClassSize && p.PageKey().Spc != 0:
		return c.forgetsFork(p.PageKey().RelFork, needs)
	case p.Class() == format.ClassMeta && slices.Contains(forgettableMeta[:], redo.MetaKind(p.Num(0))):
		return c.forgetsMeta(p, needs)
	}
	return false, nil
}

// forgettableMeta lists the kinds for which a removed object equals one that never existed. A tablespace does not; see
// droppedSpaces.
var forgettableMeta = [...]redo.MetaKind{redo.MetaRelMap, redo.MetaDatabase, redo.MetaTwoPhase, redo.MetaOrigin}

// forgetsMeta is forgets for a metadata object. Its older versions cannot come back without the removal, because a store
// imports metadata only as a whole, and exports no delta that starts below its horizon.
func (c *collector) forgetsMeta(p *format.Prefix, needs []pg.LSN) (bool, error) {
	last, found, err := c.pages.newest(p, ^pg.LSN(0))
	if err != nil || !found || last.value[0] != metaGone || last.lsn > c.horizon {
		return false, err
	}
	forkPoint := c.pages.ancestry[c.b.num].at // what the ancestors have there would show again
	for _, at := range append(slices.Clip(needs), forkPoint) {
		v, found, err := c.pages.newest(p, at)
		if err != nil || (found && v.value[0] != metaGone) {
			return false, err
		}
	}
	return true, nil
}

// forgetsFork is forgets for the size of a relation fork. It also lists the candidates.
func (c *collector) forgetsFork(fork pg.RelFork, needs []pg.LSN) (bool, error) {
	last, err := c.pages.sizeAt(c.b.num, fork, ^pg.LSN(0))
	if err != nil || !last.isDrop() || last.lsn > c.horizon {
		return false, err
	}
	if parent, forked := c.pages.ancestry[c.b.num]; forked {
		inherited, err := c.pages.sizeAt(c.b.num, fork, parent.at)
		if err != nil || inherited.lsn != 0 {
			return false, err
		}
	}
	for _, at := range dropped(needs, last.lsn) {
		e, err := c.pages.sizeAt(c.b.num, fork, at)
		if err != nil || (e.lsn != 0 && !e.isDrop()) {
			return false, err
		}
	}
	f := &c.forgetting
	if f.local == nil {
		f.local = newLocalPages(c.pages, c.b.num, c.view.cover)
	}
	lacks, err := f.local.lack(fork)
	if err != nil || !lacks {
		return false, err
	}
	if f.approved == nil {
		f.candidates = append(f.candidates, candidate{fork: fork, dropped: last.lsn, absent: needs})
	}
	return f.approved[fork] == last.lsn, nil
}

func (e *sizeEntry) isDrop() bool { return e.op == sizeDrop && !e.exists }

// localPages tells of which forks a store has pages or damage markers, or awaits some. The size of a dropped fork is no
// longer known, so it may have had a chunk in any shard.
type localPages struct {
	r       *reader
	branch  uint32
	filling bool                // some shard is incomplete
	evicted map[pg.RelFork]bool // forks with an incomplete chunk

	// The first key at or after the last fork that was asked for, which spares most searches.
	nextPage   []format.Prefix // by shard
	nextDamage format.Prefix
}

func newLocalPages(r *reader, branch uint32, cover *cover) *localPages {
	l := &localPages{r: r, branch: branch, evicted: map[pg.RelFork]bool{}, nextPage: make([]format.Prefix, r.s.opt.Shards)}
	for shard := range placement.Shard(r.s.opt.Shards) {
		if have := cover.shard(shard); have.Owned && !have.Complete {
			l.filling = true
		}
	}
	for k, have := range cover.chunks {
		if !have.Complete {
			l.evicted[k.RelFork] = true
		}
	}
	return l
}

// lack reports whether the store has nothing of a fork, and awaits nothing. Forks must be given in ascending order.
func (l *localPages) lack(fork pg.RelFork) (bool, error) {
	if l.filling || l.evicted[fork] {
		return false, nil
	}
	first := pg.PageKey{RelFork: fork}
	for shard := range l.nextPage {
		lacks, err := l.lackFrom(format.PagePrefix(l.branch, placement.Shard(shard), first), &l.nextPage[shard])
		if err != nil || !lacks {
			return false, err
		}
	}
	return l.lackFrom(format.DamagePrefix(l.branch, first), &l.nextDamage)
}

// lackFrom advances next to the prefix of a fork's block 0, and reports whether it then lies beyond that fork.
func (l *localPages) lackFrom(start format.Prefix, next *format.Prefix) (bool, error) {
	if next.Compare(&start) < 0 {
		found, err := l.seek(start)
		if err != nil {
			return false, l.r.corrupt(&start, 0, err)
		}
		*next = found
		next.SetBlock(0)
	}
	return *next != start, nil
}

// seek returns the first object of the tables at or after start, or a prefix after all objects.
func (l *localPages) seek(start format.Prefix) (format.Prefix, error) {
	it := l.r.it
	if !it.SeekGE(start[:]) {
		return format.Prefix{format.ClassEnd}, it.Error()
	}
	found, _, known := format.SplitKey(it.Key())
	if !known {
		return found, format.ErrShape
	}
	return found, nil
}

// beginForgetting precedes the deletion of the approved forks. It durably records up to where entries may be missing,
// and invalidates the running imports, whose layers may be older than those that the backup has now.
func (c *collector) beginForgetting() error {
	var upTo pg.LSN
	for _, at := range c.forgetting.approved {
		upTo = max(upTo, at)
	}
	if upTo == 0 {
		return nil
	}
	c.s.mu.Lock()
	if p := c.b.current(); p != nil && p.Forgotten < upTo {
		next := *p
		next.Forgotten = upTo
		c.b.progress.Store(&next)
		c.b.dirty = true
	}
	c.s.mu.Unlock()
	if err := c.s.flush(true); err != nil {
		return err
	}
	c.s.covering.Lock()
	defer c.s.covering.Unlock()
	for shard := range placement.Shard(c.s.opt.Shards) {
		c.b.shrink(shard)
	}
	return nil
}

// checkNotForgotten rejects a peer's base layer that may have pages of forks that this store has forgotten.
func (s *Store) checkNotForgotten(l Layer) error {
	p, _ := s.Progress(l.Branch)
	forks := s.ancestry().children(l.Branch)
	endedPin := slices.ContainsFunc(l.Pins, func(at pg.LSN) bool { return at < p.Forgotten && !p.Retains(at) && !slices.Contains(forks, at) })
	if l.Lo < p.Forgotten || endedPin {
		return fmt.Errorf("import of %s: %w: its source has yet to give up the history before %s", l.what(), ErrNotYet, p.Forgotten)
	}
	return nil
}

// droppedAt returns the LSN of the last drop of a page's fork at or below an LSN, or 0. Another store may have forgotten
// that drop, even if this store's horizon has not passed it yet.
func (r *reader) droppedAt(branch uint32, key pg.PageKey, at pg.LSN) (pg.LSN, error) {
	if key.Spc == 0 {
		return 0, nil
	}
	shrinks, err := r.shrinks(branch, key.RelFork, at)
	if err != nil {
		return 0, err
	}
	for _, e := range shrinks {
		if e.isDrop() {
			return e.lsn, nil
		}
	}
	return 0, nil
}
