package backup

// This file tells from heartbeats whether another cluster is running.

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"everpage/backup/store"
	"everpage/wal/retry"
)

// heartbeatPoll is the pause between an observer's listings.
const heartbeatPoll = time.Second

// OwnerIsLive watches a store for up to HeartbeatWatch, and reports whether a cluster is writing there. It ignores the
// heartbeats of the cluster with the ID self. Releases before 0.5 have no heartbeat, so in a store without one, a new
// root or new WAL counts too.
func OwnerIsLive(ctx context.Context, s store.Store, self string) (bool, error) {
	return WatchOwner(ctx, s, self, func() {})
}

// WatchOwner is OwnerIsLive, but calls midway once the owner has missed a heartbeat. If the store takes writes at that
// moment, the rest of the watch leaves the owner time for another.
func WatchOwner(ctx context.Context, s store.Store, self string, midway func()) (bool, error) {
	midway = sync.OnceFunc(midway)
	claim, err := NewestClaim(ctx, s)
	if err != nil {
		return false, err
	}
	var otherSigns []string
	list := func() ([]string, error) {
		heartbeats, err := listHeartbeats(ctx, s, claim.ID)
		if err != nil {
			return nil, err
		}
		others, err := namesWithPrefixes(ctx, s, otherSigns...)
		return append(heartbeats, others...), err
	}
	before, err := list()
	if err != nil {
		return false, err
	}
	if len(before) == 0 {
		otherSigns = []string{rootDir, walDir}
		before, err = list()
		if err != nil {
			return false, err
		}
	}
	slices.Sort(before)
	isNew := func(name string) bool {
		_, old := slices.BinarySearch(before, name)
		return !old && !isHeartbeatOf(name, self) && !strings.HasPrefix(name, trialPrefix)
	}
	for began := time.Now(); time.Since(began) < HeartbeatWatch; {
		if err := retry.Sleep(ctx, heartbeatPoll); err != nil {
			return false, err
		}
		now, err := list()
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(now, isNew) {
			return true, nil
		}
		if time.Since(began) > HeartbeatInterval {
			midway()
		}
	}
	return false, nil
}

// TryHeartbeat returns an error if a store takes no heartbeat, for example because it is full. The silence of its owner
// then proves nothing.
func TryHeartbeat(ctx context.Context, s store.Store) error {
	name := trialPrefix + rand.Text()
	err := s.Put(ctx, name, store.Bytes([]byte("trial\n")))
	if errors.Is(err, store.ErrUnsupported) { // an owner has examined the store, and writes without conditions
		return nil
	}
	if err != nil {
		return err
	}
	_ = s.Delete(ctx, name) // observers ignore a leftover
	return nil
}
