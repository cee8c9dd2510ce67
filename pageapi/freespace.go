package pageapi

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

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
	return c.putOnAllHosts(ctx, &pb.PutFreeSpaceRequest{Mount: mountID, SystemId: key.SystemID, Timeline: key.Timeline}, maps)
}

// PutShutdownFiles is like [Client.PutFreeSpace] for the packed files that a clean move gives to the successor.
func (c *Client) PutShutdownFiles(ctx context.Context, mountID string, files []byte) error {
	return c.putOnAllHosts(ctx, &pb.PutFreeSpaceRequest{Mount: mountID, ShutdownFiles: true}, files)
}

func (c *Client) putOnAllHosts(ctx context.Context, header *pb.PutFreeSpaceRequest, packed []byte) error {
	nodes, err := c.allHosts(ctx, Position{})
	if err != nil {
		return err
	}
	errs := make([]error, len(nodes))
	var calls sync.WaitGroup
	for i, n := range nodes {
		calls.Go(func() { errs[i] = fromGRPC(n.address, n.putInParts(ctx, header, packed)) })
	}
	calls.Wait()
	return errors.Join(errs...)
}

func (n *node) putInParts(ctx context.Context, header *pb.PutFreeSpaceRequest, packed []byte) error {
	stream, err := pb.NewAdminServiceClient(n.conn).PutFreeSpace(ctx)
	if err != nil {
		return err
	}
	for start := 0; start < len(packed); start += freeSpacePart {
		end := min(start+freeSpacePart, len(packed))
		req := proto.CloneOf(header)
		req.Part = packed[start:end]
		req.Last = end == len(packed)
		err := stream.Send(req)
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
	return c.getNewest(ctx, &pb.GetFreeSpaceRequest{SystemId: key.SystemID, Timeline: key.Timeline})
}

// GetShutdownFiles is like [Client.GetFreeSpace] for the files of the mount that a take-over has created. It requires the
// role admin.
func (c *Client) GetShutdownFiles(ctx context.Context, takeOverID string) ([]byte, error) {
	return c.getNewest(ctx, &pb.GetFreeSpaceRequest{ShutdownFilesOf: takeOverID})
}

func (c *Client) getNewest(ctx context.Context, req *pb.GetFreeSpaceRequest) ([]byte, error) {
	nodes, err := c.allHosts(ctx, Position{})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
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
