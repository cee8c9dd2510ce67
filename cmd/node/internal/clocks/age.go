package clocks

import (
	"slices"
	"time"

	"everpage/chunk"
	"everpage/wal/pg"
)

// CommitAge returns how long ago a commit happened. That is at least the time since it arrived. Its date tells more if
// the node received it late, unless an earlier commit has a later date: the primary's clock has then been set back.
func (j *Journal) CommitAge(store *chunk.Store, lineage uint32, c chunk.Commit, now time.Time) time.Duration {
	var arrived time.Duration
	list, uptime := j.arrivals(lineage)
	if i := slices.IndexFunc(list, func(a arrival) bool { return a.LSN >= c.End }); i >= 0 {
		arrived = uptime - list[i].Uptime
	}
	later, found, err := store.FirstCommitAfter(lineage, pg.TimestampOf(c.Time.Time().Add(Skew)), false)
	if err == nil && found && later.End <= c.End && len(list) > 0 {
		return arrived
	}
	return max(arrived, now.Sub(c.Time.Time()))
}
