package rpc

import (
	"context"
	"time"

	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// absent stands in for a source that this node cannot read. It tells the shard map and refuses page reads. No other call
// is routed to it, so the embedded interfaces are nil.
type absent struct {
	pageapi.Pages
	pageapi.Cluster
	shardMap *placement.Map
	identity pageapi.Identity
	why      error
}

func absentServer(view *fsm.State, why error) *pageapi.Server {
	return (&absent{shardMap: view.ClientMap(), identity: identityOf(view), why: why}).server()
}

func (a *absent) server() *pageapi.Server    { return pageapi.NewServer(a).WithCluster(a) }
func (a *absent) Map() *placement.Map        { return a.shardMap }
func (a *absent) Identity() pageapi.Identity { return a.identity }
func (a *absent) Readable(uint32) pg.LSN     { return 0 }

func (a *absent) Position(_ context.Context, at pageapi.Position, _ time.Duration) (pageapi.Position, error) {
	return at, a.why
}

// replyWithMap answers a GetShardMap call.
func (c *call) replyWithMap(ctx context.Context, from *pageapi.Server) error {
	resp, err := from.GetShardMap(ctx, c.request.(*pb.GetShardMapRequest))
	if err != nil {
		return err
	}
	return c.reply(resp)
}
