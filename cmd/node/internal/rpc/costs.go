package rpc

import (
	"context"

	"everpage/backup/archive"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/retention"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// addCosts adds to a response what each part of the policy takes. The policy itself must be shown even when the object
// store is unavailable, so the store gets only half of the request's time, and its error is part of the response.
func (n *Services) addCosts(ctx context.Context, s *fsm.State, resp *pb.RetentionResponse) {
	resp.Costs = &pb.Costs{NodeBytes: n.store.Stats().DiskBytes, ObjectStore: n.objects != nil}
	if n.objects == nil {
		return
	}
	ctx, cancel := halfOf(ctx)
	defer cancel()
	if err := n.measureCosts(ctx, s, resp.Costs, resp.Points); err != nil {
		resp.Costs = &pb.Costs{NodeBytes: resp.Costs.NodeBytes, ObjectStore: true, Error: err.Error()}
	}
}

func (n *Services) measureCosts(ctx context.Context, s *fsm.State, c *pb.Costs, points []*pb.KeptPoint) error {
	manifests, err := n.objects.Source.Manifests(ctx, n.objects.Branches(), n.store.Shards())
	if err != nil {
		return err
	}
	layers := retention.CostsOf(s, manifests)
	c.PagesBytes, c.HistoryBytes, c.ImageBytes = uint64(max(layers.Pages, 0)), uint64(layers.History), uint64(layers.Images)
	c.PinBytes, c.OtherBytes, c.HistoryRatio = uint64(layers.Pins), uint64(layers.Others), layers.HistoryRatio
	c.BranchBytes = uint64(layers.Branches)
	for _, p := range points {
		p.Bytes, p.MeasuredShare = uint64(layers.Points[p.Name].Bytes), layers.Points[p.Name].Share
	}
	for _, w := range n.objects.WAL() {
		inv, err := archive.List(ctx, n.objects.Store, w.ID)
		if err != nil {
			return err
		}
		if w.ID == n.objects.MainWAL() {
			c.WalBytes, c.WalRatio = uint64(inv.Bytes), inv.Ratio()
		} else {
			c.OtherBytes += uint64(inv.Bytes)
		}
	}
	bytes, in, err := n.retention.RecentWAL(s)
	c.RecentWalBytes, c.RecentSeconds = bytes, in.Seconds()
	return err
}
