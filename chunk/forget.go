package chunk

import (
	"fmt"
	"slices"

	"everpage/chunk/format"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file deletes the last size entry of a dropped relation fork. That entry hides the fork's pages in case
// PostgreSQL reuses the file name, so it may go only when those pages cannot come back:
//
//   - This store has none of them, and no ancestor knows the fork.
//   - The backup's base layers start after the drop, and no layer serves an earlier moment at which the fork existed.
//   - A peer that still has some also has the entry. It leaves them out of Versions. It leaves them out of its layers
//     once it has our horizon and pins, and until then ImportLayer rejects those layers by Progress.Forgotten.
//
// SLRU segments keep their entries, because their names are reused all the time.

// Served describes the reads that the layers of a lineage can answer.
type Served struct {
	From pg.LSN   // the oldest Layer.Lo of a base layer
	Pins []pg.LSN // all their Layer.Pins
}

// forgets reports whether all size entries of a fork may be deleted. needs is the result of collector.needed.
func (c *collector) forgets(p *format.Prefix, needs []pg.LSN) (bool, error) {
	fork := p.PageKey().RelFork
	if p.Class() != format.ClassSize || fork.Spc == 0 || c.opt.Backup == nil {
		return false, nil
	}
	last, err := c.pages.sizeAt(c.b.num, fork, ^pg.LSN(0))
	if err != nil || !last.isDrop() || last.lsn > c.horizon {
		return false, err
	}
	inherited, err := c.pages.sizeAt(c.b.num, fork, c.pages.ancestry[c.b.num].at)
	if err != nil || inherited.lsn != 0 {
		return false, err
	}
	for _, at := range needs {
		e, err := c.pages.sizeAt(c.b.num, fork, at)
		if err != nil || (e.lsn != 0 && !e.isDrop()) {
			return false, err
		}
	}
	if c.served == nil {
		c.foundDropped = true
		return false, nil
	}
	endedPin := slices.ContainsFunc(c.served.Pins, func(at pg.LSN) bool { return at < last.lsn && !slices.Contains(needs, at) })
	if last.lsn > c.served.From || endedPin {
		return false, nil
	}
	for k, have := range c.view.cover.chunks {
		if k.RelFork == fork && !have.Complete && have.From < last.lsn { // its pages would be fetched as of before the drop
			return false, nil
		}
	}
	return c.lacksPages(fork)
}

func (e *sizeEntry) isDrop() bool { return e.op == sizeDrop && !e.exists }

// lacksPages reports whether the store has no page and no damage marker of a fork, and awaits none. The fork's size is
// no longer known, so it may have had a chunk in any shard.
func (c *collector) lacksPages(fork pg.RelFork) (bool, error) {
	first := pg.PageKey{RelFork: fork}
	starts := []format.Prefix{format.DamagePrefix(c.b.num, first)}
	for shard := range placement.Shard(c.s.opt.Shards) {
		if have := c.view.cover.shard(shard); have.Owned && !have.Complete {
			return false, nil
		}
		starts = append(starts, format.PagePrefix(c.b.num, shard, first))
	}
	it := c.pages.it
	for _, start := range starts {
		if !it.SeekGE(start[:]) {
			if err := it.Error(); err != nil {
				return false, c.r.corrupt(&start, 0, err)
			}
			continue
		}
		found, _, known := format.SplitKey(it.Key())
		found.SetBlock(0)
		if !known || found == start {
			return false, nil
		}
	}
	return true, nil
}

// beginForgetting asks for the state of the backup, and durably records up to where entries may be missing from now on.
func (c *collector) beginForgetting() error {
	served := c.opt.Backup(c.ctx)
	served.From = min(served.From, c.horizon)
	c.s.mu.Lock()
	if p := c.b.current(); p != nil && p.Forgotten < served.From {
		next := *p
		next.Forgotten = served.From
		c.b.progress.Store(&next)
		c.b.dirty = true
	}
	c.s.mu.Unlock()
	if err := c.s.flush(true); err != nil {
		return err
	}
	c.served = &served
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
