package rpc

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// fetchPiece is how much of a layer one message carries.
const fetchPiece = 256 << 10

// exportMemory is about what it takes to put a layer together.
const exportMemory = 8 << 20

// fetchWait is how long a layer's sender may take to come as far as the one who asks.
const fetchWait = 20 * time.Second

// fetchError gives the store's errors the codes that other nodes act on.
func fetchError(err error) error {
	if err == nil {
		return nil
	}
	code := codes.Unavailable
	if errors.Is(err, chunk.ErrNotHere) || errors.Is(err, chunk.ErrNoBranch) {
		code = codes.NotFound
	}
	return status.Error(code, err.Error())
}

// FetchLayer sends what this node has of a shard or chunk, once it has ingested as far as is asked.
func (s *nodeService) FetchLayer(r *pb.FetchLayerRequest, out pb.NodeService_FetchLayerServer) error {
	ctx := out.Context()
	if p, _ := s.n.store.Progress(r.Branch); r.Branch != s.n.cluster.State().MainBranch() && p.Readable < pg.LSN(r.Hi) {
		// What main left grows no more, but for what other nodes have.
		return status.Errorf(codes.NotFound, "node %s has lineage %d only up to %s", s.n.opt.Node, r.Branch, p.Readable)
	}
	// Not for ever: another replica may be further, and main may leave the branch meanwhile.
	wait, cancel := context.WithTimeout(ctx, fetchWait)
	err := s.n.store.Wait(wait, r.Branch, pg.LSN(r.Hi))
	cancel()
	if err != nil {
		return fetchError(err)
	}
	release, err := pageapi.Hold(ctx, exportMemory)
	if err != nil {
		return err
	}
	defer release()
	w := &pieces{send: func(b []byte) error { return out.Send(&pb.FetchLayerResponse{Data: b}) }}
	spec := chunk.LayerSpec{Branch: r.Branch, Shard: placement.Shard(r.Shard)}
	if t := s.n.opt.Trimmer; t != nil && t.MayOmit(ctx, r.Branch, spec.Shard, pg.LSN(r.Lo)) {
		spec.From = pg.LSN(r.Lo)
	}
	if c := pageapi.ChunkFromWire(r.Rel, r.Segment); c != (placement.Chunk{}) {
		spec.Chunk = &c
	}
	_, err = s.n.store.ExportLayer(ctx, spec, w)
	return fetchError(errors.Join(err, w.flush()))
}

// FetchSmall sends all that is small.
func (s *nodeService) FetchSmall(r *pb.FetchSmallRequest, out pb.NodeService_FetchSmallServer) error {
	p, ok := s.n.store.Progress(r.Branch)
	if !ok || p.Consistent == 0 {
		return status.Errorf(codes.NotFound, "node %s has not reached a consistent state on lineage %d", s.n.opt.Node, r.Branch)
	}
	release, err := pageapi.Hold(out.Context(), exportMemory)
	if err != nil {
		return err
	}
	defer release()
	w := &pieces{send: func(b []byte) error { return out.Send(&pb.FetchSmallResponse{Data: b}) }}
	_, err = s.n.store.ExportMetadata(out.Context(), r.Branch, 0, 0, w)
	return fetchError(errors.Join(err, w.flush()))
}

// FetchVersions sends what a page is made of.
func (s *nodeService) FetchVersions(ctx context.Context, r *pb.FetchVersionsRequest) (*pb.FetchVersionsResponse, error) {
	key := pg.PageKey{Block: r.Block, RelFork: pageapi.ChunkFromWire(r.Rel, 0).RelFork}
	list, err := s.n.store.Versions(ctx, r.Branch, key, pg.LSN(r.At))
	if errors.Is(err, chunk.ErrNotHere) || errors.Is(err, chunk.ErrNoBranch) || errors.Is(err, chunk.ErrNotYet) {
		return &pb.FetchVersionsResponse{}, nil
	}
	if err != nil {
		return nil, fetchError(err)
	}
	resp := &pb.FetchVersionsResponse{Here: true}
	for _, v := range list {
		resp.Versions = append(resp.Versions, &pb.StoredVersion{Lsn: uint64(v.LSN), Value: v.Value})
	}
	return resp, nil
}

// pieces sends what is written in messages of fetchPiece.
type pieces struct {
	send func([]byte) error
	buf  []byte
}

func (w *pieces) Write(p []byte) (int, error) {
	w.buf = append(w.buf, p...)
	if len(w.buf) >= fetchPiece {
		return len(p), w.flush()
	}
	return len(p), nil
}

func (w *pieces) flush() error {
	if len(w.buf) == 0 {
		return nil
	}
	err := w.send(w.buf)
	w.buf = nil // gRPC may hold it yet
	return err
}

// Usage tells another node what this one's shards cost.
func (s *nodeService) Usage(context.Context, *pb.UsageRequest) (*pb.UsageResponse, error) {
	resp := &pb.UsageResponse{}
	for p, load := range s.n.opt.Usage.Report() {
		x := &pb.PlaceUsage{Shard: uint32(p.Shard), Bytes: load.Bytes, Reads: load.Work, Writes: load.Writes}
		if p.Chunk != (placement.Chunk{}) {
			x.Rel, x.Segment = pageapi.RelToWire(p.Chunk.RelFork), p.Chunk.Segment
		}
		resp.Places = append(resp.Places, x)
	}
	return resp, nil
}
