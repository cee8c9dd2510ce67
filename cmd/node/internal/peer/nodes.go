package peer

import (
	"context"
	"slices"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Others are the page addresses of the other nodes, those that gossip sees first.
func Others(c *cluster.Cluster) []string {
	var alive, silent []string
	for _, x := range c.State().Nodes {
		if x.ID == c.ID() {
			continue
		}
		address := c.PageAddress(x.ID)
		if ok, _ := c.Alive(x.ID); ok {
			alive = append(alive, address)
		} else {
			silent = append(silent, address)
		}
	}
	return append(alive, silent...)
}

// Replicas are the page addresses of the other nodes that have all of a shard or chunk, those that gossip sees first. A chunk with replicas of its own is
// on its shard's too. Behind them come those that are joining: of older branches they may have all.
func Replicas(c *cluster.Cluster, p placement.Place) []string {
	s := c.State()
	layout := s.Layout()
	var ids, late []string
	for _, place := range []placement.Place{p, {Shard: p.Shard}} {
		a := layout.Assignment(place)
		if a == nil {
			continue
		}
		ids = append(ids, a.Serving()...)
		for _, r := range a.Replicas {
			if (len(s.Branches) > 1 || s.Beginning()) && r.Role == placement.Joining {
				late = append(late, r.Node)
			}
		}
	}
	var alive, silent []string
	ids = append(ids, late...)
	for i, id := range ids {
		address := c.PageAddress(id)
		if id == c.ID() || address == "" || slices.Contains(ids[:i], id) {
			continue
		}
		ok, _ := c.Alive(id)
		if ok && !slices.Contains(late, id) {
			alive = append(alive, address)
		} else {
			silent = append(silent, address)
		}
	}
	return append(alive, silent...)
}

// DownFor returns how long a node has been away, counted from start at the earliest. It is 0 only if the node is alive.
func DownFor(c *cluster.Cluster, id string, start time.Time) time.Duration {
	alive, since := c.Alive(id)
	if alive {
		return 0
	}
	if since.Before(start) {
		since = start
	}
	return max(time.Since(since), 1)
}

// answerWait is how long other nodes may take to say how far they are.
const answerWait = time.Second

// question is a call to one node, which reports whether the node has answered.
type question[T any] func(ctx context.Context, x fsm.Node, node pb.NodeServiceClient) (T, bool)

// ask is askWithin for calls that a node answers at once.
func ask[T any](ctx context.Context, p *Peers, c *cluster.Cluster, whom func(id string) bool, call question[T]) map[string]T {
	return askWithin(ctx, answerWait, p, c, whom, call)
}

// askWithin calls the selected other nodes concurrently. Those that don't answer in time are missing from the result.
func askWithin[T any](ctx context.Context, wait time.Duration, p *Peers, c *cluster.Cluster, whom func(id string) bool, call question[T]) map[string]T {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	out := map[string]T{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, x := range c.State().Nodes {
		if x.ID == c.ID() || !whom(x.ID) {
			continue
		}
		node, err := p.at(c.PageAddress(x.ID))
		if err != nil {
			continue
		}
		wg.Go(func() {
			if answer, ok := call(ctx, x, node); ok {
				mu.Lock()
				defer mu.Unlock()
				out[x.ID] = answer
			}
		})
	}
	wg.Wait()
	return out
}

// Progress asks all other nodes how far they are, by id.
func (p *Peers) Progress(ctx context.Context, c *cluster.Cluster) map[string]*pb.NodeProgress {
	return ask(ctx, p, c, func(string) bool { return true }, func(ctx context.Context, x fsm.Node, node pb.NodeServiceClient) (*pb.NodeProgress, bool) {
		r, err := node.State(ctx, &pb.StateRequest{})
		return r.GetProgress(), err == nil && r.GetProgress().GetId() == x.ID
	})
}

// ProgressAt asks the node at an address how far it is.
func (p *Peers) ProgressAt(ctx context.Context, address string) (*pb.NodeProgress, error) {
	node, err := p.at(address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, answerWait)
	defer cancel()
	r, err := node.State(ctx, &pb.StateRequest{})
	return r.GetProgress(), err
}

// Stored asks all other nodes, by id, up to where their stores have made each branch durable.
func (p *Peers) Stored(ctx context.Context, c *cluster.Cluster) map[string]map[uint32]pg.LSN {
	out := map[string]map[uint32]pg.LSN{}
	for id, progress := range p.Progress(ctx, c) {
		out[id] = map[uint32]pg.LSN{}
		for _, b := range progress.Branches {
			out[id][b.Branch] = pg.LSN(b.Stored)
		}
	}
	return out
}

// Usage asks the other nodes that are there what the shards and chunks that they keep cost them.
func (p *Peers) Usage(ctx context.Context, c *cluster.Cluster) (out []map[placement.Place]placement.Load) {
	there := func(id string) bool { alive, _ := c.Alive(id); return alive }
	for _, answer := range ask(ctx, p, c, there, func(ctx context.Context, _ fsm.Node, node pb.NodeServiceClient) ([]*pb.PlaceUsage, bool) {
		r, err := node.Usage(ctx, &pb.UsageRequest{})
		return r.GetPlaces(), err == nil
	}) {
		places := map[placement.Place]placement.Load{}
		for _, x := range answer {
			place := placement.Place{Shard: placement.Shard(x.Shard), Chunk: pageapi.ChunkFromWire(x.Rel, x.Segment)}
			places[place] = placement.Load{Bytes: x.Bytes, Work: x.Reads, Writes: x.Writes}
		}
		out = append(out, places)
	}
	return out
}

// inspectionWait is how long a node may take to list its damage. The first time, it has to inspect its shards.
const inspectionWait = 15 * time.Second

// Damage asks the other nodes that have just responded for the damaged relations of their shards.
func (p *Peers) Damage(ctx context.Context, c *cluster.Cluster, responding map[string]*pb.NodeProgress) map[string]*pb.ListDamageResponse {
	responds := func(id string) bool { return responding[id] != nil }
	list := func(ctx context.Context, _ fsm.Node, node pb.NodeServiceClient) (*pb.ListDamageResponse, bool) {
		r, err := node.ListDamage(ctx, &pb.ListDamageRequest{})
		return r, err == nil
	}
	return askWithin(ctx, inspectionWait, p, c, responds, list)
}

// Upload has a node upload the new pages of its shards now.
func (p *Peers) Upload(ctx context.Context, address string) error {
	c, err := p.Backup(address)
	if err == nil {
		_, err = c.BackupNow(ctx, &pb.BackupNowRequest{})
	}
	return err
}

// Repair has a node upload again what is missing in the object store, and what is corrupt among some objects.
func (p *Peers) Repair(ctx context.Context, address string, suspects []string) error {
	c, err := p.Backup(address)
	if err != nil {
		return err
	}
	_, err = c.BackupNow(ctx, &pb.BackupNowRequest{RepairOnly: true, Damaged: suspects})
	return err
}

// ProbeStore asks a node whether it reaches the object store and may write there. It answers up to where that node can read main.
func (p *Peers) ProbeStore(ctx context.Context, address string) (readable pg.LSN, err error) {
	c, err := p.conn(address)
	if err != nil {
		return 0, err
	}
	r, err := pb.NewBackupServiceClient(c).ProbeStore(ctx, &pb.ProbeStoreRequest{})
	return pg.LSN(r.GetReadableLsn()), err
}
