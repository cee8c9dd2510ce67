package follow

import "everpage/wal/pg"

// RecordEnd returns the end of the last complete record, if the WAL received for a branch reaches lsn but the record
// that contains lsn is incomplete. Otherwise it returns lsn. Only complete records become readable.
func (f *Follower) RecordEnd(branch uint32, lsn pg.LSN) pg.LSN {
	f.mu.Lock()
	w := f.feeding
	f.mu.Unlock()
	if w == nil || w.st.Branch != branch || w.spool.Written() < lsn || w.spool.Durable() >= lsn {
		return lsn
	}
	durable, err := w.spool.Sync()
	if err != nil {
		return lsn
	}
	return min(durable, lsn)
}
