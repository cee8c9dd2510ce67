package overlay

import (
	"fmt"
	"sync/atomic"
	"time"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// retryUnreadableAfter allows for a later image of a page in the WAL, and for a repair of the nodes.
const retryUnreadableAfter = 10 * time.Minute

// unreadable has the local pages that eviction skips, because the nodes could not produce them for a comparison. Finding one
// takes several requests, so it is remembered for a while.
type unreadable struct {
	pages atomic.Pointer[datadir.Losses] // nil before the first sweep
	since time.Time                      // by Dir.evicting
}

// expire is called at the start of a sweep.
func (u *unreadable) expire() {
	if time.Since(u.since) >= retryUnreadableAfter {
		u.pages.Store(&datadir.Losses{})
		u.since = time.Now()
	}
}

func (u *unreadable) add(s segment, block pg.BlockNumber, cause error) {
	u.pages.Load().Add(s.RelFork, s.first()+block, cause)
}

// of returns the ascending blocks of a whole fork.
func (u *unreadable) of(fork pg.RelFork) []pg.BlockNumber { return u.pages.Load().Blocks(fork) }

// Unreadable returns the size of the pages that eviction has lately skipped because the nodes cannot read them, and an error
// that describes the first one. That is nil if there are none.
func (d *Dir) Unreadable() (bytes int64, first error) {
	lost := d.unreadable.pages.Load()
	if lost.Pages() == 0 {
		return 0, nil
	}
	fork := lost.Forks()[0]
	first = fmt.Errorf("block %d of %s: %w", lost.Blocks(fork)[0], d.origin.Major.RelationPath(fork, 0), lost.Cause(fork))
	return int64(lost.Pages()) * pg.BlockSize, first
}
