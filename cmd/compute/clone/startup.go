package clone

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"everpage/pageapi/fusefs"
	"everpage/pageapi/overlay"
	"everpage/wal/disk"
	"everpage/wal/retry"
)

// The functions in this file take two contexts. ctx is that of one attempt to start, and ends its waiting. life is the
// keeper's: processes outlive the attempt, and are watched until life ends.

// startBackoff is the pause after a failed start.
var startBackoff = retry.Backoff{Min: 100 * time.Millisecond, Max: longestPause}

var errInterrupted = errors.New("the start was canceled by a request to stop the clone")

// start takes the clone through the startup phases that remain. It ends in phaseRunning, or in phaseFailed with a retry
// scheduled.
func (k *keeper) start(life context.Context) error {
	if !k.phase.starting() {
		if err := k.enter(k.clone.Phase, nil); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancelCause(life)
	var listening sync.WaitGroup
	defer listening.Wait()
	defer cancel(nil)
	listening.Go(func() {
		select {
		case <-k.interrupt:
			cancel(errInterrupted)
		case <-ctx.Done():
		}
	})

	run := k.startClone
	if k.clone.Kind() == KindRestore {
		run = k.startRestore
	}
	err := run(ctx, life)
	if err == nil {
		k.failures, k.retryAt = 0, time.Time{}
		return nil
	}
	k.failures++
	pause := startBackoff.After(k.failures)
	k.retryAt = time.Now().Add(pause)
	k.log.Warn("could not start clone", "error", err, "again_in", pause)
	return errors.Join(err, k.enter(phaseFailed, err))
}

func (k *keeper) startClone(ctx, life context.Context) error {
	mountLost := k.clone.Mounted && !k.Mount.Alive()
	if k.clone.Ran && (!k.Server.Alive() || mountLost) {
		k.Server.Kill()
		return errors.New("the server of a branch is not restarted; the next connection starts a new one")
	}
	if err := k.mount(ctx, life); err != nil {
		return err
	}
	if k.phase == Unsynced {
		if err := k.sync(); err != nil {
			return err
		}
	}
	if k.phase == Unchecked {
		if err := k.check(ctx, life); err != nil {
			return err
		}
	}
	return k.open(ctx, life)
}

// launchMount starts a mount process and records it. One that cannot be recorded, as on a full disk, is killed: the next
// supervisor would take its mount for a dead one.
func (k *keeper) launchMount(life context.Context) error {
	p, err := k.clone.startMount(k.home, k.program)
	if err != nil {
		return err
	}
	if err := k.home.putProcesses(k.name, processes{Mount: p, Server: k.Server}); err != nil {
		p.Kill()
		p.Reap()
		return err
	}
	k.own(p, k.Server)
	k.watch(life, p)
	return nil
}

// mount makes the data directory available. It starts a mount process unless one is running or none is needed.
func (k *keeper) mount(ctx, life context.Context) error {
	if k.clone.Mounted && !k.Mount.Alive() {
		if err := k.clearMount(ctx); err != nil {
			return err
		}
		if overlay.Complete(k.home.data(k.name)) { // it needs neither a mount nor the cluster from now on
			k.endLease(life)
			return k.change(func(c *Clone) { c.Mounted, c.Hydrate, c.Lease = false, false, Lease{} })
		}
		if err := k.launchMount(life); err != nil {
			return err
		}
	}
	if !k.clone.Mounted {
		return nil
	}
	if err := k.home.awaitMount(ctx, k.clone, k.Mount); err != nil {
		return err
	}
	if k.clone.Hydrate { // it resumes where it stopped
		k.Mount.Signal(syscall.SIGUSR1)
	}
	return nil
}

// clearMount cleans up after a mount process that is gone. A server that has lost its files is killed, because some of
// its processes might wait forever.
func (k *keeper) clearMount(ctx context.Context) error {
	k.Server.Kill()
	if err := fusefs.Abort(k.home.mount(k.name)); err != nil {
		return err
	}
	if k.Server.Alive() {
		if err := k.Server.Wait(ctx); err != nil {
			return err
		}
	}
	k.own(nil, k.Server)
	return k.home.pidFile(k.name).RemoveTorn()
}

// sync is the work of the phase Unsynced.
func (k *keeper) sync() error {
	if err := k.home.sync(k.name); err != nil {
		return err
	}
	synced := func(c *Clone) { c.Boot = "" }
	c := *k.clone
	synced(&c)
	return k.enter(c.legacyPhase(), nil, synced)
}

// check is the work of the phase Unchecked: it deals with the indexes that this machine may sort differently.
func (k *keeper) check(ctx, life context.Context) error {
	if err := k.stopServer(ctx, syscall.SIGINT); err != nil { // one of an earlier attempt or release
		return err
	}
	private, err := k.runServer(ctx, life)
	if err != nil {
		return err
	}
	checked, err := k.home.checkSortOrder(ctx, k.clone, k.Server)
	if err != nil {
		return err
	}
	next := k.clone.NextXID
	if checked.writes() { // that does not count as a client's write
		if next, err = k.home.nextXID(ctx, k.clone); err != nil {
			return err
		}
	}
	if private {
		if err := k.stopServer(ctx, syscall.SIGINT); err != nil {
			return err
		}
	}
	return k.enter(Ready, nil, checked.describe, func(c *Clone) { c.NextXID = next })
}

// open is the work of the phase Ready: it makes the server available to clients.
func (k *keeper) open(ctx, life context.Context) error {
	if _, err := k.runServer(ctx, life); err != nil {
		return err
	}
	c := k.clone
	if err := k.home.awaitServer(ctx, c, k.Server, func() reply { return ping(k.home.socket(c), c) }); err != nil {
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
	if c.policy().startsOnce && !c.Ran {
		return k.enter(phaseRunning, nil, func(c *Clone) { c.Ran = true })
	}
	return k.enter(phaseRunning, nil)
}

// runServer starts the server, unless it is running. It may not accept connections yet. private is that of launch.
func (k *keeper) runServer(ctx, life context.Context) (private bool, err error) {
	if err := k.clone.placeSockets(k.home); err != nil {
		return false, err
	}
	running := k.Server.Alive()
	if !running {
		k.closeGates()
		if k.clone.Allowed == nil {
			if err := k.allow(Allowed{}); err != nil {
				return false, err
			}
		}
	}
	if k.clone.Kind() == KindStandby && k.clone.Allowed != nil && k.relays == nil {
		if k.relays, err = k.clone.openRelays(k.home); err != nil {
			k.closeGates()
			return false, err
		}
	}
	if running {
		return false, nil
	}
	l, err := k.clone.prepareServer(ctx, k.home)
	if err != nil {
		return false, err
	}
	// The sandbox is recorded before it is released, and exits if this supervisor dies in between. So no server runs
	// that the next supervisor does not know of.
	err = k.home.putProcesses(k.name, processes{Mount: k.Mount, Server: l.server})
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
	l.server.ExposeToOOMKiller()
	k.own(k.Mount, l.server)
	k.guardDisk(life, k.watch(life, l.server), l.server)
	return l.private, l.Release()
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

// socketDir is the directory in which the clone's server listens.
func (c *Clone) socketDir(h Home) string {
	if c.Phase == Unchecked {
		return filepath.Join(h.dir(c.Name), "check")
	}
	return h.sockets(c.Name)
}

// placeSockets gives the socket directory the name that the clone's phase calls for.
func (c *Clone) placeSockets(h Home) error {
	other := Clone{Name: c.Name, Phase: Unchecked}
	if c.Phase == Unchecked {
		other.Phase = Ready
	}
	if err := os.Rename(other.socketDir(h), c.socketDir(h)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// sync makes the files of a new clone durable. It does not touch the mount.
func (h Home) sync(name string) error {
	return errors.Join(disk.SyncAll(h.data(name)), disk.Sync(h.dir(name)), disk.Sync(string(h)))
}
