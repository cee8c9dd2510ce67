package sim

// This file gives the object store a capacity.

import (
	"context"
	"sync/atomic"
	"syscall"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
)

// limited is a store that refuses a write for which it has no space.
type limited struct {
	*storetest.Memory
	capacity *atomic.Int64 // in bytes; 0 means no limit
}

func (l limited) Put(ctx context.Context, name string, body store.Body) error {
	if capacity := l.capacity.Load(); capacity > 0 && storedBytes(l.Memory)+body.Size() > capacity {
		return &store.Error{Op: "put", Name: name, Kind: store.ErrUnavailable, Err: syscall.ENOSPC}
	}
	return l.Memory.Put(ctx, name, body)
}

func storedBytes(objects *storetest.Memory) (sum int64) {
	_ = objects.List(context.Background(), "", func(object store.Info) error { // cannot fail
		sum += object.Size
		return nil
	})
	return sum
}

// fillStore sets the capacity a little below what is stored, so that deleting a heartbeat makes no room for another.
func (w *world) fillStore(*arguments) {
	const excess = 1000
	b := w.requireBucket()
	b.capacity.Store(max(storedBytes(b.objects)-excess, 1))
}
