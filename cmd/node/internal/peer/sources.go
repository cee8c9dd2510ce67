package peer

import (
	"context"

	"everpage/cluster"
	"everpage/cluster/fsm"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Sources asks all other nodes about the named sources, with one call each. The result is by node ID and source name.
func (p *Peers) Sources(ctx context.Context, c *cluster.Cluster, names []string) map[string]map[string]*pb.SourceHost {
	all := func(string) bool { return true }
	return ask(ctx, p, c, all, func(ctx context.Context, _ fsm.Node, node pb.NodeServiceClient) (map[string]*pb.SourceHost, bool) {
		r, err := node.State(ctx, &pb.StateRequest{Sources: names})
		return r.GetSources(), err == nil
	})
}
