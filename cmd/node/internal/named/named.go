// Package named maintains a node's copy of the branches of one source. It accepts the WAL of their servers, ingests
// what a quorum has, and ends epochs. A branch is identified by the number of its lineage. A sleeping branch needs no
// goroutine and no WAL.
//
// Package branchquorum makes the protocol's decisions. They hold as long as this package maintains the following:
//
//   - An acceptor syncs its spool, raises its ackMark, checks for a fence and acknowledges, in that order.
//   - A node votes on an epoch's end only after it has applied the fence, and only if it has all that it acknowledged.
//   - Only WAL that is both committed and in the local spool is ingested.
//   - WAL is deleted only below NamedBranch.Released, where a majority of the replicas has the page versions.
//     The exceptions are WAL after a corruption, and a spool that the local page store has overtaken.
//
// Lock order: Keeper.mu, then epochLog.opening, then the locks of the spool and the page store. No other lock is taken
// under epochLog.mu or ackMark.writing, and none is held during a call to another node.
package named

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/clocks"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/peer"
	"everpage/wal/retry"
)

// The directories within Options.Dir.
const (
	walDir         = "branch-wal"           // a spool for each epoch
	marksDir       = "branch-acks"          // an ackmark.Mark for each epoch
	unrecoveredDir = "unrecovered-branches" // a note for each branch that recovery has left out
)

// Options holds the settings and dependencies of a Keeper.
type Options struct {
	Cluster *cluster.Cluster
	Store   *chunk.Store
	Journal *clocks.Journal
	Peers   *peer.Peers
	Objects store.Store   // nil without an object store
	Dir     string        // the source's directory
	Grace   time.Duration // delay before an expired branch is deleted
	Log     *slog.Logger
	Duties  *duty.Board
}

// Keeper maintains this node's copy of the branches of one source.
type Keeper struct {
	opt     Options
	cluster *cluster.Cluster
	store   *chunk.Store
	peers   peer.Branches
	imports chan struct{} // a semaphore that limits concurrent layer imports

	mu     sync.Mutex
	logs   map[uint64]*epochLog // by epoch; nil once the Keeper has stopped
	faults map[faultKey]fault
}

// New returns a Keeper, which does no background work until Run is called.
func New(opt Options) *Keeper {
	return &Keeper{
		opt: opt, cluster: opt.Cluster, store: opt.Store, peers: peer.Branches{Peers: opt.Peers}, imports: make(chan struct{}, 2),
		logs: map[uint64]*epochLog{}, faults: map[faultKey]fault{},
	}
}

// tasks runs at most one goroutine for each branch. Calls of start must not be concurrent.
type tasks struct {
	running sync.WaitGroup
	cancels sync.Map // branch number to context.CancelFunc
}

func (t *tasks) start(ctx context.Context, branch uint32, run func(context.Context)) {
	if _, busy := t.cancels.Load(branch); busy {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	t.cancels.Store(branch, cancel)
	t.running.Go(func() {
		defer t.cancels.Delete(branch)
		defer cancel()
		run(ctx)
	})
}

// cancelGone ends the tasks of branches that a state does not have.
func (t *tasks) cancelGone(s *cluster.State) {
	t.cancels.Range(func(branch, cancel any) bool {
		if s.Named.Number(branch.(uint32)) == nil {
			cancel.(context.CancelFunc)()
		}
		return true
	})
}

// Run keeps the branches up to date, and does the leader's duties for them, until ctx ends.
func (k *Keeper) Run(ctx context.Context) error {
	defer k.closeLogs()
	var workers tasks
	defer workers.running.Wait()
	workers.running.Go(func() { k.lead(ctx) })
	workers.running.Go(func() { k.watch(ctx, k.sweep) })
	workers.running.Go(func() { k.watch(ctx, k.publish) })
	k.watch(ctx, func(ctx context.Context, s *cluster.State) (again bool) {
		workers.cancelGone(s)
		for _, b := range s.Named {
			if !k.current(b) {
				workers.start(ctx, b.Number, func(ctx context.Context) { k.work(ctx, b.Number) })
				again = true // a worker that was just ending may have missed this state
			}
		}
		return again
	})
	return ctx.Err()
}

// watch calls step for each state until ctx ends, and after a second if step asks for that.
func (k *Keeper) watch(ctx context.Context, step func(context.Context, *cluster.State) (again bool)) {
	for ctx.Err() == nil {
		s, changed := k.cluster.Watch()
		var later <-chan time.Time
		if step(ctx, s) {
			later = time.After(retry.UntilTick(time.Second))
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-later:
		}
	}
}

// current reports whether a branch is asleep, and complete and durable on this node.
func (k *Keeper) current(b *command.NamedBranch) bool {
	_, here := k.store.Progress(b.Number)
	durable, _ := k.store.Durable(b.Number)
	return here && b.Open() == nil && (b.End == b.Fork || durable.Readable >= b.End)
}

// sweep deletes the branches and the WAL that the cluster no longer has.
func (k *Keeper) sweep(ctx context.Context, s *cluster.State) (again bool) {
	const task = "deleting the remains of branches"
	branches, dirs := k.stale(s)
	if len(branches)+len(dirs) == 0 {
		k.opt.Duties.Forget(duty.Maintain, task)
		return false
	}
	if k.cluster.ReadBarrier(ctx) != nil { // after a restart the state may be older than the disk
		return true
	}
	confirmed, confirmedDirs := k.stale(k.cluster.State())
	var errs []error
	for _, dir := range dirs {
		if slices.Contains(confirmedDirs, dir) {
			errs = append(errs, k.removeLog(dir))
		}
	}
	for _, b := range slices.Backward(branches) { // children first
		if !slices.Contains(confirmed, b) {
			continue
		}
		err := k.store.DropBranch(b)
		// ErrBusy means that its worker is still exiting.
		if again = again || err != nil; !errors.Is(err, chunk.ErrBusy) {
			errs = append(errs, err)
		}
	}
	err := errors.Join(errs...)
	k.opt.Duties.Report(duty.Maintain, task, err)
	if err != nil {
		again = retry.Sleep(ctx, 10*time.Second) == nil
	} else if again {
		// The barrier has changed the state, so the next turn would come at once.
		_ = retry.Sleep(ctx, 100*time.Millisecond)
	}
	return again
}

// stale lists the local branches and directories of WAL that a state does not have.
func (k *Keeper) stale(s *cluster.State) (branches []uint32, dirs []string) {
	branches = slices.DeleteFunc(chunk.Unsharded(k.store), func(b uint32) bool { return s.Named.Number(b) != nil })
	spools, _ := os.ReadDir(filepath.Join(k.opt.Dir, walDir)) // they exist from the first epoch on
	marks, _ := os.ReadDir(filepath.Join(k.opt.Dir, marksDir))
	for _, entry := range slices.Concat(spools, marks) {
		if branch, epoch, ok := parseLogName(entry.Name()); ok && s.Named.Number(branch).Epoch(epoch) == nil {
			dirs = append(dirs, entry.Name())
		}
	}
	return branches, dirs
}

func (k *Keeper) removeLog(name string) error {
	_, epoch, _ := parseLogName(name)
	k.mu.Lock()
	l := k.logs[epoch]
	delete(k.logs, epoch)
	k.mu.Unlock()
	if l != nil {
		l.close()
	}
	return errors.Join(os.RemoveAll(filepath.Join(k.opt.Dir, walDir, name)), os.RemoveAll(filepath.Join(k.opt.Dir, marksDir, name)))
}

func (k *Keeper) closeLogs() {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, l := range k.logs {
		l.close()
	}
	k.logs = nil
}
