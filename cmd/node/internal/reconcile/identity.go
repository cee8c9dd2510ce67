package reconcile

// This file keeps track of whether a node's object store is the cluster's.
//
// A URL cannot tell: one store may have several, and one URL may lead each machine to another directory. Nor can the
// contents, which a copy shares. The cluster's state therefore records a mark: a small object with a random name. A node
// is confirmed once it has found a recorded mark that was written after its start, and for as long as it finds each later
// one. confirm.go has the way there, and marks.go the writing of marks.

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"everpage/backup/store"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/retry"
)

// ErrWrongStore indicates that another node finds the recorded mark, and has another store than this one.
var ErrWrongStore = errors.New("it is not the cluster's object store")

var errUnconfirmed = errors.New("it is not known to be the cluster's object store")

const (
	renewEvery = 24 * time.Hour
	lookEvery  = time.Second // at the cluster's state, which costs no request
)

// IdentityOptions holds the dependencies of an Identity.
type IdentityOptions struct {
	Nodes   Nodes
	Objects store.Store // the whole store, which must pass marks without asking the Identity
	Data    string      // the node's data directory
	// Markable returns why no mark may be written; see Reconciler.Markable.
	Markable func(context.Context) error
	Changed  func() <-chan struct{} // as in Options
	// Adopted is called when the node is confirmed on a store that had lacked the mark, and so may lack other objects.
	Adopted func()
	Duties  *duty.Board
	Log     *slog.Logger
}

// Identity decides, for all sources of a node, whether its store is the cluster's.
type Identity struct {
	opt        IdentityOptions
	last       atomic.Pointer[finding]
	rebuilding atomic.Bool // see Rebuild
	memory     *memory

	working *semaphore.Weighted // held while the node is being confirmed or renews the mark; guards the rest
	lacked  bool                // the store has lacked the mark since the node was last confirmed
	waiting time.Time           // since when the nodes have been undecided; zero if they are not
	renewed renewal
}

// renewal is when this node last put a mark to the vote.
type renewal struct {
	term uint64
	at   time.Time
}

type verdict int

const (
	unconfirmed verdict = iota
	confirmed
	full  // nothing speaks against the store, but it takes no mark; the node may delete, so that it can make room
	wrong // see ErrWrongStore
)

// finding is what the node has last found out about its store.
type finding struct {
	verdict verdict
	err     error  // nil only if confirmed
	mark    string // that was recorded then
	expired <-chan struct{}
	at      time.Time
}

// holds reports whether neither the mark nor the store has changed since the finding.
func (f *finding) holds(s *fsm.State) bool {
	select {
	case <-f.expired:
		return false
	default:
		return f.mark == s.StoreMark
	}
}

// NewIdentity returns the Identity of a node that is not confirmed yet.
func NewIdentity(opt IdentityOptions) *Identity {
	id := &Identity{opt: opt, working: semaphore.NewWeighted(1), memory: openMemory(opt.Data, opt.Objects.String(), opt.Log)}
	id.last.Store(&finding{err: id.unavailable(errUnconfirmed)})
	return id
}

func (id *Identity) state() *fsm.State { return id.opt.Nodes.Cluster.State() }

// unavailable makes an error one that all users of a store retry, and from which none concludes a loss.
func (id *Identity) unavailable(err error) error {
	return refusalError{&store.Error{Op: "open", Name: id.opt.Objects.String(), Kind: store.ErrUnavailable, Err: err}}
}

// refusalError counts as an unavailable store, without saying that the store is unreachable.
type refusalError struct{ cause *store.Error }

func (e refusalError) Error() string { return e.cause.Name + ": " + e.cause.Err.Error() }
func (e refusalError) Unwrap() error { return e.cause }

// Wrong returns an ErrWrongStore if that is the last finding, and otherwise nil.
func (id *Identity) Wrong() error {
	if last := id.last.Load(); last.verdict == wrong {
		return last.err
	}
	return nil
}

// IsConfirmed reports whether the last finding allows writes.
func (id *Identity) IsConfirmed() bool {
	return id.last.Load().verdict == confirmed
}

// Rebuild tells that the operator has chosen this node's store in place of a lost one.
func (id *Identity) Rebuild() { id.rebuilding.Store(true) }

// Check returns nil if the node is confirmed. It takes no lock and asks no other node. It costs one request after a change
// of the mark, and otherwise none.
func (id *Identity) Check(ctx context.Context) error {
	s, last := id.state(), id.last.Load()
	if last.verdict != confirmed || last.holds(s) {
		return last.err
	}
	next := &finding{verdict: confirmed, mark: s.StoreMark, expired: id.opt.Changed()}
	found, err := hasMark(ctx, id.opt.Objects, next.mark)
	if err != nil {
		return err
	}
	if !found {
		return id.unavailable(errUnconfirmed)
	}
	if id.last.CompareAndSwap(last, next) {
		id.memory.remember(next.mark)
	}
	return nil
}

// AdmitWrite returns nil if the node is confirmed, which it tries to bring about.
func (id *Identity) AdmitWrite(ctx context.Context) error {
	if id.Check(ctx) == nil {
		return nil
	}
	asked := time.Now()
	if err := id.working.Acquire(ctx, 1); err != nil {
		return err
	}
	defer id.working.Release(1)

	last := id.last.Load()
	recent := last.at.After(asked) || (last.verdict == wrong && time.Since(last.at) < lookEvery)
	if last.holds(id.state()) && (recent || last.verdict == confirmed) {
		return last.err
	}
	return id.confirm(ctx)
}

// Admit returns nil if the node may rely on what its store lists, and delete there. Unlike AdmitWrite, it passes a store
// that is too full for a mark.
func (id *Identity) Admit(ctx context.Context) error {
	if id.isFull() {
		return nil
	}
	err := id.AdmitWrite(ctx)
	if id.isFull() {
		return nil
	}
	return err
}

func (id *Identity) isFull() bool {
	last := id.last.Load()
	return last.verdict == full && last.holds(id.state())
}

// Run keeps the node confirmed, and the mark recent while it leads, until ctx ends.
func (id *Identity) Run(ctx context.Context) error {
	for failures := 0; ; {
		err := id.AdmitWrite(ctx)
		id.report(err)
		if err == nil {
			err = id.renewIfDue(ctx)
			id.opt.Duties.Report(duty.Housekeeping, "renewing the mark in the object store", err)
		}
		pause := retry.UntilTick(lookEvery)
		if err == nil {
			failures = 0
		} else {
			failures++
			pause = backoff.After(failures)
		}
		if err := retry.Sleep(ctx, pause); err != nil {
			return err
		}
	}
}

// report leaves out the store's own errors, which those who use it report.
func (id *Identity) report(err error) {
	const subject = "it may not be the cluster's"
	if !errors.Is(err, ErrWrongStore) && !errors.Is(err, errUnconfirmed) {
		id.opt.Duties.Forget(duty.Reconcile, subject)
		return
	}
	id.opt.Duties.Report(duty.Reconcile, subject, err)
}
