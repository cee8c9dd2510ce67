package retention

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/peer"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Target is where a branch's history could begin now.
type Target struct {
	Branch uint32
	LSN    pg.LSN
	HeldBy string // what keeps it from being what retention says
	// Outlived is set if the lineage had ended when the retention period began.
	Outlived bool

	hold holdKind
}

// holdKind classifies Target.HeldBy.
type holdKind int

const (
	notHeld       holdKind = iota
	heldOnPurpose          // for as long as the manual says
	heldByLease
	heldByLag // of a node or of the backup, or by an error
)

// lower holds the target at an LSN, unless it is older already.
func (t *Target) lower(to pg.LSN, kind holdKind, why string) {
	if to < t.LSN {
		t.LSN = to
		t.hold = kind
		t.HeldBy = why
	}
}

// Targets finds out where the branches' history could begin: what retention says, unless something needs older versions. 0 where that isn't known.
func (r *Retention) Targets(ctx context.Context, s *cluster.State, gone func(id string) time.Duration) (out []Target) {
	if s.Main == 0 || (s.Retention == 0 && s.RetentionBytes == 0) {
		return nil
	}
	stored := r.opt.Peers.Stored(ctx, r.opt.Cluster)
	stored[r.opt.Cluster.ID()] = r.storedHere()
	newest, importIsNew := r.newestCommit(s), r.importIsNew(s)
	starts := map[uint32]pg.LSN{}
	failures := map[uint32]error{}
	for _, b := range s.Branches {
		if s.SameHistory(b.Number, s.Main) && !s.Horizon(b.Number).Expired {
			starts[b.Number], failures[b.Number] = r.retained(s, b.Number, newest)
		}
	}
	for _, b := range s.Branches {
		if !b.Imported && b.Parent == 0 {
			continue
		}
		t := Target{Branch: b.Number}
		if !s.SameHistory(b.Number, s.Main) { // its times and LSNs say nothing of that which is followed
			t.HeldBy = `the history is no longer attached: only "everpage history drop" deletes it`
			out = append(out, t)
			continue
		}
		want := starts[b.Number]
		switch {
		case failures[b.Number] != nil:
			t.hold = heldByLag
			t.HeldBy = "an error: " + failures[b.Number].Error()
		case importIsNew:
			t.HeldBy = "a recent import, which is kept whole for one retention period"
		case r.pointInDoubt(s):
			t.HeldBy = "a daily or monthly point, which waits for up to a day after a jump of the node's clock or a downtime"
		case r.outlived(s, b, starts):
			p, _ := r.store.Progress(b.Number)
			t.LSN = p.Resume
			t.Outlived = true
			r.hold(&t, s, b, stored, gone)
		case want > r.store.Oldest(b.Number) && want > b.Fork:
			t.LSN = want
			r.hold(&t, s, b, stored, gone)
		}
		out = append(out, t)
	}
	return append(out, r.namedTargets(s, newest)...)
}

// importIsNew reports whether this node first saw an import less than one retention period ago, or a day if retention
// is by size. An import may span more than that period, and its oldest part is usually what the user came for.
func (r *Retention) importIsNew(s *cluster.State) bool {
	if s.Follow.Kind != pg.KindReplay || s.Horizon(s.Main).Planned != 0 {
		r.importSeen.Store(nil)
		return false
	}
	r.importSeen.CompareAndSwap(nil, new(time.Now()))
	seen := r.importSeen.Load()
	return seen == nil || time.Since(*seen) < cmp.Or(s.Retention, 24*time.Hour)
}

// newestCommit is the time of the newest commit that this node knows of, or now where that is earlier. Retention counts from there: a clock that jumps
// ahead must not take history away.
func (r *Retention) newestCommit(s *cluster.State) time.Time {
	var newest time.Time
	for _, b := range s.Branches {
		p, ok := r.store.Progress(b.Number)
		if !ok || !s.SameHistory(b.Number, s.Main) {
			continue
		}
		if last, _, err := r.store.Neighbours(b.Number, p.Readable); err == nil && last != nil && last.Time.Time().After(newest) {
			newest = last.Time.Time()
		}
	}
	if now := time.Now(); newest.After(now) {
		return now
	}
	return newest
}

// retained is where the history of a branch begins by what retention alone says; 0: where it does already.
func (r *Retention) retained(s *cluster.State, branch uint32, newest time.Time) (pg.LSN, error) {
	p, ok := r.store.Progress(branch)
	if !ok || p.Consistent == 0 || (newest.IsZero() && s.Retention != 0) {
		return 0, nil
	}
	if s.Retention == 0 {
		main, _ := r.store.Progress(s.Main)
		end := max(p.Readable, main.Readable)
		if uint64(end) <= s.RetentionBytes {
			return 0, nil
		}
		return min(end-pg.LSN(s.RetentionBytes), p.Readable), nil
	}
	// In WAL order: the state at a time is that before the first commit which is later.
	c, ok, err := r.firstRetainedCommit(s, branch, newest)
	if err != nil {
		return 0, err
	}
	// The WAL between two commits has no time, and may be recent. It stays with the later commit.
	until := p.Readable
	if ok {
		until = c.Start
	}
	last, _, err := r.store.Neighbours(branch, until)
	if err != nil || last == nil {
		return 0, err
	}
	return last.End, nil
}

// hold lowers a target to what is needed or not yet safe elsewhere.
func (r *Retention) hold(t *Target, s *cluster.State, b fsm.Branch, stored map[string]map[uint32]pg.LSN, gone func(id string) time.Duration) {
	if l := holdingLease(s, b); l != nil {
		// A lease at the very end of an outlived lineage lets the horizon move, but keeps the lineage from expiring.
		if l.LSN < t.LSN || t.Outlived {
			t.LSN = min(t.LSN, l.LSN)
			t.hold = holdOf(*l)
			t.HeldBy = describeLease(*l) + ", which requires " + l.LSN.String()
		}
	}
	// The record that awaits a repair may be in an ancestor.
	if _, isAncestor := s.MainLeft(b.Number); isAncestor || b.Number == s.Main {
		p, _ := r.store.Progress(s.Main)
		if from := fsm.KeptOf(s).OldestWAL(); from != 0 {
			from = wal.SegmentSize(s.Follow.WALSegmentSize).Floor(from)
			t.lower(from, heldOnPurpose, "a replication slot or the archiver of the primary, which needs the WAL from "+from.String())
		}
		if from, held := p.RereadFrom(); held {
			t.lower(from, heldOnPurpose, "a record at "+from.String()+" that cannot be redone: a newer release can repair it (everpage repair)")
		}
	}
	if fork := s.OldestFork(b.Number); fork != 0 {
		t.lower(fork, heldOnPurpose, "a lineage that forked at "+fork.String())
	}
	for _, x := range s.Nodes {
		durable, answered := stored[x.ID]
		if !answered {
			if gone(x.ID) < r.opt.DeadAfter {
				t.lower(0, heldByLag, "node "+x.Name+", which does not respond")
			}
			continue
		}
		if at, there := durable[b.Number]; there {
			t.lower(at, heldByLag, fmt.Sprintf("node %s, which has flushed versions only up to %s", x.Name, at))
		}
	}
	if at, there := s.BackedUp(b.Number); there || r.hasBackup(s) {
		t.lower(at, heldByLag, "the backup, which extends only to "+at.String())
	}
	if t.LSN <= b.Fork { // that is the parent's history
		t.LSN = 0
	}
}

// holdingLease returns the oldest lease that needs a lineage's history, or nil. It may start in an ancestor.
func holdingLease(s *cluster.State, b fsm.Branch) (oldest *fsm.Lease) {
	for i, l := range s.Leases {
		if oldest != nil && oldest.LSN <= l.LSN {
			continue
		}
		crosses := l.LSN <= b.Fork && slices.Contains(s.Offspring(b.Number), l.Branch)
		within := s.Keeper(l.Branch, l.LSN) == b.Number
		if (!l.Moment && (crosses || within)) || fsm.MountHolds(s, l, b.Number) {
			oldest = &s.Leases[i]
		}
	}
	return oldest
}

// holdOf classifies a lease. A mount holds history only for a limited time, so it is no cause for a warning.
func holdOf(l fsm.Lease) holdKind {
	if l.IsMount() {
		return heldOnPurpose
	}
	return heldByLease
}

func describeLease(l fsm.Lease) string {
	if l.Holder == "" {
		return "a lease"
	}
	return "the lease of " + l.Holder
}

// storedHere is up to where this node has made each branch durable.
func (r *Retention) storedHere() map[uint32]pg.LSN {
	out := map[uint32]pg.LSN{}
	for _, b := range r.store.Branches() {
		durable, _ := r.store.Durable(b)
		out[b] = durable.Resume
	}
	return out
}

// Advance moves the horizons as far as they may go now. The node must lead.
func (r *Retention) Advance(ctx context.Context) error {
	c := r.opt.Cluster
	if err := c.ReadBarrier(ctx); err != nil {
		return err
	}
	st, moved := c.State(), false
	targets, err := r.Plan(ctx, st, r.Silence)
	if err != nil {
		return err
	}
	for _, t := range targets {
		if t.LSN <= st.Horizon(t.Branch).Planned {
			continue
		}
		if _, err := c.Propose(ctx, &command.PlanHorizon{Branch: t.Branch, LSN: t.LSN, For: st.Kept()}); err != nil {
			return err
		}
		moved = true
	}
	if moved && retry.Sleep(ctx, r.opt.Grace) != nil {
		return ctx.Err()
	}
	policy := st.Kept()
	st = c.State()
	for _, h := range st.Horizons {
		if to := st.Applicable(h); to > h.Applied {
			if _, err := c.Propose(ctx, &command.ApplyHorizon{Branch: h.Branch, LSN: to}); err != nil {
				return err
			}
		}
	}
	return r.Expire(ctx, targets, policy)
}

// Silence is how long a node has not been seen.
func (r *Retention) Silence(id string) time.Duration {
	return peer.DownFor(r.opt.Cluster, id, time.Time{})
}

// Readable returns the end of a lineage's history on this node.
func (r *Retention) Readable(branch uint32) pg.LSN {
	p, _ := r.store.Progress(branch)
	return p.Readable
}
