package clone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"everpage/pageapi/fusefs"
	"everpage/pageapi/overlay"
	"everpage/wal/retry"
)

// keeper keeps one clone as it should be. Its goroutine is the only one that starts, stops or changes the clone.
type keeper struct {
	home    Home
	program string // this one, which mounts
	log     *slog.Logger
	asked   chan request
	ended   chan struct{} // closed when run returns
	exits   chan exit
	watched sync.WaitGroup
	bytes   atomic.Int64 // on disk, as measured last

	processes
	saved  processes // as processes.json has them
	gate   *gate     // for --port
	relays []*gate   // for a standby
	failed int       // starts in a row
	again  time.Time // when the next start is tried; zero: at once
	renew  time.Time // when the lease is renewed
	used   time.Time // when somebody was connected last, or asked for it

	source sourceWatch

	dropping bool // the keeper has tried to end the lease, and tries again at renew

	mu        sync.Mutex
	clone     *Clone // never changed, but replaced
	state     string
	problem   error
	interrupt context.CancelFunc // of a start that is under way
	hurry     bool               // somebody waits for a stop: no start is to be waited for
}

// verb is what a keeper is asked for.
type verb string

const (
	start   verb = "start"
	stop    verb = "stop"
	remove  verb = "remove"
	hydrate verb = "hydrate"
	keep    verb = "keep"
	allow   verb = "allow" // more paths
	halt    verb = "halt"  // at once, since the disk is filling
)

type request struct {
	verb
	paths  Allowed // of allow
	why    error   // of halt
	answer chan<- error
}

// exit tells that a process ended; clean: as it was asked to.
type exit struct {
	of    *process
	clean bool
}

const (
	stopPatience = 30 * time.Second // for a checkpoint
	renewRetry   = time.Minute
	hydratedPoll = time.Second // how often the keeper checks whether a clone has fetched all pages
	longestPause = time.Minute
)

// startPause is how long a clone that did not start is left alone.
var startPause = retry.Backoff{Min: 100 * time.Millisecond, Max: longestPause}

func newKeeper(h Home, c *Clone, program string, log *slog.Logger) *keeper {
	k := &keeper{home: h, clone: c, program: program, log: log.With("clone", c.Name), asked: make(chan request), ended: make(chan struct{}), exits: make(chan exit), state: Stopped}
	if time.Since(c.Created) < 10*time.Second { // its lease was just taken
		k.renew = time.Now().Add(min(c.Lease.For/7, time.Until(c.Lease.Expires)/2))
	}
	return k
}

// run keeps the clone until it is removed or ctx ends. Its processes go on then, and a later keeper finds them.
func (k *keeper) run(ctx context.Context) {
	defer close(k.ended)
	ctx, cancel := context.WithCancel(ctx)
	defer k.watched.Wait()
	defer cancel()
	defer k.closeGates()
	k.adopt(ctx)
	if k.clone.tornByPowerLoss() {
		k.log.Warn("the machine ended while the clone was made: it is removed")
		if err := k.do(ctx, request{verb: remove}); err == nil {
			return
		}
	}
	k.source.start(ctx, k)
	serve := func(r request) {
		err := k.do(ctx, r)
		r.answer <- err
		if r.verb == remove && err == nil {
			cancel()
		}
	}
	for ctx.Err() == nil {
		if !k.clone.Stopped && !time.Now().Before(k.again) && k.state != Running {
			k.start(ctx)
		}
		select { // whoever waits for the start need not wait for what follows, too
		case r := <-k.asked:
			serve(r)
			continue
		default:
		}
		k.keepLease(ctx)
		wake := k.renew
		if look := time.Now().Add(hydratedPoll); k.clone.Hydrate && k.clone.Lease.ID != 0 && look.Before(wake) {
			wake = look
		}
		if k.clone.Shared || k.clone.Once {
			if k.unused(ctx) {
				if err := k.do(ctx, request{verb: remove}); err == nil {
					return
				}
			}
			if look := time.Now().Add(lookEvery); look.Before(wake) {
				wake = look
			}
		}
		if !k.clone.Stopped && k.state != Running && k.again.Before(wake) {
			wake = k.again
		}
		timer := time.NewTimer(time.Until(wake))
		select {
		case <-ctx.Done():
		case <-timer.C:
		case <-k.source.found:
			k.renew = time.Time{}
		case e := <-k.exits:
			k.gone(e)
		case r := <-k.asked:
			serve(r)
		}
		timer.Stop()
	}
}

// submit has the keeper do something, and returns when that is done.
func (k *keeper) submit(ctx context.Context, r request) error {
	if r.verb == stop || r.verb == remove || r.verb == halt {
		k.mu.Lock()
		k.hurry = true
		if k.interrupt != nil {
			k.interrupt()
		}
		k.mu.Unlock()
	}
	answer := make(chan error, 1)
	r.answer = answer
	select {
	case k.asked <- r:
	case <-k.ended:
		return &NotFoundError{k.clone.Name}
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (k *keeper) do(ctx context.Context, r request) error {
	k.mu.Lock()
	k.hurry = false
	k.mu.Unlock()
	switch r.verb {
	case start:
		k.used = time.Now()
		if k.clone.Stopped {
			if err := k.change(func(c *Clone) { c.Stopped = false }); err != nil {
				return err
			}
		}
		if k.state != Running {
			k.start(ctx)
		}
		return k.problem
	case stop:
		if err := k.change(func(c *Clone) { c.Stopped = true }); err != nil {
			return err
		}
		return k.stop(ctx, syscall.SIGINT)
	case halt:
		k.log.Error("the clone is stopped", "reason", r.why)
		err := errors.Join(k.change(func(c *Clone) { c.Stopped = true }), k.stop(ctx, syscall.SIGQUIT))
		k.now(Stopped, errors.Join(r.why, err))
		return err
	case allow:
		if k.state == Running {
			return fmt.Errorf("clone %s is running, and its paths change only at a start: stop it first", k.clone.Name)
		}
		return k.allow(r.paths)
	case hydrate:
		if !k.clone.Mounted {
			return nil
		}
		if err := k.change(func(c *Clone) { c.Hydrate = true }); err != nil {
			return err
		}
		if !k.Mount.alive() {
			return fmt.Errorf("clone %s is stopped: start it first", k.clone.Name)
		}
		k.Mount.signal(syscall.SIGUSR1)
		return nil
	case keep:
		return k.change(func(c *Clone) { c.Shared, c.Once = false, false })
	case remove:
		if err := k.stop(ctx, syscall.SIGQUIT); err != nil {
			return err
		}
		k.endLease(ctx)
		return k.home.removeFiles(k.clone.Name)
	}
	return fmt.Errorf("a clone can't %s", r.verb)
}

// unused tells whether nobody needs a shared clone any more. One that does not run can't be asked whether somebody wrote to it: it stays as if that were so.
func (k *keeper) unused(ctx context.Context) bool {
	if now := time.Now(); k.used.IsZero() || k.Server.alive() && connections(k.Server) > 0 {
		k.used = now
	}
	idle := time.Since(k.used)
	if idle < unusedFor || k.state == Starting {
		return false
	}
	if k.clone.Once {
		return true
	}
	if k.state == Running {
		if written, err := k.home.written(ctx, k.clone); err == nil && !written {
			return true
		}
	}
	return idle > writtenFor
}

// change replaces the clone, on disk first.
func (k *keeper) change(fn func(*Clone)) error {
	c := *k.clone
	fn(&c)
	if err := k.home.put(&c); err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.clone = &c
	return nil
}

func (k *keeper) now(state string, problem error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.state, k.problem = state, problem
}

// adopt takes over the processes that an earlier supervisor started.
func (k *keeper) adopt(ctx context.Context) {
	p, err := k.home.getProcesses(k.clone.Name)
	if err != nil {
		k.log.Warn("the clone's processes are not known: it is started anew", "error", err)
	}
	living := func(p *process) *process {
		if k.watch(ctx, p); !p.alive() {
			return nil
		}
		return p
	}
	k.saved = p
	k.own(living(p.Mount), living(p.Server))
	k.guardDisk(ctx, k.Server)
	if k.Server != nil && k.clone.Allowed == nil {
		if err := k.change(func(c *Clone) { c.NotIsolated = []string{startedUnconfined} }); err != nil {
			k.log.Error("the clone's description can't be written", "error", err)
		}
	}
}

// watch tells the keeper when a process ends.
func (k *keeper) watch(ctx context.Context, p *process) {
	if p == nil {
		return
	}
	k.watched.Go(func() {
		if p.wait(ctx) != nil {
			return
		}
		select {
		case k.exits <- exit{p, p.reap()}:
		case <-ctx.Done():
		}
	})
}

// own replaces the clone's processes, which others look at.
func (k *keeper) own(mount, server *process) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.processes = processes{Mount: mount, Server: server}
}

// save writes processes.json, unless it is up to date.
func (k *keeper) save() error {
	if k.saved == k.processes {
		return nil
	}
	err := k.home.putProcesses(k.clone.Name, k.processes)
	if err == nil {
		k.saved = k.processes
	}
	return err
}

// start starts what does not run. Where that fails it is tried again later, each time after a longer pause.
func (k *keeper) start(ctx context.Context) {
	k.now(Starting, nil)
	short, cancel := context.WithCancel(ctx)
	defer cancel()
	k.interruptible(cancel)
	err := k.up(ctx, short)
	k.interruptible(nil)
	if err == nil {
		k.failed, k.again = 0, time.Time{}
		k.now(Running, nil)
		return
	}
	pause := startPause.After(k.failed + 1)
	k.failed, k.again = k.failed+1, time.Now().Add(pause)
	k.now(Failed, err)
	k.log.Warn("the clone did not start", "error", err, "again_in", pause)
}

func (k *keeper) interruptible(by context.CancelFunc) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.interrupt = by; by != nil && k.hurry {
		by()
	}
}

// mount has the data directory mounted, by a process that does so already or by a new one.
func (k *keeper) mount(ctx, short context.Context) error {
	c := k.clone
	if k.Mount == nil {
		p, err := c.startMount(k.home, k.program)
		if err != nil {
			return err
		}
		k.own(p, k.Server)
		k.watch(ctx, p)
		if err := k.home.putProcesses(c.Name, processes{Mount: p, Server: k.saved.Server}); err != nil { // in case this supervisor dies
			return err
		}
	}
	if err := awaitMount(short, k.home, c.Name, k.Mount); err != nil {
		return err
	}
	if c.Hydrate { // it goes on where it was
		k.Mount.signal(syscall.SIGUSR1)
	}
	return nil
}

// up mounts the data directory and starts the server. What it started lives as long as it will, and is watched until ctx ends; short ends the waiting for it.
func (k *keeper) up(ctx, short context.Context) (err error) {
	if k.clone.Mounted && !k.Mount.alive() {
		// A server that has lost its files is of no use, and some of its processes may wait for ever.
		if k.Server.alive() {
			k.Server.kill()
		}
		if err := fusefs.Abort(k.home.mount(k.clone.Name)); err != nil {
			return err
		}
		if k.Server.alive() {
			if err := k.Server.wait(short); err != nil {
				return err
			}
		}
		k.own(nil, nil)
		if err := k.home.pidFile(k.clone.Name).removeTorn(); err != nil {
			return err
		}
		if err := k.settle(ctx); err != nil {
			return err
		}
	}
	if k.clone.Mounted {
		if err := k.mount(ctx, short); err != nil {
			return err
		}
	}
	if err := k.advance(ctx, short); err != nil {
		return err
	}
	if _, err := k.runServer(ctx, short); err != nil {
		return err
	}
	c := k.clone
	if err := k.home.ready(short, c, k.Server, func() reply { return ping(k.home.socket(c), c) }); err != nil {
		return err
	}
	if c.Port != 0 && !c.Network && k.gate == nil {
		l, err := listen(c.Port)
		if err != nil {
			return err
		}
		pid := k.Server.PID
		k.gate = openGate(l, func(net.Conn) (net.Conn, error) { return dialIn(pid, c.Port) })
	}
	return nil
}

// allow adds to the paths that the server may use from its next start on.
func (k *keeper) allow(more Allowed) (err error) {
	var before Allowed
	if k.clone.Allowed != nil {
		before = *k.clone.Allowed
	} else if before, err = k.clone.needs(k.home); err != nil {
		return err
	}
	return k.change(func(c *Clone) { c.Allowed = before.with(more) })
}

// runServer starts the server, unless it is running. It may not accept connections yet. private is that of launch.
func (k *keeper) runServer(ctx, short context.Context) (private bool, err error) {
	if err := k.clone.placeSockets(k.home); err != nil {
		return false, err
	}
	running := k.Server.alive()
	if !running {
		k.closeGates()
		if k.clone.Allowed == nil {
			if err := k.allow(Allowed{}); err != nil {
				return false, err
			}
		}
	}
	if k.clone.Standby && k.clone.Allowed != nil && k.relays == nil {
		if k.relays, err = k.clone.openRelays(k.home); err != nil {
			k.closeGates()
			return false, err
		}
	}
	if running {
		return false, k.save()
	}
	l, err := k.clone.prepareServer(short, k.home)
	if err != nil {
		return false, err
	}
	// The server starts only after it is recorded, so none is left behind if this supervisor dies.
	err = k.home.putProcesses(k.clone.Name, processes{Mount: k.Mount, Server: k.saved.Server, Starting: l.server})
	if err == nil && !slices.Equal(l.NotIsolated, k.clone.NotIsolated) {
		err = k.change(func(c *Clone) { c.NotIsolated = l.NotIsolated })
	}
	if err != nil {
		l.Cancel()
		return false, err
	}
	if warning := k.clone.IsolationWarning(); warning != "" {
		k.log.Warn(warning)
	}
	k.own(k.Mount, l.server)
	k.watch(ctx, l.server)
	k.guardDisk(ctx, l.server)
	return l.private, errors.Join(l.Release(), k.save())
}

// settle turns a mounted clone that has all pages into one that needs neither mount nor page server.
func (k *keeper) settle(ctx context.Context) error {
	if !overlay.Complete(k.home.data(k.clone.Name)) {
		return nil
	}
	k.endLease(ctx)
	return k.change(func(c *Clone) { c.Mounted, c.Hydrate, c.Lease = false, false, Lease{} })
}

func (k *keeper) closeGates() {
	for _, g := range append(k.relays, k.gate) {
		g.close()
	}
	k.gate, k.relays = nil, nil
}

// gone notes that a process ended. Whoever stopped the server by hand wants it to stay so.
func (k *keeper) gone(e exit) {
	switch {
	case e.of == k.Server && e.clean:
		k.log.Info("the server was stopped by hand: everpage clone start starts it again")
		if err := k.change(func(c *Clone) { c.Stopped = true }); err != nil {
			k.log.Error("the clone's description can't be written", "error", err)
		}
		k.now(Stopped, nil)
	case e.of == k.Server, e.of == k.Mount:
		k.log.Warn("a process of the clone ended: it is started again", "server", e.of == k.Server)
		k.now(Failed, cmp.Or(k.problem, errors.New("a process ended")))
	}
}

// stopServer ends the server by a signal, or by force if that takes too long.
func (k *keeper) stopServer(ctx context.Context, how syscall.Signal) error {
	k.closeGates()
	if k.Server.alive() {
		if err := k.Server.end(ctx, stopPatience, how); err != nil {
			return err
		}
	}
	k.own(k.Mount, nil)
	return nil
}

// stop ends the server, then the mount. What the clone wrote is durable then.
func (k *keeper) stop(ctx context.Context, how syscall.Signal) error {
	if err := k.stopServer(ctx, how); err != nil {
		return err
	}
	if k.Mount.alive() {
		if err := k.Mount.end(ctx, stopPatience, syscall.SIGTERM); err != nil {
			return err
		}
	}
	k.own(nil, nil)
	if err := fusefs.Abort(k.home.mount(k.clone.Name)); err != nil {
		return err
	}
	k.failed, k.again = 0, time.Time{}
	k.now(Stopped, nil)
	return k.save()
}
