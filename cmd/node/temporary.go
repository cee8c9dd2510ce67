package node

import (
	"context"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cmd/node/internal/recovery"
	"everpage/cmd/node/internal/rpc"
	"everpage/pageapi"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Temporary configures a read-only node that lives for a single task, such as one restore. It differs from a drill:
//
//   - It recovers one source, and of its branches at most one.
//   - It reads pages from the object store, and never downloads shards to its disk.
//   - Nothing expires, however old the backup is.
//   - It gives up on an object store that keeps failing.
//   - It reports the latest state as stale only if it has doubts about the archive. Its caller must judge the losses of the
//     recovery, which [Running.Recovered] returns.
type Temporary struct {
	Source string // name of a source or a branch; empty means the default source, or else the only one
	// Target, if set, lets the recovery leave main's later WAL in the archive, until a client asks for it.
	Target pageapi.Target
	// Jobs, if set, announces that whole relations will be read. The node reads ahead with so many requests.
	Jobs int
	// TrustsLayers has no layer of pages read in advance. If one is corrupt, the caller starts over with Repeat.
	TrustsLayers bool
	Repeat       *Repeat // may be nil
}

// Repeat tells a temporary node what an earlier one has found.
type Repeat struct {
	Root    *backup.Root // if set, an earlier root of the source to recover from
	Damaged []string     // objects to avoid where possible
}

// FindSource returns the source in a store that Temporary.Source would select. The default source has the zero record.
func FindSource(ctx context.Context, objects store.Store, name string) (backup.SourceRecord, error) {
	return recovery.FindSource(ctx, objects, name)
}

// Recovered describes what a temporary node has found in the object store.
type Recovered struct {
	Forks     map[uint32]pg.LSN // of all the source's lineages, without those of branches; 0 if it began with a base backup
	Stopped   uint32            // the lineage that was replayed only up to Temporary.Target, or 0
	Losses    []Loss
	HasBranch bool     // the node was asked for a branch
	Others    []string // names of the other sources, if the node has the default one

	Root   *backup.Root         // from which the node was recovered
	Store  store.Store          // of the source
	Damage *backup.DamageRecord // grows while the node reads
}

// Loss is a part of the backup that the recovery could not use.
type Loss struct {
	Text    string
	Lineage uint32 // which ends early because of it; 0 if that could be any
}

// Recovered waits until the source of a temporary node accepts calls, and describes it.
func (r Running) Recovered(ctx context.Context) (Recovered, error) {
	for {
		hosted := r.home.Parts().Server.Hosted()
		source := hosted[len(hosted)-1] // the default source comes first, even if it is unused
		if source.Failure != nil {
			return Recovered{}, source.Failure
		}
		if source.Services != nil {
			return r.describeRecovered(source.Services.Parts()), nil
		}
		if err := retry.Sleep(ctx, 5*time.Millisecond); err != nil {
			return Recovered{}, err
		}
	}
}

func (r Running) describeRecovered(source rpc.Options) Recovered {
	found := Recovered{Forks: map[uint32]pg.LSN{}, Others: r.leftOut, Root: r.root}
	found.Store = source.Objects.Store
	found.Damage = source.Objects.Damage
	found.Stopped = r.stopped
	found.HasBranch = len(source.Cluster.State().Named) > 0
	for _, b := range source.Cluster.State().Branches {
		found.Forks[b.Number] = b.Fork
	}
	for _, l := range source.Objects.Losses() {
		found.Losses = append(found.Losses, Loss{Text: l.Text, Lineage: l.Branch})
	}
	return found
}
