package node

import (
	"context"
	"time"

	"everpage/cmd/node/internal/rpc"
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
}

// Recovered describes what a temporary node has found in the object store.
type Recovered struct {
	Forks     map[uint32]pg.LSN // of all the source's lineages, without those of branches; 0 if it began with a base backup
	Losses    []Loss
	HasBranch bool     // the node was asked for a branch
	Others    []string // names of the other sources, if the node has the default one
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
	found := Recovered{Forks: map[uint32]pg.LSN{}, Others: r.leftOut}
	found.HasBranch = len(source.Cluster.State().Named) > 0
	for _, b := range source.Cluster.State().Branches {
		found.Forks[b.Number] = b.Fork
	}
	for _, l := range source.Objects.Losses() {
		found.Losses = append(found.Losses, Loss{Text: l.Text, Lineage: l.Branch})
	}
	return found
}
