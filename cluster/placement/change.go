package placement

import (
	"errors"
	"fmt"
	"slices"
)

// Reasons for rejecting a transition. The errors that wrap them add the subject and a remedy.
var (
	ErrNoPlace     = errors.New("no such shard or chunk")
	ErrNoNode      = errors.New("no such node")
	ErrNodeState   = errors.New("the node does not accept replicas")
	ErrPast        = errors.New("the change is for an older shard map")
	ErrFuture      = errors.New("the change is for a newer shard map")
	ErrHasReplica  = errors.New("the node already has a replica")
	ErrNoReplica   = errors.New("the node has no such replica")
	ErrLastReplica = errors.New("it is the last complete replica")
	ErrHasOverride = errors.New("the chunk already has replicas of its own")
)

func (p Place) String() string {
	if p.Chunk != (Chunk{}) {
		return fmt.Sprintf("chunk %s", p.Chunk)
	}
	return fmt.Sprintf("shard %d", p.Shard)
}

// change makes the layout that differs in one place. epoch is that of the place as whoever asks saw it; 0 fits any.
func (l *Layout) change(p Place, epoch uint64, do func(*Assignment) error) (*Layout, error) {
	have := l.Assignment(p)
	switch {
	case have == nil && p.Chunk != (Chunk{}):
		return nil, fmt.Errorf("%s: %w: it has no replicas of its own and uses those of its shard", p, ErrNoPlace)
	case have == nil:
		return nil, fmt.Errorf("%s: %w: the cluster has %d", p, ErrNoPlace, len(l.Shards))
	case epoch != 0 && epoch < have.Epoch:
		return nil, fmt.Errorf("%s: %w: epoch %d, but the current epoch is %d; check the placement and try again", p, ErrPast, epoch, have.Epoch)
	case epoch > have.Epoch:
		return nil, fmt.Errorf("%s: %w: epoch %d, but this node has %d; this is the wrong cluster, or this node is behind", p, ErrFuture, epoch, have.Epoch)
	}
	next := *l
	a := Assignment{have.Epoch + 1, slices.Clone(have.Replicas)}
	if err := do(&a); err != nil {
		return nil, fmt.Errorf("%s: %w", p, err)
	}
	next.Epoch++
	if p.Chunk != (Chunk{}) {
		next.Chunks = slices.Clone(l.Chunks)
		next.Override(p.Chunk).Assignment = a
	} else {
		next.Shards = slices.Clone(l.Shards)
		next.Shards[p.Shard] = a
	}
	return &next, nil
}

// name is a node's name for messages.
func (l *Layout) name(id string) string {
	if m := l.Member(id); m != nil && m.Name != "" {
		return m.Name
	}
	return id
}

// Add assigns a place to a node. replaces, if not empty, names the node whose replica leaves once the new one is full.
// role is Joining, or Full if there is no data yet.
func (l *Layout) Add(p Place, epoch uint64, node, replaces string, role Role) (*Layout, error) {
	m := l.Member(node)
	if m == nil {
		return nil, fmt.Errorf(`%s: node %s: %w in this cluster; run "everpage node list" to see the members`, p, node, ErrNoNode)
	}
	if m.State != Active {
		return nil, fmt.Errorf("%s: node %s is %s: %w; specify an active node", p, l.name(node), m.State, ErrNodeState)
	}
	return l.change(p, epoch, func(a *Assignment) error {
		if r := a.Replica(node); r != nil {
			return fmt.Errorf("node %s is %s: %w", l.name(node), r.Role, ErrHasReplica)
		}
		if replaces != "" {
			r := a.Replica(replaces)
			if r == nil {
				return fmt.Errorf("node %s, which is to be replaced: %w", l.name(replaces), ErrNoReplica)
			}
			if r.Role == Full {
				r.Role = Leaving
			}
		}
		a.Replicas = append(a.Replicas, Replica{node, role, a.Epoch})
		return nil
	})
}

// Promote marks a joining replica as full. since must match Replica.Since.
func (l *Layout) Promote(p Place, node string, since uint64) (*Layout, error) {
	return l.change(p, 0, func(a *Assignment) error {
		r := a.Replica(node)
		if r == nil || r.Since != since {
			return fmt.Errorf("node %s since epoch %d: %w any more; its local data may be dropped", l.name(node), since, ErrNoReplica)
		}
		if r.Role == Joining {
			r.Role = Full
		}
		return nil
	})
}

// Lose returns a replica that lost its data to the Joining role.
func (l *Layout) Lose(p Place, node string) (*Layout, error) {
	return l.change(p, 0, func(a *Assignment) error {
		r := a.Replica(node)
		if r == nil {
			return fmt.Errorf("node %s: %w", l.name(node), ErrNoReplica)
		}
		if r.Role.Complete() && len(a.Serving()) == 1 {
			return fmt.Errorf("node %s: %w; it could not be rebuilt from another node", l.name(node), ErrLastReplica)
		}
		r.Role, r.Since = Joining, a.Epoch
		return nil
	})
}

// Stay makes a leaving replica full again.
func (l *Layout) Stay(p Place, epoch uint64, node string) (*Layout, error) {
	return l.change(p, epoch, func(a *Assignment) error {
		r := a.Replica(node)
		if r == nil || r.Role != Leaving {
			return fmt.Errorf("node %s: %w that is %s", l.name(node), ErrNoReplica, Leaving)
		}
		r.Role = Full
		return nil
	})
}

// Remove removes a node's replica, unless it is the last complete one.
func (l *Layout) Remove(p Place, epoch uint64, node string) (*Layout, error) {
	return l.change(p, epoch, func(a *Assignment) error {
		r := a.Replica(node)
		if r == nil {
			return fmt.Errorf("node %s: %w", l.name(node), ErrNoReplica)
		}
		if r.Role.Complete() && len(a.Serving()) == 1 {
			return fmt.Errorf("node %s: %w; move it to another node first", l.name(node), ErrLastReplica)
		}
		a.Replicas = slices.DeleteFunc(a.Replicas, func(r Replica) bool { return r.Node == node })
		return nil
	})
}

// Prefer puts a full replica first.
func (l *Layout) Prefer(p Place, epoch uint64, node string) (*Layout, error) {
	return l.change(p, epoch, func(a *Assignment) error {
		i := slices.IndexFunc(a.Replicas, func(r Replica) bool { return r.Node == node })
		if i < 0 || a.Replicas[i].Role != Full {
			return fmt.Errorf("node %s: %w that is full", l.name(node), ErrNoReplica)
		}
		r := a.Replicas[i]
		a.Replicas = slices.Insert(slices.Delete(a.Replicas, i, i+1), 0, r)
		return nil
	})
}

// Split gives a chunk replicas of its own: at first its shard's, so that nothing moves. epoch is the shard's.
func (l *Layout) Split(c Chunk, epoch uint64, pinned bool) (*Layout, error) {
	if c == (Chunk{}) {
		return nil, fmt.Errorf("chunk %s: %w", c, ErrNoPlace)
	}
	at, found := slices.BinarySearchFunc(l.Chunks, c, func(o Override, c Chunk) int { return o.Chunk.Compare(c) })
	if found {
		return nil, fmt.Errorf("chunk %s: %w", c, ErrHasOverride)
	}
	// The shard's epoch grows too: what was planned for the shard as a whole no longer fits.
	next, err := l.change(Place{Shard: ShardOf(c, uint32(len(l.Shards)))}, epoch, func(*Assignment) error { return nil })
	if err != nil {
		return nil, err
	}
	shard := next.Of(c)
	next.Chunks = slices.Insert(slices.Clone(l.Chunks), at, Override{c, pinned, Assignment{shard.Epoch, slices.Clone(shard.Replicas)}})
	return next, nil
}
