package archive

import (
	"context"
	"maps"
	"slices"
	"time"

	"everpage/backup/store"
	"everpage/wal/pg"
)

// KeptFrom returns the LSN at which the WAL begins that was archived within a period, or the largest LSN if there is no
// WAL. The period ends with the newest object, not with the present: WAL must not expire because the primary is down.
// An object is written after its records, so the result errs on the side of keeping more.
//
// If the store's clock is ahead of this machine's, the period ends with the present. A segment without a date counts as
// old as the next one that has a date.
func KeptFrom(ctx context.Context, s store.Store, id ID, period time.Duration) (pg.LSN, error) {
	written := map[uint64]time.Time{} // by segment number, whatever the timeline
	var newest time.Time
	err := s.List(ctx, id.dir(), func(i store.Info) error {
		if o, ok := id.parse(i.Name); ok && !i.Modified.Before(written[o.number]) {
			written[o.number] = i.Modified
			if i.Modified.After(newest) {
				newest = i.Modified
			}
		}
		return nil
	})
	if now := time.Now(); newest.After(now) {
		newest = now
	}
	from, at := ^pg.LSN(0), newest
	for _, number := range slices.Backward(slices.Sorted(maps.Keys(written))) {
		if !written[number].IsZero() {
			at = written[number]
		}
		if newest.Sub(at) <= period {
			from = id.SegmentSize.Start(number)
		}
	}
	return from, err
}
