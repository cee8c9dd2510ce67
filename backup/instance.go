package backup

// This file keeps a second instance of a node from changing the store: a process that runs on a copy of the node's disk
// while the original goes on. If the node is the only voter, both lead, and neither Raft nor the claim tells them apart.
//
// A process therefore reads the heartbeats before its first change. One is suspect if it has this node's name, but
// another place. Its writer may be the original, or this node before a reboot or a move; only watching can tell.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"everpage/backup/store"
	"everpage/wal/retry"
)

// ErrSecondInstance indicates that another process is running as this node.
var ErrSecondInstance = errors.New("another instance of this node is running")

type instanceState int

const (
	instanceUnknown  instanceState = iota // the heartbeats have not been read
	instanceWatching                      // one is suspect
	instanceUnproven                      // its writer is silent, but the store would not take its heartbeats
	instanceSole                          // final
	instanceSecond                        // final
)

const (
	// silentLooks make up a HeartbeatWatch. They are counted instead of timed, so that an outage does not pass for silence.
	silentLooks = int(HeartbeatWatch / heartbeatPoll)
	// midwayLooks precede the first trial write. A writer that was silenced by the store then has the time for a heartbeat.
	midwayLooks = int((HeartbeatWatch - HeartbeatInterval) / heartbeatPoll)
	// liveRenewals prove a running writer. A single one may have been in flight when the writer died.
	liveRenewals = 2
)

// Instance is one process of a node. It is safe for concurrent use, and a canceled call leaves its progress to the next.
type Instance struct {
	Owner *Owner // whose Store does not ask this Instance
	// Place identifies a lock that the process holds for as long as it runs. Any other process that had it has ended.
	Place string
	Log   *slog.Logger

	mu       retry.Mutex
	state    instanceState
	suspects []string // all that were seen
	renewals int      // looks after the first that found a new suspect
	silent   int      // looks since then
}

// AdmitWrite waits until this is known to be the node's only instance. It returns ErrSecondInstance if it is not, and
// the store's error if that keeps it from knowing.
func (i *Instance) AdmitWrite(ctx context.Context) error { return i.await(ctx, instanceSole) }

// AdmitDelete is like AdmitWrite, but accepts silence also in a store that takes no writes. Otherwise a node could not
// free a full store after a reboot.
func (i *Instance) AdmitDelete(ctx context.Context) error {
	return i.await(ctx, instanceSole, instanceUnproven)
}

func (i *Instance) await(ctx context.Context, accepted ...instanceState) error {
	if err := i.mu.LockContext(ctx); err != nil {
		return err
	}
	defer i.mu.Unlock()
	for !slices.Contains(accepted, i.state) {
		if err := i.step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// step does what the current state calls for.
func (i *Instance) step(ctx context.Context) error {
	switch i.state {
	case instanceUnknown:
		return i.look(ctx)
	case instanceWatching:
		return i.watch(ctx)
	case instanceUnproven:
		if err := TryHeartbeat(ctx, i.Owner.Store); err != nil {
			return err
		}
		i.state, i.silent = instanceWatching, 0
	case instanceSecond:
		return fmt.Errorf("%w: %s is writing to %s from another data directory or machine, so this one is a copy of its disk; "+
			"the backup was left as it is; to move the node, stop the other instance before you copy its disk; "+
			"for a drill, use an empty data directory with --recover --read-only", ErrSecondInstance, i.Owner.Name, i.Owner.Store)
	}
	return nil
}

// watch takes the next look. Silence counts only if the store takes a heartbeat both midway and at the end.
func (i *Instance) watch(ctx context.Context) error {
	if i.silent == midwayLooks || i.silent == silentLooks {
		err := TryHeartbeat(ctx, i.Owner.Store)
		if err != nil && ctx.Err() != nil {
			return err
		}
		if err != nil {
			i.state = instanceUnproven
			return nil
		}
	}
	if i.silent == silentLooks {
		i.state = instanceSole
		return nil
	}
	if err := retry.Sleep(ctx, heartbeatPoll); err != nil {
		return err
	}
	return i.look(ctx)
}

// look reads the heartbeats, and compares the suspect ones with those that were seen before.
func (i *Instance) look(ctx context.Context) error {
	found, err := i.findSuspects(ctx)
	if err != nil {
		return err
	}
	isNew := func(name string) bool { return !slices.Contains(i.suspects, name) }
	switch {
	case len(found) == 0:
		i.state = instanceSole
	case i.state == instanceUnknown:
		i.Log.Info("checking that no other instance of this node is running; uploads wait for that", "for", HeartbeatWatch)
		i.state = instanceWatching
		i.suspects = found
	case slices.ContainsFunc(found, isNew):
		i.suspects = append(i.suspects, found...)
		i.silent = 0
		i.renewals++
		if i.renewals >= liveRenewals {
			i.state = instanceSecond
		}
	default:
		i.silent++
	}
	return nil
}

// mostRead limits the heartbeats that a look reads. There are more only in a store that refuses deletions.
const mostRead = 4

// findSuspects lists the suspect heartbeats of this cluster. It starts over if one is replaced before it is read.
func (i *Instance) findSuspects(ctx context.Context) (suspects []string, err error) {
	for range 3 {
		suspects, err = i.readSuspects(ctx)
		if !errors.Is(err, store.ErrNotExist) {
			return suspects, err
		}
	}
	return nil, fmt.Errorf("the heartbeats in %s are replaced before they can be read", i.Owner.Store)
}

func (i *Instance) readSuspects(ctx context.Context) (suspects []string, err error) {
	names, err := listHeartbeats(ctx, i.Owner.Store, i.Owner.ID)
	if err == nil && len(names) == 0 { // a listing can miss both the old heartbeat and its replacement
		names, err = listHeartbeats(ctx, i.Owner.Store, i.Owner.ID)
	}
	if err != nil {
		return nil, err
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !isHeartbeatOf(name, i.Owner.ID) })
	for _, name := range names[max(0, len(names)-mostRead):] {
		suspect, err := i.isSuspect(ctx, name)
		if err != nil {
			return nil, err
		}
		if suspect {
			suspects = append(suspects, name)
		}
	}
	return suspects, nil
}

// isSuspect also suspects a heartbeat that can never be read.
func (i *Instance) isSuspect(ctx context.Context, name string) (bool, error) {
	if slices.Contains(i.suspects, name) {
		return true, nil
	}
	writer, place, err := readHeartbeat(ctx, i.Owner.Store, name)
	if errors.Is(err, store.ErrCorrupt) || errors.Is(err, store.ErrArchived) || errors.Is(err, store.ErrKey) {
		return true, nil
	}
	return writer == i.Owner.Name && place != i.Place, err
}
