package pageapi

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

const (
	freeSpacePart  = 256 << 10              // bytes in one request
	freeSpaceGrace = 100 * time.Millisecond // for the other nodes, once one has sent maps
)

// FreeSpaceKey identifies the primary that free space maps belong to. Its successor has another timeline.
type FreeSpaceKey struct {
	SystemID uint64
	Timeline pg.TimelineID
}

// PutFreeSpace sends the packed free space maps of a mounted primary to all nodes. It fails unless all have them.
func (c *Client) PutFreeSpace(ctx context.Context, mountID string, key FreeSpaceKey, maps []byte) error {
	nodes, err := c.allHosts(ctx)
	if err != nil {
		return err
	}
	errs := make([]error, len(nodes))
	var calls sync.WaitGroup
	for i, n := range nodes {
		calls.Go(func() { errs[i] = fromGRPC(n.address, n.putFreeSpace(ctx, mountID, key, maps)) })
	}
	calls.Wait()
	return errors.Join(errs...)
}

func (n *node) putFreeSpace(ctx context.Context, mountID string, key FreeSpaceKey, maps []byte) error {
	stream, err := pb.NewAdminServiceClient(n.conn).PutFreeSpace(ctx)
	if err != nil {
		return err
	}
	for start := 0; start < len(maps); start += freeSpacePart {
		end := min(start+freeSpacePart, len(maps))
		err := stream.Send(&pb.PutFreeSpaceRequest{
			Mount: mountID, SystemId: key.SystemID, Timeline: key.Timeline, Part: maps[start:end], Last: end == len(maps),
		})
		if errors.Is(err, io.EOF) { // the response says why
			break
		}
		if err != nil {
			return err
		}
	}
	_, err = stream.CloseAndRecv()
	return err
}

// GetFreeSpace returns the newest maps of PutFreeSpace, or nil if the nodes that answer have none. Once it has maps, it
// hardly waits for the other nodes.
func (c *Client) GetFreeSpace(ctx context.Context, key FreeSpaceKey) ([]byte, error) {
	nodes, err := c.allHosts(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	req := &pb.GetFreeSpaceRequest{SystemId: key.SystemID, Timeline: key.Timeline}
	answers := make([]*pb.GetFreeSpaceResponse, len(nodes))
	errs := make([]error, len(nodes))
	var calls sync.WaitGroup
	for i, n := range nodes {
		calls.Go(func() {
			resp, err := pb.NewAdminServiceClient(n.conn).GetFreeSpace(ctx, req)
			if err != nil {
				errs[i] = fromGRPC(n.address, err)
				return
			}
			answers[i] = resp
			if len(resp.Maps) > 0 {
				time.AfterFunc(freeSpaceGrace, cancel)
			}
		})
	}
	calls.Wait()
	if newest := newestFreeSpace(answers); newest != nil {
		return newest.Maps, nil
	}
	return nil, worst(errs)
}

// newestFreeSpace prefers answers with maps. It returns nil if all are nil.
func newestFreeSpace(answers []*pb.GetFreeSpaceResponse) (newest *pb.GetFreeSpaceResponse) {
	for _, answer := range answers {
		if answer == nil {
			continue
		}
		if len(newest.GetMaps()) == 0 || (len(answer.Maps) > 0 && answer.AgeUs < newest.AgeUs) {
			newest = answer
		}
	}
	return newest
}

func (c *Client) allHosts(ctx context.Context) ([]*node, error) {
	if _, err := c.Map(ctx); err != nil {
		return nil, err
	}
	return c.anyNodes(Position{})
}
