package wal

import (
	"bytes"

	"everpage/wal/pg"
)

// unusedHistory is valid for every timeline, but no server can follow it: it leaves timeline 1 before the first record.
const unusedHistory = "1\t0/1\tno primary used this timeline\n"

// IsUnusedHistory reports whether the content of a history file is the placeholder that History.File returns.
func IsUnusedHistory(content []byte) bool { return bytes.Equal(content, []byte(unusedHistory)) }

// File returns a history file for a timeline from 2 up to h's own: the real one for a member of h, otherwise a
// placeholder.
//
// PostgreSQL expects a file for every number. A recovery takes the first missing one for the end (findNewestTimeLine),
// and a standby asks its primary for all of them (WalRcvFetchTimeLineHistoryFiles).
func (h History) File(tli pg.TimelineID) []byte {
	if tli == h.Timeline {
		return h.Format()
	}
	for i, e := range h.Parents {
		if e.Timeline == tli && i > 0 {
			return History{Timeline: tli, Parents: h.Parents[:i]}.Format()
		}
	}
	return []byte(unusedHistory)
}
