package raft

import (
	"context"
	"reflect"

	"github.com/hashicorp/raft"
)

// wait waits for a future until ctx ends or Raft is closed.
func (r *Raft) wait(ctx context.Context, f raft.Future) error {
	failOnShutdown(f, r.closed)
	done := make(chan error, 1)
	go func() { done <- f.Error() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// failOnShutdown makes a future return raft.ErrRaftShutdown once a channel is closed. The library never completes the
// futures that are in its queues when it stops. They have an exported field for this purpose, but it sets that only for
// snapshots, and their types are not exported.
func failOnShutdown(f raft.Future, closed chan struct{}) {
	future := reflect.Indirect(reflect.ValueOf(f))
	if field := future.FieldByName("ShutdownCh"); field.CanSet() {
		field.Set(reflect.ValueOf(closed))
	}
}
