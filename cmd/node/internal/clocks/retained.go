package clocks

import (
	"time"

	"everpage/chunk"
	"everpage/wal/pg"
)

// FirstRetained returns the first commit of a history that a retention period covers. The period ends at newest, the
// time of the source's latest commit. ok is false if all commits are older.
//
// Commit times decide, and the journal corrects them in both directions:
//
//   - A commit that is dated later than newest would hold the history until that date. It expires by its arrival.
//   - A commit that arrived within the period is retained, however old it looks.
func (j *Journal) FirstRetained(h *History, main uint32, newest time.Time, period time.Duration) (c chunk.Commit, ok bool, err error) {
	end := newest
	if now := j.Now(period); now.Before(end) {
		end = now
	}
	c, ok, err = h.FirstAfter(pg.TimestampOf(end.Add(-period)))
	if err != nil {
		return c, false, err
	}
	if ok && c.Time.Time().Sub(newest) > chunk.ClockTolerance {
		if old := j.OldUpTo(h.lineage, main, period); old >= c.End {
			return h.following(old)
		}
	}
	if recent, known := j.RecentAfter(h.lineage, main, period); known && (!ok || recent < c.End) {
		return h.following(recent)
	}
	return c, ok, nil
}

// following returns the first commit that ends after an LSN.
func (h *History) following(lsn pg.LSN) (c chunk.Commit, ok bool, err error) {
	_, next, err := h.store.Neighbours(h.lineage, lsn)
	if err != nil || next == nil {
		return c, false, err
	}
	return *next, true, nil
}

// Outlived reports whether a lineage that was made at some time has passed its deadline, and not merely by a jump of the
// node's clock.
func (j *Journal) Outlived(lineage uint32, made, deadline time.Time) bool {
	period := deadline.Sub(made)
	if age, known := j.Age(lineage); known {
		period = min(period, age)
	}
	return !j.Now(period).Before(deadline)
}
