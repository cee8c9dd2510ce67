package clone

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"everpage/wal/disk"
)

// Phase tells how far a clone is from accepting its first client. It only moves forward.
type Phase string

// The phases of a clone, in order.
const (
	// Unsynced clones may not be on disk yet. Only earlier releases create them: Create returns a durable clone.
	Unsynced Phase = "unsynced"
	// Unchecked clones are durable, but their collations were not compared with this machine's libraries yet. The
	// server listens only in a directory that clients do not know.
	Unchecked Phase = "unchecked"
	// Ready clones accept clients.
	Ready Phase = "ready"
)

// firstPhase is the phase of a clone that is new, or whose clone.json was written by a release without phases.
func (c *Clone) firstPhase() Phase {
	switch {
	case c.Boot != "":
		return Unsynced
	case c.Unsorted == nil:
		return Unchecked
	}
	return Ready
}

// tornByPowerLoss tells whether the machine went down before the clone was durable. Nobody was told that it exists.
func (c *Clone) tornByPowerLoss() bool {
	if c.Phase != Unsynced {
		return false
	}
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return c.Boot != cmp.Or(strings.TrimSpace(string(boot)), "unknown")
}

// listening is the directory that has the socket of the clone's server.
func (c *Clone) listening(h Home) string {
	if c.Phase == Unchecked {
		return filepath.Join(h.dir(c.Name), "check")
	}
	return h.sockets(c.Name)
}

// placeSockets renames the socket directory to what the clone's phase calls for.
func (c *Clone) placeSockets(h Home) error {
	other := Clone{Name: c.Name, Phase: Unchecked}
	if c.Phase == Unchecked {
		other.Phase = Ready
	}
	if err := os.Rename(other.listening(h), c.listening(h)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// sync makes the files of a new clone durable. It does not touch the mount.
func (h Home) sync(name string) error {
	return errors.Join(disk.SyncAll(h.data(name)), disk.Sync(h.dir(name)), disk.Sync(string(h)))
}

// advance takes the clone to the phase Ready. The server may be running afterwards. ctx and short are those of up.
func (k *keeper) advance(ctx, short context.Context) error {
	if k.clone.Phase == Unsynced {
		if err := k.home.sync(k.clone.Name); err != nil {
			return err
		}
		if err := k.change(func(c *Clone) { c.Boot = ""; c.Phase = c.firstPhase() }); err != nil {
			return err
		}
	}
	if k.clone.Phase == Ready {
		return nil
	}
	if err := k.stopServer(short, syscall.SIGINT); err != nil { // one of an earlier attempt or release
		return err
	}
	private, err := k.runServer(ctx, short)
	if err != nil {
		return err
	}
	marked, err := k.home.sorted(short, k.clone, k.Server)
	if err != nil {
		return err
	}
	next := k.clone.NextXID
	if len(marked) > 0 { // marking them does not count as a client's write
		if next, err = k.home.nextXID(short, k.clone); err != nil {
			return err
		}
	}
	if private {
		if err := k.stopServer(short, syscall.SIGINT); err != nil {
			return err
		}
	}
	return k.change(func(c *Clone) { c.Phase, c.Unsorted, c.NextXID = Ready, append([]string{}, marked...), next })
}
