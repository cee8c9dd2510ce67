package backup

// This file tells from heartbeats whether another cluster is running.

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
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
		return !old && !isHeartbeatOf(name, self)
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
	}
	return false, nil
}

// TryHeartbeat returns an error if a store takes no heartbeat, for example because it is full. The silence of its owner
// then proves nothing.
func TryHeartbeat(ctx context.Context, s store.Store) error {
	name := heartbeatPrefix + "trial-" + rand.Text()
	err := s.Put(ctx, name, store.Bytes([]byte("trial\n")))
	if errors.Is(err, store.ErrUnsupported) { // an owner has examined the store, and writes without conditions
		return nil
	}
	if err != nil {
		return err
	}
	_ = s.Delete(ctx, name) // a leftover is never new to an observer
	return nil
}
