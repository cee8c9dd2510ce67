package backup

import (
	"context"
	"errors"
	"time"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// ErrConflict indicates that a manifest was not installed: the current manifest or the shard's owner changed, or the
// upload took so long that its objects may have been collected.
var ErrConflict = errors.New("the shard's manifest or owner was changed concurrently, or its objects may have been deleted")

// shardChangedError is an ErrConflict whose cause is that the shard has another epoch or manifest by now.
type shardChangedError struct{ error }

func (e shardChangedError) Unwrap() error { return e.error }

// Current is the agreed state of a shard's backup.
type Current struct {
	Ref   string // "": nothing was uploaded yet
	LSN   pg.LSN // end of the manifest's layers
	Epoch uint64 // of the shard
}

// Next is a manifest to be installed as the current one.
type Next struct {
	Ref string
	LSN pg.LSN // end of its layers
	// Oldest is the earliest write time, by the store's clock, of the objects that it adds to the current manifest, or
	// zero if it adds none.
	Oldest time.Time
}

// Registry records the current manifests. Nodes implement it with Raft.
type Registry interface {
	// Current returns this node's view, which may be stale.
	Current(branch uint32, shard placement.Shard) Current
	// Set installs next if old is still current, the shard's epoch is unchanged, and no collection has covered objects
	// as old as those of next. Otherwise it returns ErrConflict.
	Set(ctx context.Context, branch uint32, shard placement.Shard, old Current, next Next) error
	// Collecting announces that objects that predate before will be deleted, unless a manifest that is current when the
	// call returns needs them. From then on, Set rejects manifests that add such objects.
	Collecting(ctx context.Context, before time.Time) error
	// ReadBarrier blocks until Current reflects everything committed before the call. Deletions must be based on state
	// read after it.
	ReadBarrier(ctx context.Context) error
	// Mine lists the shards that this node uploads: those whose first full replica it holds. The list may include
	// Metadata, which the leader uploads regardless.
	Mine(branch uint32) []placement.Shard
	// Leads reports whether this node is the one that writes root objects and deletes.
	Leads() bool
	// Term returns the leader's term, which is unique to it and higher than that of any earlier leader.
	Term() uint64
}
