// Package sources lists the sources of a cluster, for the commands and the SQL endpoint.
package sources

import (
	"context"

	"everpage/cluster/fsm"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// ReachCluster prepares a client of the default source, which lives on all nodes, for calls about the whole cluster. A
// certificate that is limited to other sources reaches the cluster through one of those.
func ReachCluster(ctx context.Context, c *pageapi.Client) (pb.AdminServiceClient, string, error) {
	admin, address, err := c.Admin(ctx)
	if code := pageapi.CodeOf(err); code == pageapi.NotFound || code == pageapi.Denied {
		c.UseSource("")
		return c.Admin(ctx)
	}
	return admin, address, err
}

// List returns the names and phases of the sources that the caller may see. c is a client for ReachCluster.
func List(ctx context.Context, c *pageapi.Client) ([]*pb.SourceStatus, error) {
	admin, address, err := ReachCluster(ctx, c)
	if err != nil {
		return nil, err
	}
	resp, err := admin.ListSources(ctx, &pb.ListSourcesRequest{NamesOnly: true})
	return resp.GetSources(), pageapi.CallError(address, err)
}

// Info describes the lineages of the client's source.
func Info(ctx context.Context, c *pageapi.Client) (*pb.InfoResponse, error) {
	admin, address, err := c.Admin(ctx)
	if err != nil {
		return nil, err
	}
	info, err := admin.Info(ctx, &pb.InfoRequest{})
	return info, pageapi.CallError(address, err)
}

// UsableNames returns the names of the sources that are not removed.
func UsableNames(list []*pb.SourceStatus) (names []string) {
	for _, s := range list {
		if phase := fsm.Phase(s.Phase); phase != fsm.Removed && phase != fsm.Purging {
			names = append(names, s.Name)
		}
	}
	return names
}
