package pageapi

import (
	"context"

	"everpage/cluster/mountmode"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// MountedPrimary describes the server of a mount to [Client.WatchMount].
type MountedPrimary struct {
	MountID  string // empty if the caller does not speak for the mount, and only asks
	SystemID uint64
	Timeline pg.TimelineID
	Mode     mountmode.Mode
	Shutdown pg.LSN // as in Mount
}

// MountStanding is what take-overs mean for a mounted primary.
type MountStanding struct {
	TakeOver string // ID of the pending one, if any
	Replaced bool   // the nodes follow the successor of a later one
}

// WatchMount returns the standing of a mounted primary. An answer that differs from known is current, and one that does
// not comes after a second. With a nil known, a current answer comes at once.
//
// All nodes are told of the primary, since any of them may coordinate a take-over. That relies on p having been read
// after known was returned.
func (c *Client) WatchMount(ctx context.Context, p MountedPrimary, known *MountStanding) (MountStanding, error) {
	nodes, err := c.allHosts(ctx, Position{})
	if err != nil {
		return MountStanding{}, err
	}
	req := &pb.WatchMountRequest{Id: p.MountID, SystemId: p.SystemID, Timeline: p.Timeline, KeepsLimit: p.Mode.EvictsAsPrimary(), ShutdownLsn: uint64(p.Shutdown)}
	if known != nil {
		req.Known = &pb.MountStanding{TakeOver: known.TakeOver, Replaced: known.Replaced}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type answer struct {
		standing *pb.MountStanding
		err      error
	}
	answers := make(chan answer, len(nodes))
	for _, n := range nodes {
		go func() {
			standing, err := pb.NewAdminServiceClient(n.conn).WatchMount(ctx, req)
			answers <- answer{standing, fromGRPC(n.address, err)}
		}()
	}
	var errs []error
	for range nodes {
		a := <-answers
		if a.err == nil {
			return MountStanding{TakeOver: a.standing.TakeOver, Replaced: a.standing.Replaced}, nil
		}
		errs = append(errs, a.err)
	}
	return MountStanding{}, worst(errs)
}
