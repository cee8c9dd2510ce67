package rpc

import (
	"context"
	"time"

	"everpage/cluster/fsm"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

const watchHold = time.Second // of one WatchMount; a node that stops waits for its calls

// WatchMount implements pb.AdminServiceServer.
func (a *admin) WatchMount(ctx context.Context, req *pb.WatchMountRequest) (*pb.MountStanding, error) {
	defer a.n.failover.EnterWatch(req.Id, req.Known.GetTakeOver(), pg.LSN(req.ShutdownLsn))()
	if req.Known != nil {
		holding, cancel := context.WithTimeout(ctx, watchHold)
		defer cancel()
		_, err := a.n.cluster.Until(holding, func(s *fsm.State) bool { return !isSameStanding(standingOf(s, req), req.Known) })
		if err != nil { // no news is not worth an entry in the Raft log
			return req.Known, nil
		}
	}
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, pageapi.StatusError(leaseError(err))
	}
	return standingOf(a.n.cluster.State(), req), nil
}

func standingOf(s *fsm.State, req *pb.WatchMountRequest) *pb.MountStanding {
	return &pb.MountStanding{TakeOver: s.TakeOvers.Pending.ID, Replaced: fsm.IsReplaced(s, req.SystemId, req.Timeline, req.KeepsLimit)}
}

func isSameStanding(a, b *pb.MountStanding) bool {
	return a.TakeOver == b.TakeOver && a.Replaced == b.Replaced
}
