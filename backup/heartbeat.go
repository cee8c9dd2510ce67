package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"time"

	"everpage/backup/store"
	"everpage/wal/retry"
)

// The leader of the cluster that owns a store shows that it is running by replacing a small object with one of another
// name. An observer only looks for a new name, so no clocks are compared.
const (
	// HeartbeatEvery is the interval between two heartbeats.
	HeartbeatEvery = 5 * time.Second
	// HeartbeatWatch is how long an owner must be silent to count as dead. It leaves time for an election.
	HeartbeatWatch = 3 * HeartbeatEvery

	heartbeatPrefix = ownerDir + "heartbeat-" // earlier releases ignore it there
	heartbeatPoll   = time.Second
)

// ErrHeartbeatLost indicates that the store lacks the last heartbeat, as it does when it was emptied or set back.
var ErrHeartbeatLost = errors.New("the object store has lost this cluster's last heartbeat")

// Heartbeat writes the heartbeats of one leader. It is not safe for concurrent use.
type Heartbeat struct {
	Owner *Owner

	last   string   // name of the last heartbeat that was written; empty if there is none
	stored []string // names of all heartbeats in the store; nil at first and after an error
}

// Beat writes a heartbeat and deletes the earlier ones. It returns ErrTaken if another cluster owns the store.
func (h *Heartbeat) Beat(ctx context.Context) error {
	earlier, err := h.earlier(ctx)
	h.stored = nil
	if err != nil {
		return err
	}
	if err := h.Owner.Check(ctx); err != nil {
		return err
	}
	name := heartbeatPrefix + h.Owner.ID + "-" + rand.Text()
	if err := h.Owner.Store.Put(ctx, name, store.Bytes([]byte(h.Owner.Name+"\n"))); err != nil {
		return err
	}
	h.last = name
	for _, old := range earlier {
		if err := h.Owner.Store.Delete(ctx, old); err != nil {
			return err
		}
	}
	h.stored = []string{name}
	return nil
}

// earlier returns the names of the heartbeats in the store.
func (h *Heartbeat) earlier(ctx context.Context) ([]string, error) {
	if h.last != "" {
		_, err := h.Owner.Store.Stat(ctx, h.last)
		if errors.Is(err, store.ErrNotExist) {
			h.last = ""
			return nil, ErrHeartbeatLost
		}
		if err != nil {
			return nil, err
		}
	}
	if h.stored != nil {
		return h.stored, nil
	}
	return namesWithPrefixes(ctx, h.Owner.Store, heartbeatPrefix)
}

// OwnerIsLive watches a store for up to HeartbeatWatch, and reports whether a cluster is writing there. It ignores the
// heartbeats of the cluster with the ID self. Releases before 0.5 have no heartbeat, so in a store without one, a new
// root or new WAL counts too.
func OwnerIsLive(ctx context.Context, s store.Store, self string) (bool, error) {
	watched := []string{heartbeatPrefix}
	before, err := namesWithPrefixes(ctx, s, watched...)
	if err != nil {
		return false, err
	}
	if len(before) == 0 {
		watched = append(watched, rootDir, walDir)
		before, err = namesWithPrefixes(ctx, s, watched...)
		if err != nil {
			return false, err
		}
	}
	isNew := func(name string) bool {
		_, old := slices.BinarySearch(before, name)
		return !old && !strings.HasPrefix(name, heartbeatPrefix+self+"-")
	}
	for began := time.Now(); time.Since(began) < HeartbeatWatch; {
		if err := retry.Sleep(ctx, heartbeatPoll); err != nil {
			return false, err
		}
		now, err := namesWithPrefixes(ctx, s, watched...)
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(now, isNew) {
			return true, nil
		}
	}
	return false, nil
}

// namesWithPrefixes returns the sorted names of Everpage's objects that have one of the prefixes.
func namesWithPrefixes(ctx context.Context, s store.Store, prefixes ...string) ([]string, error) {
	var names []string
	for _, prefix := range prefixes {
		err := listDeletable(ctx, s, prefix, func(i store.Info) error {
			names = append(names, i.Name)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	slices.Sort(names)
	return names, nil
}
