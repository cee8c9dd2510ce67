package lead

import (
	"context"
	"math"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/inventory"
)

const (
	// joiningPerNode bounds the moves that one node takes part in.
	joiningPerNode = 4
	// What is measured is told to the plan in steps, so that what hardly matters moves nothing.
	bytesStep = 1 << 20
	workStep  = 200
	// minWrites is the rate of writes, over all shards, below which they are no reason for a move.
	minWrites = 500
)

// planPolicy is how the leader plans.
func planPolicy() placement.Policy {
	p := placement.DefaultPolicy()
	p.PerNode = joiningPerNode
	p.MinBytes = math.MaxUint64 // chunks are set apart for what is read of them: their shards' replicas keep them all the same
	return p
}

// plan proposes the next steps towards as many replicas as are wanted, over all zones, evenly by number, bytes, reads and writes.
func (l *leader) plan(ctx context.Context, s *cluster.State) error {
	b := s.Branch(0)
	if s.Follow.Importer != "" || (b != nil && !b.Imported) {
		return nil
	}
	if time.Since(l.asked) > l.opt.Duties.Scale(inventory.UsageEvery) {
		l.asked = time.Now()
		l.usage = usageOf(s, append(l.opt.Peers.Usage(ctx, l.cluster), l.opt.Usage.Report()))
	}
	layout := s.LayoutWith(func(id string) (alive, dead bool) {
		gone := l.downFor(id)
		return gone == 0, gone >= max(l.opt.DeadAfter, 1)
	})
	hasSlot := func(id string, alive func(string) bool) bool { return l.opt.Follower.Host.ChosenAmong(s, id, alive) }
	l.usage.Feeding = feeding(layout, hasSlot, !l.opt.LacksStore())
	for _, m := range placement.Plan(layout, l.usage, planPolicy()) {
		l.log.Debug("planned", "move", m.String())
		if err := l.propose(ctx, commandOf(m)); err != nil {
			return err
		}
	}
	return nil
}

// commandOf is the change that a move proposes.
func commandOf(m placement.Move) command.Command {
	of := command.OfPlace(m.Place)
	switch m.Kind {
	case placement.MoveAdd:
		return &command.AddReplica{Of: of, Node: m.Node, Epoch: m.Epoch, Replaces: m.Replaces}
	case placement.MoveRemove:
		return &command.DropReplica{Of: of, Node: m.Node, Epoch: m.Epoch}
	case placement.CancelRemoval:
		return &command.CancelRemoval{Of: of, Node: m.Node, Epoch: m.Epoch}
	case placement.MovePrefer:
		return &command.OrderReplicas{Of: of, First: m.Node, Epoch: m.Epoch}
	case placement.MoveSplit:
		return &command.SplitChunk{Chunk: m.Place.Chunk, Epoch: m.Epoch}
	case placement.MoveUnsplit:
		return &command.UnsplitChunk{Chunk: m.Place.Chunk, Epoch: m.Epoch}
	}
	panic("a move of kind " + string(m.Kind))
}

// usageOf puts what the nodes say together: of bytes and writes the most that any reports, of reads the share of one replica.
func usageOf(s *cluster.State, answers []map[placement.Place]placement.Load) placement.Usage {
	u := placement.Usage{Shards: make([]placement.Load, len(s.Map)), Chunks: map[placement.Chunk]placement.Load{}}
	sum := func(load, x placement.Load) placement.Load {
		return placement.Load{Bytes: max(load.Bytes, x.Bytes), Work: load.Work + x.Work, Writes: max(load.Writes, x.Writes)}
	}
	for _, places := range answers {
		for p, load := range places {
			if p.Chunk != (placement.Chunk{}) {
				u.Chunks[p.Chunk] = sum(u.Chunks[p.Chunk], load)
			} else if int(p.Shard) < len(u.Shards) {
				u.Shards[p.Shard] = sum(u.Shards[p.Shard], load)
			}
		}
	}
	var writes uint64
	for _, load := range u.Shards {
		writes += load.Writes
	}
	steps := func(load placement.Load, a placement.Assignment) placement.Load {
		load.Bytes = (load.Bytes + bytesStep - 1) / bytesStep * bytesStep
		load.Work = load.Work / uint64(max(1, len(a.Serving()))) / workStep * workStep
		if writes < minWrites {
			load.Writes = 0
		}
		return load
	}
	for i := range u.Shards {
		u.Shards[i] = steps(u.Shards[i], s.Map[i])
	}
	layout := s.Layout()
	for c, load := range u.Chunks {
		u.Chunks[c] = steps(load, *layout.Of(c))
	}
	return u
}
