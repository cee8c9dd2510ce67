package pageapi

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file has the server's calls other than reads of pages.

// GetRelSize returns the size of a fork.
func (s *Server) GetRelSize(ctx context.Context, req *pb.GetRelSizeRequest) (*pb.GetRelSizeResponse, error) {
	rel, err := relFromWire(req.Rel)
	if err != nil {
		return nil, toGRPC(err)
	}
	at, err := s.at(ctx, positionFromWire(req.At), req.TimeoutMs)
	if err != nil {
		return nil, toGRPC(err)
	}
	blocks, err := s.pages.Size(ctx, at, rel)
	if err != nil {
		return nil, toGRPC(err)
	}
	return seal("GetRelSize", req, unary, &pb.GetRelSizeResponse{Lsn: uint64(at.LSN), Blocks: blocks})
}

// partLength bounds one message of a streamed answer.
const partLength = 1024

// packedRelation is how many numbers a relation has in ListRelationsResponse.packed.
const packedRelation = 5

// parts sends a streamed answer in messages of bounded length.
type parts[T any, M interface {
	*T
	summed
}] struct {
	method string
	req    proto.Message
	stream grpc.ServerStreamingServer[T]
	sent   int
}

func (p *parts[T, M]) send(m M) error {
	m, err := seal(p.method, p.req, p.sent, m)
	if err != nil {
		return err
	}
	p.sent++
	return p.stream.Send((*T)(m))
}

// ListRelations streams every fork at one LSN.
func (s *Server) ListRelations(req *pb.ListRelationsRequest, stream pb.PageService_ListRelationsServer) error {
	at, err := s.at(stream.Context(), positionFromWire(req.At), req.TimeoutMs)
	if err != nil {
		return toGRPC(err)
	}
	out := parts[pb.ListRelationsResponse, *pb.ListRelationsResponse]{method: "ListRelations", req: req, stream: stream}
	msg := &pb.ListRelationsResponse{Lsn: uint64(at.LSN)}
	err = s.pages.Relations(stream.Context(), at, func(rel pg.RelFork, blocks pg.BlockNumber) error {
		if req.Packed {
			msg.Packed = append(msg.Packed, rel.Spc, rel.DB, rel.Rel, uint32(rel.Fork), blocks)
		} else {
			msg.Relations = append(msg.Relations, &pb.Relation{Rel: RelToWire(rel), Blocks: blocks})
		}
		if len(msg.Relations)+len(msg.Packed)/packedRelation < partLength {
			return nil
		}
		err := out.send(msg)
		msg = &pb.ListRelationsResponse{Lsn: uint64(at.LSN), Packed: make([]uint32, 0, len(msg.Packed))}
		return err
	})
	if err != nil {
		return toGRPC(err)
	}
	msg.Last = true
	return out.send(msg)
}

// errEnough ends a walk early.
var errEnough = errors.New("enough")

// GetPageHistory streams a page's versions.
func (s *Server) GetPageHistory(req *pb.GetPageHistoryRequest, stream pb.PageService_GetPageHistoryServer) error {
	rel, err := relFromWire(req.Rel)
	if err != nil {
		return toGRPC(err)
	}
	at, err := s.at(stream.Context(), positionFromWire(req.At), 0)
	if err != nil {
		return toGRPC(err)
	}
	out := parts[pb.GetPageHistoryResponse, *pb.GetPageHistoryResponse]{method: "GetPageHistory", req: req, stream: stream}
	msg := &pb.GetPageHistoryResponse{Lsn: uint64(at.LSN)}
	n := uint32(0)
	err = s.pages.History(stream.Context(), at, pg.PageKey{RelFork: rel, Block: req.Block}, func(v Version) error {
		if req.Limit != 0 && n == req.Limit {
			return errEnough
		}
		n++
		msg.Versions = append(msg.Versions, &pb.PageVersion{
			Lsn: uint64(v.LSN), Kind: v.Kind, Record: v.Record, Bytes: uint32(v.Bytes), Xid: v.XID,
			ReadableLsn: uint64(v.ReadableLSN), Unreadable: v.Unreadable,
		})
		if len(msg.Versions) < partLength {
			return nil
		}
		err := out.send(msg)
		msg = &pb.GetPageHistoryResponse{Lsn: uint64(at.LSN)}
		return err
	})
	if err != nil && !errors.Is(err, errEnough) {
		return toGRPC(err)
	}
	msg.Last = true
	return out.send(msg)
}

// ListSlruSegments lists the segments of an SLRU.
func (s *Server) ListSlruSegments(ctx context.Context, req *pb.ListSlruSegmentsRequest) (*pb.ListSlruSegmentsResponse, error) {
	slru, err := slruFromWire(req.Slru)
	if err != nil {
		return nil, toGRPC(err)
	}
	at, err := s.at(ctx, positionFromWire(req.At), req.TimeoutMs)
	if err != nil {
		return nil, toGRPC(err)
	}
	segments, err := s.pages.SLRUSegments(ctx, at, slru)
	if err != nil {
		return nil, toGRPC(err)
	}
	resp := &pb.ListSlruSegmentsResponse{Lsn: uint64(at.LSN)}
	for _, s := range segments {
		resp.Segments = append(resp.Segments, &pb.SlruSegment{Number: s.Number, Pages: s.Pages})
	}
	return seal("ListSlruSegments", req, unary, resp)
}

// GetSlruSegment answers one segment of an SLRU.
func (s *Server) GetSlruSegment(ctx context.Context, req *pb.GetSlruSegmentRequest) (*pb.GetSlruSegmentResponse, error) {
	slru, err := slruFromWire(req.Slru)
	if err != nil {
		return nil, toGRPC(err)
	}
	at, err := s.at(ctx, positionFromWire(req.At), req.TimeoutMs)
	if err != nil {
		return nil, toGRPC(err)
	}
	pages, err := s.pages.SLRUSegment(ctx, at, slru, req.Segment)
	if err != nil {
		return nil, toGRPC(err)
	}
	return seal("GetSlruSegment", req, unary, &pb.GetSlruSegmentResponse{Lsn: uint64(at.LSN), Pages: pages})
}

// GetClusterState returns everything other than pages that a data directory needs.
func (s *Server) GetClusterState(ctx context.Context, req *pb.GetClusterStateRequest) (*pb.GetClusterStateResponse, error) {
	at, err := s.at(ctx, positionFromWire(req.At), req.TimeoutMs)
	if err != nil {
		return nil, toGRPC(err)
	}
	st, err := s.pages.State(ctx, at, !req.WithoutFiles)
	if err != nil {
		return nil, toGRPC(err)
	}
	st.Branch = at.Branch
	resp, err := stateToWire(st)
	if err != nil {
		return nil, toGRPC(err)
	}
	return seal("GetClusterState", req, unary, resp)
}

// ResolveTarget turns a target into an LSN.
func (s *Server) ResolveTarget(ctx context.Context, req *pb.ResolveTargetRequest) (*pb.ResolveTargetResponse, error) {
	t, err := targetFromWire(req.Target)
	if err != nil {
		return nil, toGRPC(err)
	}
	t.AwaitReplay = req.AwaitReplay
	t.RequireLatest = req.RequireLatest
	t.PresumeLost = req.PresumeLost
	t.CatchUp = time.Duration(req.CatchUpMs) * time.Millisecond
	r, err := s.pages.Resolve(ctx, t)
	if err != nil {
		return nil, toGRPC(err)
	}
	resp := &pb.ResolveTargetResponse{Lsn: uint64(r.LSN), Note: r.Note, Branch: r.Branch, Major: uint32(r.Major)}
	if t.CatchUp > 0 {
		resp.Stale = &r.Stale
		resp.Lagging = r.Lagging
	}
	for _, c := range r.Around {
		resp.Around = append(resp.Around, &pb.CommitEntry{
			StartLsn: uint64(c.Start), EndLsn: uint64(c.End), Kind: c.Kind, Xid: c.XID, TimeUs: int64(c.Time), Name: []byte(c.Name),
		})
	}
	return seal("ResolveTarget", req, unary, resp)
}

// maxLease bounds a lease that nobody renews.
const maxLease = 90 * 24 * time.Hour

// LeaseLsn creates, renews or releases a lease.
func (s *Server) LeaseLsn(ctx context.Context, req *pb.LeaseLsnRequest) (*pb.LeaseLsnResponse, error) {
	d := time.Duration(req.Seconds) * time.Second
	switch {
	case s.leases == nil:
		return nil, toGRPC(Errorf(Invalid, "this node does not support leases"))
	case d > maxLease:
		return nil, toGRPC(Errorf(Invalid, "a lease cannot last longer than %s: renew it instead", maxLease))
	case d == 0 && req.Lease == 0:
		return nil, toGRPC(Errorf(Invalid, "invalid lease duration 0: specify the lease to release, or a duration for a new one"))
	}
	at := Position{Branch: req.Branch, LSN: pg.LSN(req.Lsn)}
	l, err := s.leases.Lease(ctx, Lease{ID: req.Lease, Pos: at, Holder: req.Holder, Moment: req.Moment, Kept: req.Kept}, d)
	if err != nil {
		return nil, toGRPC(err)
	}
	return seal("LeaseLsn", req, unary, &pb.LeaseLsnResponse{Lease: l.ID, ExpiresUs: int64(pg.TimestampOf(l.Expires)), Moment: l.Moment})
}

// GetShardMap returns the newest map.
func (s *Server) GetShardMap(_ context.Context, req *pb.GetShardMapRequest) (*pb.GetShardMapResponse, error) {
	return seal("GetShardMap", req, unary, s.mapToWire())
}

func (s *Server) mapToWire() *pb.GetShardMapResponse {
	w := mapToWire(s.pages.Map())
	if s.cluster == nil {
		w.Main = s.pages.Main()
		return w
	}
	id := s.cluster.Identity()
	w.Cluster, w.Main, w.MainEpoch = id.Cluster, id.Main, id.MainEpoch
	w.Source, w.SourceUnused = id.Source, id.SourceUnused
	return w
}
