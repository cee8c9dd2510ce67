package host

import (
	"slices"
	"sync/atomic"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/wal/pg"
)

// handover notices that a new primary does not wait for the nodes although its predecessor did.
type handover struct {
	lineage uint32    // that was main when commits last waited for the nodes; 0: none
	relaxed time.Time // since when they have not waited on that lineage
	lapsed  atomic.Bool
}

// deliberateAfter is how long commits must not have waited on the same lineage for that to count as the user's choice.
// A new primary can be asked a little before the cluster has its lineage.
const deliberateAfter = time.Minute

const lapsedWarning = "commits waited for the nodes on the previous primary, but do not on this one, so its loss can lose " +
	"acknowledged commits; set synchronous_standby_names and synchronous_commit on it as before"

func (h *handover) observe(main uint32, waits bool, now time.Time) {
	switch {
	case waits:
		h.lineage = main
		h.relaxed = time.Time{}
	case h.lineage != main:
	case h.relaxed.IsZero():
		h.relaxed = now
	case now.Sub(h.relaxed) >= deliberateAfter:
		h.lineage = 0
	}
	h.lapsed.Store(h.lineage != 0 && h.lineage != main)
}

// watchHandover evaluates a setting that was just read. Only the lead also knows synchronous_commit.
func (h *Host) watchHandover(s *cluster.State, leads bool) {
	if s.Follow.Kind != pg.KindPrimary {
		return
	}
	seen := h.seen.Load()
	named := seen.Any > 0 || slices.ContainsFunc(s.Nodes, func(n fsm.Node) bool { return seen.Lists(n.Name) })
	turnedDown := leads && h.activity.SynchronousNames != "" && !h.activity.CommitsWait
	h.handover.observe(s.Main, named && !turnedDown, time.Now())
}
