package replicate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// locateCorruption looks for corrupt shards whenever the page store has met corruption, until ctx ends. A search reads
// all pages, so it gets at most a tenth of the time.
func (n *Replicas) locateCorruption(ctx context.Context) {
	for pause := moveEvery; retry.Sleep(ctx, pause) == nil; {
		began := time.Now()
		n.opt.Duties.Report(duty.Maintain, "searching for corrupt shards", n.store.Locate(ctx))
		pause = max(retry.UntilTick(moveEvery), 9*time.Since(began))
	}
}

// repairShards takes away what is corrupt on this node's disk, shard by shard, where another place has it: it then comes again as what is missing does, from
// another replica or the store, and reads ask those meanwhile. What nobody else has stays as it is.
func (n *Replicas) repairShards(ctx context.Context, s *cluster.State, branches []uint32) {
	var errs []error
	for _, branch := range branches {
		spans, err := n.store.CorruptShards(branch)
		errs = append(errs, err)
		for _, span := range spans {
			upTo, err := n.recoverableUpTo(ctx, s, branch, span)
			if err == nil {
				err = n.store.EvictShards(ctx, branch, span.First, upTo)
			}
			if _, corrupt := errors.AsType[*chunk.CorruptError](err); corrupt && n.opt.Objects != nil {
				err = fmt.Errorf("%w; the corrupt block has versions that are newer than the backup: to rebuild them from WAL, start the node on an empty "+
					"data directory, with --recover if it is the only node", err)
			}
			if err != nil {
				errs = append(errs, err)
				continue
			}
			n.log.Info("removed a corrupt shard; fetching it again from another node or the object store", "branch", branch, "first_shard", span.First, "last_shard", span.Last)
		}
	}
	n.opt.Duties.Report(duty.Maintain, "repairing corrupt shards", errors.Join(errs...))
}

// recoverableUpTo tells for shards in a row up to where another place has them, for as long as they are not here: other
// replicas, of which the cluster then keeps at least one, or the store.
func (n *Replicas) recoverableUpTo(ctx context.Context, s *cluster.State, branch uint32, span chunk.ShardSpan) (upTo []pg.LSN, err error) {
	durable, _ := n.store.Durable(branch)
	for shard := span.First; shard <= span.Last; shard++ {
		if !n.store.Coverage(branch, shard).Owned {
			upTo = append(upTo, 0) // all of it goes
			continue
		}
		from, _ := n.store.Since(branch, shard)
		at := pg.LSN(0)
		if m, ok := s.Manifest(branch, shard); ok && n.opt.Objects != nil {
			at = min(m.LSN, durable.Resume)
		}
		// The map doesn't know who is dead.
		others := slices.ContainsFunc(s.Map[shard].Serving(), func(id string) bool {
			alive, _ := n.cluster.Alive(id)
			return alive && id != n.cluster.ID()
		})
		// Nodes with a disk budget may have as little of it themselves.
		if others && (n.opt.Full == nil || at == 0) {
			_, err := n.cluster.Propose(ctx, &command.LoseReplica{Of: command.OfPlace(placement.Place{Shard: shard}), Node: n.cluster.ID()})
			switch _, refused := errors.AsType[*cluster.RejectedError](err); {
			case err == nil:
				at = durable.Resume
			case !refused:
				return nil, err
			}
		}
		if at == 0 || at < from {
			return nil, fmt.Errorf("shard %d of lineage %d has corrupt versions, and no complete copy of it exists elsewhere", shard, branch)
		}
		upTo = append(upTo, at)
	}
	return upTo, nil
}
