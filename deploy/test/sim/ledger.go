package sim

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"everpage/deploy/test/sim/simpg"
	"everpage/wal/pg"
)

// ledger records what the cluster has promised about the commits of one source. It knows only what the primary and
// clients were told, and never looks into a node.
//
// A commit survives if the object store is said to have it, if a healed cluster had it, or if its parent survives and a
// node that acknowledged it still has its disk. It is retained if the retention or a pin covers it. The cluster owes
// the commits that survive and are retained.
type ledger struct {
	mu       sync.Mutex
	entries  []*entry // parents first
	byCommit map[*simpg.Commit]*entry
	pins     map[string]*pin

	retention time.Duration // the shortest that may be in effect; 0 means forever
	cutoff    time.Time     // earlier commits may have expired

	// storeSetBack is true until the cluster has had time to notice. Its claims do not count meanwhile.
	storeSetBack bool
	// gapAllowed is true if the primary may have removed WAL that no surviving copy has, since the cluster last healed.
	gapAllowed bool
	healedAt   *simpg.Commit   // the last commit then
	forks      []*simpg.Commit // after which the primary has failed over since
	baseLost   bool            // one of those failovers has lost a commit that a base backup has
}

type entry struct {
	*simpg.Commit
	copies     []string // the nodes that have acknowledged it
	replicated bool     // a healed cluster had it
	stored     bool     // the cluster has claimed that the object store has it
}

// pin is a kept point or a lease.
type pin struct {
	commit  *simpg.Commit
	history bool      // it also keeps the later commits of its timeline
	expires time.Time // zero for a kept point
	stored  bool      // the cluster has claimed that a recovery knows it
}

func newLedger() *ledger {
	return &ledger{byCommit: map[*simpg.Commit]*entry{}, pins: map[string]*pin{}}
}

func describe(c *simpg.Commit) string {
	return fmt.Sprintf("commit %d (timeline %d, %s, %s)", c.Number, c.Timeline, c.LSN, c.Time.Format(time.TimeOnly))
}

func (l *ledger) add(commit *simpg.Commit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entryOf(commit)
}

// entryOf adds a commit and its ancestors if they are new.
func (l *ledger) entryOf(commit *simpg.Commit) *entry {
	if e := l.byCommit[commit]; e != nil {
		return e
	}
	if commit.Parent != nil {
		l.entryOf(commit.Parent)
	}
	e := &entry{Commit: commit}
	l.byCommit[commit] = e
	l.entries = append(l.entries, e)
	l.advanceCutoff()
	return e
}

func (l *ledger) advanceCutoff() {
	if l.retention == 0 || len(l.entries) == 0 {
		return
	}
	if cutoff := l.entries[len(l.entries)-1].Time.Add(-l.retention); cutoff.After(l.cutoff) {
		l.cutoff = cutoff
	}
}

// commits returns the commits that match, parents first.
func (l *ledger) commits(match func(*simpg.Commit) bool) []*simpg.Commit {
	l.mu.Lock()
	defer l.mu.Unlock()
	var list []*simpg.Commit
	for _, e := range l.entries {
		if match(e.Commit) {
			list = append(list, e.Commit)
		}
	}
	return list
}

func (l *ledger) acknowledge(node string, commit *simpg.Commit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.entryOf(commit)
	e.copies = append(e.copies, node)
}

// hasCopy reports whether a node's disk or the object store should still have a commit.
func (l *ledger) hasCopy(commit *simpg.Commit) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.entryOf(commit)
	return len(e.copies) > 0 || e.replicated || e.stored
}

// newestStoredTimeline returns the highest one of which the object store is said to have a commit, or 0.
func (l *ledger) newestStoredTimeline() (newest pg.TimelineID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.entries {
		if e.stored {
			newest = max(newest, e.Timeline)
		}
	}
	return newest
}

// loseCopies forgets what a node has acknowledged.
func (l *ledger) loseCopies(node string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.entries {
		e.copies = slices.DeleteFunc(e.copies, func(holder string) bool { return holder == node })
	}
}

// loseCluster keeps only the claims about the object store.
func (l *ledger) loseCluster() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.entries {
		e.copies, e.replicated = nil, false
	}
	maps.DeleteFunc(l.pins, func(_ string, p *pin) bool { return !p.stored })
}

func (l *ledger) claimStored(match func(*simpg.Commit) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.storeSetBack {
		return
	}
	for _, e := range l.entries {
		e.stored = e.stored || match(e.Commit)
	}
}

func (l *ledger) distrustStore() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.storeSetBack = true
	for _, e := range l.entries {
		e.stored = false
	}
	for _, p := range l.pins {
		p.stored = false
	}
}

// backedUp records a successful "backup now", which replaces all that the store lacks.
func (l *ledger) backedUp() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.storeSetBack = false
	for _, p := range l.pins {
		p.stored = true
	}
}

func (l *ledger) needsBackup() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.storeSetBack
}

func (l *ledger) allowGap() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.gapAllowed = true
}

// fork records a failover after a commit. The new primary has no slots.
func (l *ledger) fork(after *simpg.Commit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.gapAllowed = true
	l.forks = append(l.forks, after)
}

func (l *ledger) loseBase() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.baseLost = true
}

// mayHaveForkedBelowHorizon reports whether a failover has gone back beyond the retention, or beyond a base backup.
func (l *ledger) mayHaveForkedBelowHorizon() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.baseLost || slices.ContainsFunc(l.forks, func(c *simpg.Commit) bool { return !c.Time.After(l.cutoff) })
}

// healed records that a healed cluster has reached the commit last, and lists the commits that match. Unless a gap was
// allowed, it owes all commits since it last healed.
func (l *ledger) healed(last *simpg.Commit, listed func(*simpg.Commit) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entryOf(last)
	for _, e := range l.entries {
		if listed(e.Commit) {
			e.replicated = true
		}
		if e.Commit == last {
			break
		}
	}
	if !l.gapAllowed && l.healedAt != nil {
		for c := last; c != l.healedAt; c = c.Parent {
			l.byCommit[c].replicated = true
		}
	}
	l.gapAllowed, l.healedAt = false, last
	l.forks, l.baseLost = nil, false
}

// shortenRetention precedes a request, which may take effect even if it fails.
func (l *ledger) shortenRetention(retention time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if retention != 0 && (l.retention == 0 || retention < l.retention) {
		l.retention = retention
	}
	l.advanceCutoff()
}

// setRetention follows a request that the cluster has confirmed.
func (l *ledger) setRetention(retention time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.retention = retention
}

func (l *ledger) addPin(name string, p pin) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p.stored = p.stored && !l.storeSetBack
	l.pins[name] = &p
}

// removePin returns the pin's commit, or nil if there is no such pin.
func (l *ledger) removePin(name string) *simpg.Commit {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.pins[name]
	if p == nil {
		return nil
	}
	delete(l.pins, name)
	return p.commit
}

// debt is a commit that must be readable.
type debt struct {
	*simpg.Commit
	moment bool // only a pin of this very commit retains it, so it may lie below the horizon
}

// owed returns what the cluster owes, parents first.
func (l *ledger) owed() []debt {
	l.mu.Lock()
	defer l.mu.Unlock()
	survives := map[*simpg.Commit]bool{}
	for _, e := range l.entries {
		survives[e.Commit] = e.stored || e.replicated || (survives[e.Parent] && len(e.copies) > 0)
	}
	return l.retained(func(e *entry) bool { return survives[e.Commit] }, slices.Collect(maps.Values(l.pins)))
}

// owedByStore returns what a recovery from the object store owes.
func (l *ledger) owedByStore() []debt {
	l.mu.Lock()
	defer l.mu.Unlock()
	pins := slices.DeleteFunc(slices.Collect(maps.Values(l.pins)), func(p *pin) bool { return !p.stored })
	return l.retained(func(e *entry) bool {
		return e.stored || slices.ContainsFunc(pins, func(p *pin) bool { return p.commit == e.Commit })
	}, pins)
}

func (l *ledger) retained(survives func(*entry) bool, pins []*pin) []debt {
	pins = slices.DeleteFunc(slices.Clone(pins), func(p *pin) bool { return !p.expires.IsZero() && p.expires.Before(time.Now()) })
	var debts []debt
	for _, e := range l.entries {
		if !survives(e) {
			continue
		}
		inHistory := e.Time.After(l.cutoff) || slices.ContainsFunc(pins, func(p *pin) bool {
			return p.history && p.commit.Timeline == e.Timeline && p.commit.LSN <= e.LSN
		})
		pinned := slices.ContainsFunc(pins, func(p *pin) bool { return p.commit == e.Commit })
		if inHistory || pinned {
			debts = append(debts, debt{Commit: e.Commit, moment: !inHistory})
		}
	}
	return debts
}
