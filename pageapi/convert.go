package pageapi

import (
	"everpage/cluster/placement"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file turns the wire's messages into the package's types and back.

// RelToWire converts a relation fork to its wire form. An SLRU has tablespace 0, and its kind as the database.
func RelToWire(r pg.RelFork) *pb.RelFork {
	return &pb.RelFork{Spc: r.Spc, Db: r.DB, Rel: r.Rel, Fork: uint32(r.Fork)}
}

func relFromWire(r *pb.RelFork) (pg.RelFork, error) {
	if r == nil {
		return pg.RelFork{}, Errorf(Invalid, "the request does not specify a relation")
	}
	if r.Fork > uint32(pg.InitFork) {
		return pg.RelFork{}, errFork(r.Fork)
	}
	rel := pg.RelFork{Spc: r.Spc, DB: r.Db, Rel: r.Rel, Fork: pg.ForkNumber(r.Fork)}
	return rel, checkFork(rel)
}

func errFork(n uint32) error {
	return Errorf(Invalid, "fork number %d does not exist: valid numbers are 0 (main) to 3 (init)", n)
}

func checkFork(r pg.RelFork) error {
	if r.Fork > pg.InitFork {
		return errFork(uint32(r.Fork))
	}
	if r.Spc == 0 {
		return Errorf(Invalid, "tablespace 0 does not exist: pg_default is %d, pg_global %d", pg.DefaultTablespace, pg.GlobalTablespace)
	}
	return nil
}

// ChunkFromWire returns the chunk that a fork and segment identify, or the zero Chunk if they identify none.
func ChunkFromWire(r *pb.RelFork, segment uint32) placement.Chunk {
	if r == nil {
		return placement.Chunk{}
	}
	return placement.Chunk{Segment: segment, Spc: r.Spc, DB: r.Db, Rel: r.Rel, Fork: pg.ForkNumber(r.Fork)}
}

func positionToWire(p Position) *pb.Position {
	return &pb.Position{Branch: p.Branch, Lsn: uint64(p.LSN), Main: p.Main}
}

func positionFromWire(p *pb.Position) Position {
	return Position{Branch: p.GetBranch(), LSN: pg.LSN(p.GetLsn()), Main: p.GetMain() && p.GetBranch() != 0}
}

func slruFromWire(n uint32) (pg.SLRU, error) {
	for _, s := range pg.SLRUs() {
		if uint32(s) == n {
			return s, nil
		}
	}
	return 0, Errorf(Invalid, "SLRU kind %d does not exist", n)
}

func targetToWire(t Target) *pb.Target {
	w := &pb.Target{Branch: t.Branch, Lsn: uint64(t.LSN), Name: []byte(t.Name), Before: t.Before, Xid: t.XID, Anywhere: t.Anywhere}
	if t.Time != nil {
		w.TimeUs = new(int64(*t.Time))
	}
	return w
}

func targetFromWire(w *pb.Target) (Target, error) {
	t := Target{Branch: w.GetBranch(), LSN: pg.LSN(w.GetLsn()), Name: string(w.GetName()), Before: w.GetBefore(), Anywhere: w.GetAnywhere()}
	n := 0
	if t.LSN != 0 {
		n++
	}
	if t.Name != "" {
		n++
	}
	if w != nil && w.Xid != nil {
		t.XID = w.Xid
		n++
	}
	if w != nil && w.TimeUs != nil {
		t.Time = new(pg.Timestamp(*w.TimeUs))
		n++
	}
	if n > 1 {
		return t, Errorf(Invalid, "a target must specify at most one of LSN, time, xid and name")
	}
	return t, nil
}

func mapToWire(m *placement.Map) *pb.GetShardMapResponse {
	w := &pb.GetShardMapResponse{Epoch: m.Epoch, Shards: uint32(len(m.Replicas)), SegmentBlocks: m.SegmentBlocks, OtherAddresses: m.Others}
	for _, n := range m.Nodes {
		w.Nodes = append(w.Nodes, &pb.Node{Name: n.Name, Address: n.Address, Zone: n.Zone})
	}
	for _, replicas := range m.Replicas {
		w.Replicas = append(w.Replicas, &pb.ShardReplicas{Nodes: indexes[uint32](replicas)})
	}
	for _, c := range m.Chunks {
		w.Chunks = append(w.Chunks, &pb.ChunkReplicas{Rel: RelToWire(c.Chunk.RelFork), Segment: c.Chunk.Segment, Nodes: indexes[uint32](c.Replicas)})
	}
	return w
}

func indexes[To, From int | uint32](from []From) []To {
	to := make([]To, len(from))
	for i, n := range from {
		to[i] = To(n)
	}
	return to
}

func mapFromWire(w *pb.GetShardMapResponse) (*placement.Map, error) {
	m := &placement.Map{Epoch: w.GetEpoch(), SegmentBlocks: w.GetSegmentBlocks(), Others: w.GetOtherAddresses()}
	for _, n := range w.GetNodes() {
		m.Nodes = append(m.Nodes, placement.Node{Name: n.Name, Address: n.Address, Zone: n.Zone})
	}
	for _, r := range w.GetReplicas() {
		m.Replicas = append(m.Replicas, indexes[int](r.Nodes))
	}
	for _, c := range w.GetChunks() {
		m.Chunks = append(m.Chunks, placement.ChunkReplicas{Chunk: ChunkFromWire(c.GetRel(), c.Segment), Replicas: indexes[int](c.Nodes)})
	}
	return m, m.Valid()
}
