package sim

// This file decides which confirmed commits of "everpage primary" may be lost without an order of the script.
//
// A commit that has outlasted the nodes in a directory must come back after a recovery, whatever the object store has missed.
// That takes the directories of its own timeline, and of all earlier ones whose end the store may lack.

import (
	"slices"

	"everpage/backup"
	"everpage/deploy/test/sim/simpg"
	"everpage/wal/pg"
)

// noteRecovery follows the loss of all nodes. m may be nil.
func (m *managed) noteRecovery() {
	if m == nil {
		return
	}
	for _, c := range m.source.ledger.commits(func(*simpg.Commit) bool { return true }) {
		m.undelivered[c] = true
	}
	known := m.machinesInRoot()
	for _, d := range m.allDirectories() {
		if d.successor.followed.Load() && !slices.Contains(known, d.host.name) {
			d.isGone = true // it may report too late
		}
	}
	m.excuseUndeliverable()
}

// machinesInRoot returns the names of the agents for which recovered nodes wait.
func (m *managed) machinesInRoot() []string {
	w := m.source.w
	root, err := backup.ReadRoot(w.ctx, w.bucket.objects)
	w.must(err)
	if root.Sender == nil {
		return nil
	}
	return root.Sender.Machines
}

// excuseUndeliverable gives up the commits that recovered nodes cannot get, because a directory is gone.
func (m *managed) excuseUndeliverable() {
	ledger := m.source.ledger
	gone := []pg.TimelineID{m.handedOver}
	for _, d := range m.allDirectories() {
		if d.isGone && d.successor.followed.Load() {
			gone = append(gone, d.timeline)
		}
	}
	stored := ledger.newestStoredTimeline()
	for c := range m.undelivered {
		isNeeded := func(timeline pg.TimelineID) bool { return stored <= timeline && timeline <= c.Timeline }
		if !ledger.hasCopy(c) && slices.ContainsFunc(gone, isNeeded) {
			m.lost[c] = true
		}
	}
}

// excuseUncopied precedes the operator's override of a refusal. That may lose only the commits whose nodes have all lost them,
// since a directory delivers its WAL only after a recovery.
func (m *managed) excuseUncopied() {
	ledger := m.source.ledger
	for _, c := range m.confirmed() {
		if !ledger.hasCopy(c) && !m.undelivered[c] {
			m.lost[c] = true
		}
	}
}
