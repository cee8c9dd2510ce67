package pageapi

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file has the client's calls that are not reads of pages. Any node answers them, except for what owners of a chunk keep.

// timeoutMS is how long a node may wait: less than we do, so that its error, which says what is missing, arrives before our own.
func timeoutMS(ctx context.Context) uint32 {
	deadline, ok := ctx.Deadline()
	if !ok {
		return 0
	}
	left := time.Until(deadline)
	return uint32(max(1, (left - max(left/10, min(left/2, 50*time.Millisecond))).Milliseconds()))
}

// callPatience is how long a node may take for a call before another is asked as well.
const callPatience = 250 * time.Millisecond

// anyCall calls the first node that answers, and verifies the answer.
func anyCall[R summed](c *Client, ctx context.Context, at Position, method string, req proto.Message, call func(context.Context, *node) (R, error)) (R, string, error) {
	var none R
	if _, err := c.Map(ctx); err != nil {
		return none, "", err
	}
	var address string
	r, err := followMove(ctx, c, func() (r R, err error) {
		nodes, err := c.anyNodes(at)
		if err == nil {
			r, address, err = verified(c, ctx, nodes, method, req, call)
		}
		return r, err
	})
	return r, address, err
}

func verified[R summed](c *Client, ctx context.Context, nodes []*node, method string, req proto.Message, call func(context.Context, *node) (R, error)) (R, string, error) {
	type answer struct {
		r       R
		address string
	}
	a, err := firstOf(c, ctx, nodes, callPatience, func(ctx context.Context, n *node) (answer, error) {
		var r R
		err := c.confirmed(ctx, n, func() (err error) {
			r, err = call(ctx, n)
			return fromGRPC(n.address, err)
		})
		if err != nil {
			return answer{}, err
		}
		return answer{r, n.address}, check(n.address, method, req, unary, r)
	})
	return a.r, a.address, err
}

// RelSize returns the size of a fork in blocks, and the LSN that was read.
func (c *Client) RelSize(ctx context.Context, at Position, rel pg.RelFork) (pg.BlockNumber, pg.LSN, error) {
	var resp *pb.GetRelSizeResponse
	err := c.retryCall(ctx, at, noOutage, func(at Position) (err error) {
		req := &pb.GetRelSizeRequest{At: positionToWire(at), Rel: RelToWire(rel), TimeoutMs: timeoutMS(ctx)}
		resp, _, err = anyCall(c, ctx, at, "GetRelSize", req, func(ctx context.Context, n *node) (*pb.GetRelSizeResponse, error) {
			return n.pages.GetRelSize(ctx, req)
		})
		return err
	})
	if err != nil {
		return 0, 0, err
	}
	return resp.Blocks, pg.LSN(resp.Lsn), nil
}

// Relations calls fn once for each relation fork that exists at a position, as the results arrive. If it returns an
// error, the list is incomplete.
func (c *Client) Relations(ctx context.Context, at Position, fn func(pg.RelFork, pg.BlockNumber) error) (pg.LSN, error) {
	err := c.retryCall(ctx, at, noOutage, func(settled Position) error {
		at = settled
		return c.relations(ctx, &at, fn)
	})
	return at.LSN, err
}

func (c *Client) relations(ctx context.Context, at *Position, fn func(pg.RelFork, pg.BlockNumber) error) error {
	nodes, err := c.anyNodes(*at)
	if err != nil {
		return err
	}
	told, seen := 0, 0
	l := listing[pb.ListRelationsResponse, *pb.ListRelationsResponse]{
		method: "ListRelations",
		request: func() proto.Message {
			return &pb.ListRelationsRequest{At: positionToWire(*at), TimeoutMs: timeoutMS(ctx), Packed: true}
		},
		open: func(ctx context.Context, n *node, req proto.Message) (grpc.ServerStreamingClient[pb.ListRelationsResponse], error) {
			return n.pages.ListRelations(ctx, req.(*pb.ListRelationsRequest))
		},
		begin: func() { seen = 0 },
		each: func(m *pb.ListRelationsResponse) error {
			at.LSN = pg.LSN(m.Lsn)
			if len(m.Relations) > 0 {
				return Errorf(Invalid, "the node has not packed its list of relations, so its release is too old")
			}
			if len(m.Packed)%packedRelation != 0 {
				return Errorf(Corrupt, "the list of relations ends in the middle of an entry")
			}
			for r := range slices.Chunk(m.Packed, packedRelation) {
				if seen++; seen <= told {
					continue
				}
				rel, err := relFromWire(&pb.RelFork{Spc: r[0], Db: r[1], Rel: r[2], Fork: r[3]})
				if err != nil {
					return err
				}
				told++
				if err := fn(rel, r[4]); err != nil {
					return err
				}
			}
			return nil
		},
	}
	return movedSince(told > 0, l.run(ctx, c, nodes))
}

// SLRUSegments lists the segments of an SLRU.
func (c *Client) SLRUSegments(ctx context.Context, at Position, slru pg.SLRU) ([]SLRUSegment, error) {
	var resp *pb.ListSlruSegmentsResponse
	err := c.retryCall(ctx, at, noOutage, func(at Position) (err error) {
		req := &pb.ListSlruSegmentsRequest{At: positionToWire(at), Slru: uint32(slru), TimeoutMs: timeoutMS(ctx)}
		resp, _, err = anyCall(c, ctx, at, "ListSlruSegments", req, func(ctx context.Context, n *node) (*pb.ListSlruSegmentsResponse, error) {
			return n.pages.ListSlruSegments(ctx, req)
		})
		return err
	})
	if err != nil {
		return nil, err
	}
	var segments []SLRUSegment
	for _, s := range resp.Segments {
		segments = append(segments, SLRUSegment{Number: s.Number, Pages: s.Pages})
	}
	return segments, nil
}

// SLRUSegment returns the content of one segment of an SLRU.
func (c *Client) SLRUSegment(ctx context.Context, at Position, slru pg.SLRU, segment uint32) ([]byte, error) {
	return c.slruSegment(ctx, at, noOutage, slru, segment)
}

func (c *Client) slruSegment(ctx context.Context, at Position, outage time.Duration, slru pg.SLRU, segment uint32) (pages []byte, err error) {
	err = c.retryCall(ctx, at, outage, func(at Position) error {
		req := &pb.GetSlruSegmentRequest{At: positionToWire(at), Slru: uint32(slru), Segment: segment, TimeoutMs: timeoutMS(ctx)}
		return c.withOwners(ctx, at, pg.SLRUPage(slru, segment*pg.SLRUPagesPerSegment), func(nodes []*node) error {
			resp, _, err := verified(c, ctx, nodes, "GetSlruSegment", req, func(ctx context.Context, n *node) (*pb.GetSlruSegmentResponse, error) {
				return n.pages.GetSlruSegment(ctx, req)
			})
			if err == nil {
				pages = resp.Pages
			}
			return err
		})
	})
	return pages, err
}

// History calls fn for up to limit versions of a page at or below the position, newest first. A limit of 0 means all.
// If it returns an error, the list is incomplete.
func (c *Client) History(ctx context.Context, at Position, key pg.PageKey, limit int, fn func(Version) error) (pg.LSN, error) {
	err := c.retryCall(ctx, at, noOutage, func(settled Position) error {
		at = settled
		return c.history(ctx, &at, key, limit, fn)
	})
	return at.LSN, err
}

func (c *Client) history(ctx context.Context, at *Position, key pg.PageKey, limit int, fn func(Version) error) error {
	last := pg.LSN(0) // told; zero: none
	l := listing[pb.GetPageHistoryResponse, *pb.GetPageHistoryResponse]{
		method: "GetPageHistory",
		request: func() proto.Message {
			return &pb.GetPageHistoryRequest{At: positionToWire(*at), Rel: RelToWire(key.RelFork), Block: key.Block, Limit: uint32(limit)}
		},
		open: func(ctx context.Context, n *node, req proto.Message) (grpc.ServerStreamingClient[pb.GetPageHistoryResponse], error) {
			return n.pages.GetPageHistory(ctx, req.(*pb.GetPageHistoryRequest))
		},
		begin: func() {},
		each: func(m *pb.GetPageHistoryResponse) error {
			at.LSN = pg.LSN(m.Lsn)
			for _, v := range m.Versions {
				if last != 0 && pg.LSN(v.Lsn) >= last {
					continue
				}
				last = pg.LSN(v.Lsn)
				version := Version{
					LSN: pg.LSN(v.Lsn), Kind: v.Kind, Record: v.Record, Bytes: int(v.Bytes), XID: v.Xid,
					ReadableLSN: pg.LSN(v.ReadableLsn), Unreadable: v.Unreadable,
				}
				if err := fn(version); err != nil {
					return err
				}
			}
			return nil
		},
	}
	err := c.withOwners(ctx, *at, key, func(nodes []*node) error { return l.run(ctx, c, nodes) })
	return movedSince(last != 0, err)
}

// State returns everything other than pages that a data directory needs.
func (c *Client) State(ctx context.Context, at Position) (*ClusterState, error) {
	return c.stateAt(ctx, at, noOutage, true)
}

// stateAt leaves configuration files out unless they are asked for.
func (c *Client) stateAt(ctx context.Context, at Position, outage time.Duration, files bool) (*ClusterState, error) {
	var resp *pb.GetClusterStateResponse
	var address string
	err := c.retryCall(ctx, at, outage, func(at Position) (err error) {
		req := &pb.GetClusterStateRequest{At: positionToWire(at), TimeoutMs: timeoutMS(ctx), WithoutFiles: !files}
		resp, address, err = anyCall(c, ctx, at, "GetClusterState", req, func(ctx context.Context, n *node) (*pb.GetClusterStateResponse, error) {
			return n.pages.GetClusterState(ctx, req)
		})
		return err
	})
	if err != nil {
		return nil, err
	}
	st, err := stateFromWire(resp)
	if err != nil {
		return nil, Errorf(Internal, "node %s: %w", address, err)
	}
	return st, nil
}

// Lease creates a lease of duration d, renews one (l.ID is not 0), or releases one (d is 0). The request is never
// hedged, because that would create two leases.
func (c *Client) Lease(ctx context.Context, l Lease, d time.Duration) (Lease, error) {
	if l.ID == 0 && d > 0 {
		at, err := c.settle(ctx, l.Pos)
		if err != nil {
			return l, err
		}
		at.Main = false
		l.Pos = at
	}
	nodes, err := c.allHosts(ctx, l.Pos)
	if err != nil {
		return l, err
	}
	req := &pb.LeaseLsnRequest{
		Branch: l.Pos.Branch, Lsn: uint64(l.Pos.LSN), Seconds: uint32((d + time.Second - 1) / time.Second),
		Lease: l.ID, Holder: l.Holder, Moment: l.Moment, Kept: l.Kept,
	}
	var errs []error
	for _, n := range nodes {
		resp, err := n.pages.LeaseLsn(ctx, req)
		if err == nil {
			err = check(n.address, "LeaseLsn", req, unary, resp)
		} else {
			err = fromGRPC(n.address, err)
		}
		if err == nil {
			l.ID, l.Expires, l.Moment = resp.Lease, pg.Timestamp(resp.ExpiresUs).Time(), resp.Moment
			return l, nil
		}
		errs = append(errs, err)
		if !classify(err).retryable() {
			return l, err
		}
		if ctx.Err() != nil { // the nodes before this one may have used up the time
			break
		}
		c.blameCall(n, err)
	}
	return l, worst(errs)
}
