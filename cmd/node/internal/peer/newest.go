package peer

import (
	"context"
	"slices"

	"everpage/cluster"
	"everpage/cluster/fsm"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Newest returns the end of a lineage's WAL on the other hosts, and the names of those that cannot tell theirs.
//
// No such host is exempt, whatever synchronous_standby_names was. A transaction can turn synchronous_commit down, and the
// setting may have changed while only that host could reach the primary.
func (p *Peers) Newest(ctx context.Context, c *cluster.Cluster, branch uint32) (end pg.LSN, unknown []string) {
	others := slices.DeleteFunc(slices.Clone(c.State().Nodes), func(n fsm.Node) bool { return n.ID == c.ID() })
	return newestOf(others, p.Progress(ctx, c), branch)
}

func newestOf(nodes []fsm.Node, answers map[string]*pb.NodeProgress, branch uint32) (end pg.LSN, unknown []string) {
	for _, n := range nodes {
		known := answers[n.ID] != nil
		for _, b := range answers[n.ID].GetBranches() {
			if b.Branch == branch {
				end = max(end, pg.LSN(b.SpoolDurable), pg.LSN(b.Readable))
				known = !b.UnopenedWal
			}
		}
		if !known {
			unknown = append(unknown, n.Name)
		}
	}
	return end, unknown
}
