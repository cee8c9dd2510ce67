package rpc

import (
	"context"
	"os"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/process"
)

// nodeService answers other nodes.
type nodeService struct {
	pb.UnimplementedNodeServiceServer
	n *Services
}

func (s *nodeService) Join(ctx context.Context, r *pb.JoinRequest) (*pb.JoinResponse, error) {
	a, err := s.n.cluster.HandleJoin(ctx, cluster.JoinRequest{
		ID: r.Id, Name: r.Name, Cluster: r.Cluster, ClusterID: r.ClusterId, Page: r.PageAddress, Raft: r.RaftAddress, Gossip: r.GossipAddress, Zone: r.Zone,
		Format: r.Format, SegmentBlocks: r.SegmentBlocks, Proof: r.Proof, Forwarded: r.Forwarded, Secrets: r.Secrets,
	})
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return &pb.JoinResponse{
		Cluster: a.Cluster, ClusterId: a.ClusterID, Shards: a.Shards, SegmentBlocks: a.SegmentBlocks, Format: a.Format, GossipAddresses: a.Gossip,
		Refused: a.Refused, Removed: a.Removed,
	}, nil
}

func (s *nodeService) Propose(ctx context.Context, r *pb.ProposeRequest) (*pb.ProposeResponse, error) {
	o, err := s.n.cluster.HandlePropose(ctx, r.Command, r.Forwarded)
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return &pb.ProposeResponse{Index: o.Index, Result: o.Result, Refused: o.Refused}, nil
}

func (s *nodeService) State(ctx context.Context, r *pb.StateRequest) (*pb.StateResponse, error) {
	if len(r.Sources) > 0 {
		return &pb.StateResponse{Sources: reportSources(ctx, s.n, r.Sources)}, nil
	}
	return &pb.StateResponse{Progress: s.n.progress()}, nil
}

// progress is how far this node is.
func (n *Services) progress() *pb.NodeProgress {
	st := n.store.Stats()
	follow := n.follow.Status()
	self, _ := process.Stat(os.Getpid()) // it is zero where the system does not tell
	p := &pb.NodeProgress{
		Id: n.cluster.ID(), Version: n.opt.Version, UptimeSeconds: uint64(time.Since(n.opt.Started).Seconds()),
		StoreBytes: st.DiskBytes, SpoolBytes: uint64(disk.Length(n.opt.Spool)), RssBytes: uint64(self.ResidentMemory()),
		FollowState: follow.State, FollowMessage: follow.Message, Feeder: &follow.Feeder, Warnings: slices.Concat(follow.Warnings, n.cluster.Warnings()),
		Collecting: collectingToWire(n.retention.Status()), RedoVersion: redo.Version, LacksSender: follow.LacksSender(),
	}
	if free, err := disk.Free(n.opt.Data); err == nil {
		p.DiskFreeBytes = free
	}
	p.WalGap, p.MayRestoreWal = n.follow.Gap()
	p.Health = n.health(st.WriteErr)
	p.PageReads = n.opt.PageReads()
	if n.opt.Accidents != nil {
		for _, count := range n.opt.Accidents.Counts() {
			p.UnusualTransactions += count
		}
	}
	if n.opt.Cache != nil {
		p.Budget = budgetToWire(n.opt.Cache.Status())
	}
	if n.opt.Trimmer != nil {
		p.LocalHistory = localHistoryToWire(n.opt.Trimmer.Status())
	}
	for _, b := range n.store.Branches() {
		progress, _ := n.store.Progress(b)
		durable, _ := n.store.Durable(b)
		bp := &pb.BranchProgress{Branch: b, Readable: uint64(progress.Readable), Stored: uint64(durable.Resume)}
		bp.Archived = uint64(n.follow.Archiver.Complete(b))
		if from, held := progress.RereadFrom(); held {
			bp.UnredoneStart, bp.UnredoneVersion = uint64(from), uint32(progress.Unredone.Version)
		}
		if spool := n.follow.Files.Spool(b); spool != nil {
			bp.SpoolDurable = uint64(spool.Durable())
		} else if b == n.cluster.State().Main {
			r := n.follow.LocalReplay(b) // the spool may just have been opened
			bp.SpoolDurable = uint64(r.End)
			bp.UnopenedWal = r.Partial
		}
		p.Branches = append(p.Branches, bp)
	}
	return p
}

// walMessage is how much WAL one message carries.
const walMessage = 256 << 10

// FetchWAL sends what the spool has. Only whole, checked records leave: what a peer appends it may acknowledge.
func (s *nodeService) FetchWAL(r *pb.FetchWALRequest, out pb.NodeService_FetchWALServer) error {
	spool := s.n.follow.Files.Spool(r.Branch)
	if spool == nil || spool.Timeline() != r.Timeline {
		return status.Errorf(codes.NotFound, "node %s has no WAL of lineage %d, timeline %d", s.n.opt.Node, r.Branch, r.Timeline)
	}
	at := pg.LSN(r.From)
	if first := spool.First(); first == 0 || at < first {
		return status.Error(codes.OutOfRange, (&wal.TrimmedError{LSN: at, First: first}).Error())
	}
	if !r.Follow { // the peer needs WAL now, so this node must not hold it back in a batch
		s.n.store.Demand(r.Branch)
	}
	release, err := pageapi.Hold(out.Context(), walMessage)
	if err != nil {
		return err
	}
	defer release()
	buf := make([]byte, walMessage)
	for {
		durable := spool.Durable()
		for at < durable {
			n, err := spool.ReadWAL(buf[:min(len(buf), int(durable-at))], at)
			if err != nil {
				return status.Error(codes.Unavailable, err.Error())
			}
			if err := out.Send(&pb.FetchWALResponse{At: uint64(at), Wal: buf[:n], Durable: uint64(durable)}); err != nil {
				return err
			}
			at += pg.LSN(n)
		}
		if !r.Follow {
			return nil
		}
		if err := spool.WaitDurable(out.Context(), at); err != nil {
			return status.Error(codes.Unavailable, err.Error())
		}
	}
}
