package clone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"everpage/pageapi/fusefs"
	"everpage/wal/disk"
	"everpage/wal/process"
)

// keeper manages one clone. Its goroutine is the only one that starts, stops or changes the clone.
type keeper struct {
	home    Home
	name    string
	program string // this executable, which also serves the mount
	log     *slog.Logger

	requests  chan request
	interrupt chan struct{} // has a receiver only during a start, which a send cancels
	exits     chan exit
	ended     chan struct{} // closed when the supervisor has dropped the keeper
	watched   sync.WaitGroup
	bytes     atomic.Int64 // on disk, as last measured

	gate     *gate     // for --port
	relays   []*gate   // for a standby
	failures int       // consecutive failed starts
	retryAt  time.Time // of the next start in phaseFailed
	used     time.Time // of the last connection or start request

	source   sourceWatch
	renew    time.Time // when the lease is renewed next
	dropping bool      // releasing the lease has failed, and is retried at renew

	// mu guards the fields below. Only the keeper's goroutine writes them, so it reads them without the lock.
	mu      sync.Mutex
	clone   *Clone // immutable; changes replace it
	phase   Phase
	problem error // why the clone is not running
	processes
}

// verb is the action of a request.
type verb string

const (
	start   verb = "start"
	stop    verb = "stop"
	remove  verb = "remove"
	hydrate verb = "hydrate"
	keep    verb = "keep"
	allow   verb = "allow"   // more paths
	halt    verb = "halt"    // immediate shutdown, because the disk is filling
	unmount verb = "unmount" // a mounted restore that has all pages
	abandon verb = "abandon" // the same, even if it lacks some
	salvage verb = "salvage" // the same, with zeros for those that are lost
)

type request struct {
	verb
	paths  Allowed // of allow
	why    error   // of halt
	answer chan<- error
}

// exit reports that a process has exited. clean means with status 0.
type exit struct {
	of    *process.Process
	clean bool
}

const (
	stopPatience = 30 * time.Second // for a checkpoint
	renewRetry   = time.Minute
	hydratedPoll = time.Second // how often the keeper checks whether a clone has fetched all pages
	longestPause = time.Minute
)

func newKeeper(h Home, c *Clone, program string, log *slog.Logger) *keeper {
	k := &keeper{
		home: h, name: c.Name, program: program, log: log.With("clone", c.Name), clone: c, phase: c.initialPhase(bootID()),
		requests: make(chan request), interrupt: make(chan struct{}), exits: make(chan exit), ended: make(chan struct{}),
	}
	if time.Since(c.Created) < 10*time.Second { // its lease was just acquired
		k.renew = time.Now().Add(min(c.Lease.For/7, time.Until(c.Lease.Expires)/2))
	}
	return k
}

// run manages the clone until it is removed or ctx ends. In the latter case its processes keep running, and the next
// supervisor adopts them. After a removal that failed, the next request gets a new keeper for whatever is left.
func (k *keeper) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer k.watched.Wait()
	defer cancel()
	defer k.closeGates()
	k.adopt(ctx)
	if k.clone.policy().lifetime == withEndpoint && k.abandoned() {
		k.mu.Lock()
		k.phase = phaseRemoving
		k.mu.Unlock()
	}
	if k.phase == phaseRemoving {
		k.log.Warn("deleting clone: the machine went down while it was being created, or the endpoint of its branch is gone")
	} else {
		k.source.start(ctx, k)
	}
	for ctx.Err() == nil && k.phase != phaseRemoving {
		k.step(ctx)
	}
	if k.phase != phaseRemoving {
		return
	}
	if err := k.destroy(ctx); err != nil {
		k.log.Error("could not delete clone", "error", err)
		k.mu.Lock()
		defer k.mu.Unlock()
		k.problem = err
	}
}

// step does the work that is due, and then handles one event.
func (k *keeper) step(ctx context.Context) {
	if k.phase.starting() || (k.phase == phaseFailed && !time.Now().Before(k.retryAt)) {
		_ = k.start(ctx) // it has logged the error, and scheduled a retry
	}
	if k.phase == phaseRemoving {
		return
	}
	select { // a client that waits for the start should not wait for the lease as well
	case r := <-k.requests:
		r.answer <- k.handle(ctx, r)
		return
	default:
	}
	k.keepLease(ctx)
	if k.expired(ctx) && k.enter(phaseRemoving, nil) == nil {
		return
	}
	select {
	case <-ctx.Done():
	case <-time.After(k.untilDue()):
	case <-k.source.found:
		k.renew = time.Time{}
	case e := <-k.exits:
		if err := k.exited(e); err != nil {
			k.log.Error("could not write clone.json", "error", err)
		}
	case r := <-k.requests:
		r.answer <- k.handle(ctx, r)
	}
}

// untilDue is the time until step has work without an event.
func (k *keeper) untilDue() time.Duration {
	d := time.Until(k.renew)
	if k.clone.Hydrate && k.clone.Lease.ID != 0 {
		d = min(d, hydratedPoll)
	}
	if poll := k.clone.policy().lifetime.poll(); poll > 0 {
		d = min(d, poll)
	}
	if k.phase == phaseFailed {
		d = min(d, time.Until(k.retryAt))
	}
	return d
}

// submit passes a request to the keeper's goroutine and waits for the result. A request that shuts the clone down
// cancels the starts that are ahead of it.
func (k *keeper) submit(ctx context.Context, r request) error {
	var interrupt chan<- struct{}
	if r.verb == stop || r.verb == remove || r.verb == halt {
		interrupt = k.interrupt
	}
	answer := make(chan error, 1)
	r.answer = answer
	for sent := false; !sent; {
		select {
		case interrupt <- struct{}{}:
		case k.requests <- r:
			sent = true
		case <-k.ended:
			if k.phase != phaseRemoving {
				return errors.New("the clone supervisor is shutting down: try again")
			}
			return cmp.Or[error](k.problem, &NotFoundError{k.name})
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	select {
	case err := <-answer:
		if err != nil || (r.verb != remove && r.verb != unmount && r.verb != abandon && r.verb != salvage) {
			return err
		}
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	select { // the name can be reused only when this keeper is gone
	case <-k.ended:
		return k.problem
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (k *keeper) handle(ctx context.Context, r request) error {
	if k.clone.Kind() == KindRestore {
		return k.handleRestore(ctx, r.verb)
	}
	if k.clone.Partial && (r.verb == keep || r.verb == hydrate) {
		return fmt.Errorf(`clone %q has only the relations that its command needs: make a complete one with "everpage clone create"`, k.name)
	}
	switch r.verb {
	case start:
		k.used = time.Now()
		if k.phase == phaseRunning {
			return nil
		}
		return k.start(ctx)
	case stop:
		if err := k.enter(phaseStopping, nil); err != nil {
			return err
		}
		return k.stop(ctx, syscall.SIGINT, nil)
	case halt:
		k.log.Error("stopping clone", "reason", r.why)
		return errors.Join(k.enter(phaseStopping, nil), k.stop(ctx, syscall.SIGQUIT, r.why))
	case remove:
		return k.enter(phaseRemoving, nil)
	case allow:
		if k.phase == phaseRunning {
			return fmt.Errorf("cannot allow more paths while clone %q is running: stop it first", k.name)
		}
		return k.allow(r.paths)
	case hydrate:
		if !k.clone.Mounted {
			return nil
		}
		if err := k.change(func(c *Clone) { c.Hydrate = true }); err != nil {
			return err
		}
		if k.clone.complete(k.home) {
			k.keepLease(ctx) // which ends it
			return nil
		}
		if !k.Mount.Alive() {
			return fmt.Errorf(`clone %q is not running: run "everpage clone start %s" first`, k.name, k.name)
		}
		k.Mount.Signal(syscall.SIGUSR1)
		return nil
	case keep:
		if kind := k.clone.Kind(); kind != KindShared && kind != KindPrivate {
			return nil
		}
		if err := k.change(func(c *Clone) { c.kindFields = KindOrdinary.fields() }); err != nil {
			return err
		}
		k.renew = time.Time{} // the nodes learn from the lease that the clone is kept
		k.keepLease(ctx)
		if pages, lease := k.source.errs(); k.clone.Lease.ID != 0 && (isLost(pages) || lease != nil) {
			return fmt.Errorf("clone %q is kept, but the nodes do not retain its pages: %w", k.name, cmp.Or(lease, pages))
		}
		return nil
	}
	return fmt.Errorf("unrecognized request %q", r.verb)
}

// exited handles the exit of a process. A server that was shut down from outside, with pg_ctl for example, stays down.
func (k *keeper) exited(e exit) error {
	switch {
	case e.of == k.Server && e.clean && k.phase != phaseStopped:
		k.log.Info(`the server was shut down manually; "everpage clone start" starts it again`)
		return k.enter(phaseStopped, nil)
	case (e.of == k.Server || e.of == k.Mount) && k.phase == phaseRunning:
		k.log.Warn("a process of the clone exited unexpectedly; restarting it", "server", e.of == k.Server)
		return k.enter(phaseFailed, errors.New("a process exited unexpectedly"))
	}
	return nil
}

// expired reports whether the clone's lifetime has ended.
func (k *keeper) expired(ctx context.Context) bool {
	switch k.clone.policy().lifetime {
	case untilIdle, withCommand:
		return k.unused(ctx)
	case withEndpoint:
		return k.abandoned()
	}
	return false
}

// unused reports whether a temporary clone has expired. One that is not running cannot be asked whether it was written
// to, so it is treated as if it was.
func (k *keeper) unused(ctx context.Context) bool {
	if k.clone.policy().lifetime == withCommand && k.home.claimed(k.name) {
		return k.abandoned() && k.home.checkNotFollowed(k.name) == nil
	}
	if k.used.IsZero() || (k.Server.Alive() && connections(k.Server) > 0) {
		k.used = time.Now()
	}
	idle := time.Since(k.used)
	if idle < unusedFor || k.home.checkNotFollowed(k.name) != nil {
		return false
	}
	if k.clone.policy().lifetime == withCommand { // its command may be waiting for the copy of another clone
		return k.abandoned()
	}
	if k.phase == phaseRunning {
		if written, err := k.home.written(ctx, k.clone); err == nil && !written {
			return true
		}
	}
	return idle > writtenFor
}

// change edits the clone's record, on disk first. Only enter may change Phase and Stopped.
func (k *keeper) change(edit func(*Clone)) error {
	c := *k.clone
	edit(&c)
	if err := k.home.put(&c); err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.clone = &c
	return nil
}

// adopt takes over the processes that an earlier supervisor started.
func (k *keeper) adopt(ctx context.Context) {
	p, err := k.home.getProcesses(k.name)
	if err != nil {
		k.log.Warn("could not read processes.json; starting new processes", "error", err)
	}
	k.own(p.Mount, p.Server)
	if k.Mount.Alive() {
		k.watch(ctx, k.Mount)
	}
	if !k.Server.Alive() {
		return
	}
	k.guardDisk(ctx, k.watch(ctx, k.Server), k.Server)
	if k.clone.Allowed == nil {
		if err := k.change(func(c *Clone) { c.NotIsolated = []string{startedUnconfined} }); err != nil {
			k.log.Error("could not write clone.json", "error", err)
		}
	}
}

// watch reports the exit of a process to the keeper's goroutine. The returned context ends with the process or ctx.
func (k *keeper) watch(ctx context.Context, p *process.Process) context.Context {
	running, ended := context.WithCancel(ctx)
	k.watched.Go(func() {
		err := p.Wait(ctx)
		if ended(); err != nil {
			return
		}
		select {
		case k.exits <- exit{p, p.Reap()}:
		case <-ctx.Done():
		}
	})
	return running
}

// own replaces the clone's processes. The exits of the previous ones are ignored from then on.
func (k *keeper) own(mount, server *process.Process) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.processes = processes{Mount: mount, Server: server}
}

// stop shuts the clone down and leaves it stopped, even after an error. why is reported as its problem.
func (k *keeper) stop(ctx context.Context, how syscall.Signal, why error) error {
	err := k.shutDown(ctx, how)
	if err == nil {
		err = k.home.putProcesses(k.name, k.processes)
	}
	k.failures, k.retryAt = 0, time.Time{}
	return errors.Join(err, k.enter(phaseStopped, errors.Join(why, err)))
}

// destroy shuts the clone down, releases its lease and deletes its files. Those of a mounted restore are elsewhere.
func (k *keeper) destroy(ctx context.Context) error {
	if k.Server.Alive() {
		k.Server.Signal(syscall.SIGQUIT)
	}
	// Nothing has to become durable. A mount that is asked to exit would wait for its copies in other mount namespaces.
	// It ends before the server, whose processes cannot exit while they wait for a page that no node serves.
	if k.Mount.Alive() {
		k.Mount.Signal(syscall.SIGKILL)
	}
	if err := k.shutDown(ctx, syscall.SIGQUIT); err != nil {
		return err
	}
	k.endLease(ctx)
	if k.clone.Partial {
		k.log.Info("deleting a partial copy", "bytes", disk.Used(k.home.data(k.name)))
	}
	return k.home.removeFiles(k.name)
}

// shutDown ends the server and then the mount. Everything that the clone wrote is durable afterwards.
func (k *keeper) shutDown(ctx context.Context, how syscall.Signal) error {
	if err := k.stopServer(ctx, how); err != nil {
		return err
	}
	if k.Mount.Alive() {
		if err := k.Mount.End(ctx, stopPatience, syscall.SIGTERM); err != nil {
			return err
		}
	}
	k.own(nil, nil)
	return fusefs.Abort(k.home.mount(k.name))
}

// stopServer ends the server with a signal, or kills it if that takes too long.
func (k *keeper) stopServer(ctx context.Context, how syscall.Signal) error {
	k.closeGates()
	if k.Server.Alive() {
		if err := k.Server.End(ctx, stopPatience, how); err != nil {
			return err
		}
	}
	k.own(k.Mount, nil)
	return nil
}

func (k *keeper) closeGates() {
	for _, g := range append(k.relays, k.gate) {
		g.close()
	}
	k.gate, k.relays = nil, nil
}
