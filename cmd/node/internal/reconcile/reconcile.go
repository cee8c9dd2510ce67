// Package reconcile decides whether a node may write and delete a source's objects.
//
// Garbage collection deletes what the cluster's state does not need, and each root supersedes the previous one. Both are
// safe only if the state includes everything that the object store has. That is not so after a node's disk was set back
// to a snapshot, or after another cluster was recovered from the store. Every source therefore starts in the state
// [Reconciling], and returns to it whenever the store turns out to have changed unexpectedly.
//
// A store that is older than the state passes. Uploading what it lacks is the job of package objectstore.
//
// All of that assumes that the nodes share one store. An [Identity] checks that, once for all sources of a node.
package reconcile

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/advice"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/retry"
)

// State is a source's standing with the object store. The names appear in JSON output.
type State string

// Only a source that is Reconciled writes or deletes.
const (
	Reconciling State = "reconciling" // the store or the cluster has not answered yet
	Reconciled  State = "reconciled"  // the cluster's state includes all that the store has
	Outdated    State = "outdated"    // the store is newer than the cluster's state, so the source must stop
	Fenced      State = "fenced"      // the store belongs to another cluster
	WrongStore  State = "wrong-store" // the cluster has another store than this node
	ReadOnly    State = "read-only"   // the node was started with --read-only
)

// ErrOutdated is the error of a source that is Outdated. That of a Fenced one is backup.ErrTaken.
var ErrOutdated = errors.New("the object store is newer than this cluster's state")

var errClaimLost = errors.New("the object store has lost this cluster's claim; it is claimed again unless another cluster writes there")

// remedy is for nodes that disagree with a store whose newest root is given, if it has one. A mount that it lists may have
// evicted pages that the nodes lack.
func remedy(root *backup.Root) string {
	if root != nil {
		for _, l := range root.Leases {
			if l.Mount.ID != "" && l.Mount.Role != command.MountBranch {
				return fmt.Sprintf("the mounted %s %s may depend on pages that only the object store has: %s",
					l.Mount.Role, l.Holder, advice.For(advice.Facts{OnlyStore: true}, advice.Setup{}))
			}
		}
	}
	return advice.For(advice.Facts{}, advice.Setup{})
}

// emptyRemedy is for a cluster without any source, such as one that a member has founded on a new disk.
const emptyRemedy = `this cluster has no history; to make this node a member of the owner, stop it, move its data directory aside, ` +
	`and start it with --join, or with --recover if all of the owner's nodes are lost`

// Cluster is a source's view of the cluster.
type Cluster interface {
	State() *fsm.State
	ReadBarrier(ctx context.Context) error
	Propose(ctx context.Context, c command.Command) (fsm.Outcome, error)
}

// Options holds the dependencies of a Reconciler.
type Options struct {
	Cluster Cluster
	Objects store.Store   // of the source; only read
	Owner   *backup.Owner // of the whole store
	// Changed returns a channel that is closed when the store is next found to have changed unexpectedly.
	Changed func() <-chan struct{}
	// Refute is Identity.Refute.
	Refute func(context.Context) error
	Duties *duty.Board
	Log    *slog.Logger
}

// Reconciler reconciles one source on one node. It implements backup.Stamper.
type Reconciler struct {
	opt      Options
	checking *semaphore.Weighted // held during a check
	last     atomic.Pointer[outcome]
	failed   chan struct{} // wakes Run after a check has failed

	writer string
	serial atomic.Uint64
}

// outcome is the result of a check.
type outcome struct {
	state   State
	err     error             // nil only if Reconciled
	claim   backup.Claim      // the newest in the store
	root    command.RootStamp // of the newest root, if the state includes it
	expired <-chan struct{}
	checked time.Time // when claim was last known to be the newest
}

// New returns a Reconciler in the state Reconciling.
func New(opt Options) *Reconciler {
	r := &Reconciler{opt: opt, checking: semaphore.NewWeighted(1), failed: make(chan struct{}, 1), writer: rand.Text()}
	r.last.Store(&outcome{state: Reconciling})
	return r
}

// State returns the current state.
func (r *Reconciler) State() State { return r.last.Load().current() }

func (o *outcome) current() State {
	select {
	case <-o.expired:
		return Reconciling
	default:
		return o.state
	}
}

// Admit returns nil if the source may write and delete. While the source is Reconciled, it only looks for a newer claim
// now and then. The heartbeat does so too, but only on the node that leads the cluster.
func (r *Reconciler) Admit(ctx context.Context) error {
	last := r.last.Load()
	if last.current() != Reconciled {
		return r.Reconcile(ctx)
	}
	if time.Since(last.checked) < backup.HeartbeatWatch {
		return nil
	}
	renewed := *last
	renewed.checked = time.Now()
	superseded, err := r.opt.Owner.IsSuperseded(ctx, last.claim)
	if err != nil {
		return err
	}
	if superseded {
		return r.Reconcile(ctx)
	}
	r.last.CompareAndSwap(last, &renewed)
	return nil
}

// Reconcile compares the store with the cluster's state, and returns nil if the source is then Reconciled.
func (r *Reconciler) Reconcile(ctx context.Context) error {
	if err := r.checking.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.checking.Release(1)

	next := &outcome{expired: r.opt.Changed(), checked: time.Now()}
	next.err = r.explain(ctx, r.check(ctx, next))
	switch {
	case next.err == nil:
		next.state = Reconciled
	case errors.Is(next.err, ErrOutdated):
		next.state = Outdated
	case errors.Is(next.err, backup.ErrTaken):
		next.state = Fenced
	default:
		next.state = Reconciling
	}
	r.last.Store(next)
	if errors.Is(next.err, ErrWrongStore) { // the Identity reports it
		r.opt.Duties.Forget(duty.Reconcile, "")
	} else {
		r.opt.Duties.Report(duty.Reconcile, "", next.err)
	}
	if next.err != nil {
		select {
		case r.failed <- struct{}{}:
		default:
		}
	}
	return next.err
}

// explain replaces an objection to the store's contents if it is not the cluster's store at all. The node then neither stops
// nor claims it, and advises no recovery.
func (r *Reconciler) explain(ctx context.Context, err error) error {
	for _, objection := range []error{ErrOutdated, backup.ErrTaken, backup.ErrEmptyStore, errClaimLost} {
		if errors.Is(err, objection) {
			return cmp.Or(r.opt.Refute(ctx), err)
		}
	}
	return err
}

// Markable returns nil if the store may get a mark of this cluster. A lost claim is replaced only after that.
func (r *Reconciler) Markable(ctx context.Context) error {
	if err := r.Reconcile(ctx); !errors.Is(err, errClaimLost) {
		return err
	}
	return nil
}

// check reads the newest claim and root, notes them in found, and returns why the source may not write.
func (r *Reconciler) check(ctx context.Context, found *outcome) error {
	claim, err := r.opt.Owner.Newest(ctx)
	if err != nil {
		return err
	}
	found.claim = claim
	root, err := r.readRoot(ctx)
	if err != nil {
		return err
	}
	s := r.opt.Cluster.State()
	if compare(root, s) == newer { // this node may merely lag behind the leader
		if err := r.opt.Cluster.ReadBarrier(ctx); err != nil {
			err = fmt.Errorf("%s has %s that this node does not know, and the cluster cannot be asked: %w", r.opt.Objects, describe(root), err)
			return duty.WithRemedy(err, "start the other nodes; if they stop again, follow the remedy in their logs")
		}
		s = r.opt.Cluster.State()
	}
	relation := compare(root, s)
	if relation == known {
		found.root = stampOf(root)
	}

	switch {
	case claim.Number != 0 && !isOurs(s, claim.ID):
		// A claim without an ID is damaged. One of a predecessor is the newest again if the store was set back.
		if root != nil && relation == known && (claim.ID == "" || descendsFrom(s, claim.ID)) {
			return errClaimLost
		}
		if !s.InUse() && len(s.Sources) == 0 {
			return duty.WithRemedy(r.opt.Owner.TakenBy(claim), emptyRemedy)
		}
		return duty.WithRemedy(r.opt.Owner.TakenBy(claim), remedy(root))
	case relation == foreign && claim.Number == 0:
		return duty.WithRemedy(fmt.Errorf("%w: %s has %s", backup.ErrTaken, r.opt.Objects, describe(root)), remedy(root))
	case relation == newer:
		return fmt.Errorf("%w: %s has %s that the cluster does not know, as when a disk was set back to a snapshot; "+
			"the backup was left as it is; %s", ErrOutdated, r.opt.Objects, describe(root), remedy(root))
	}
	// A foreign root under this cluster's claim was in flight when a recovery took the store from a live owner.
	return nil
}

// readRoot returns the root from which a recovery would start, or nil if there is none.
func (r *Reconciler) readRoot(ctx context.Context) (*backup.Root, error) {
	root, err := backup.ReadRoot(ctx, r.opt.Objects)
	if errors.Is(err, backup.ErrNoRoot) || errors.Is(err, store.ErrCorrupt) {
		return nil, nil
	}
	return root, err
}

var backoff = retry.Backoff{Min: time.Second, Max: 15 * time.Second}

// Run keeps the source reconciled until ctx ends. It returns an error if the source is Outdated.
func (r *Reconciler) Run(ctx context.Context) error {
	for failures := 0; ctx.Err() == nil; {
		err := r.Admit(ctx)
		// The claim covers all sources, and the default source runs on every node.
		if errors.Is(err, errClaimLost) && r.opt.Cluster.State().Source.ID == "" {
			err = r.reclaim(ctx)
			r.opt.Duties.Report(duty.Reconcile, "", err)
		}
		switch {
		case errors.Is(err, ErrOutdated):
			return err
		case err != nil:
			failures++
			_ = retry.Sleep(ctx, backoff.After(failures)) // the loop ends with ctx
		default:
			failures = 0
			select {
			case <-ctx.Done():
			case <-r.failed:
			case <-r.last.Load().expired:
			}
		}
	}
	return context.Cause(ctx)
}

// reclaim replaces a lost claim, unless another cluster is writing to the store.
func (r *Reconciler) reclaim(ctx context.Context) error {
	owner := r.opt.Owner
	claim := r.last.Load().claim
	live, err := backup.OwnerIsLive(ctx, owner.Store, owner.ID)
	if err != nil {
		return err
	}
	if err := r.Reconcile(ctx); !errors.Is(err, errClaimLost) { // the store has changed meanwhile
		return err
	}
	if live {
		root, _ := r.readRoot(ctx) // it only refines the advice
		return duty.WithRemedy(owner.TakenBy(claim), remedy(root))
	}
	r.opt.Log.Warn("claiming the object store again: it was set back, or its newest claim is damaged", "store", owner.Store.String())
	if err := owner.Supersede(ctx, claim); err != nil {
		return err
	}
	return r.Reconcile(ctx)
}
