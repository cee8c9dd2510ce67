package pageapi

import (
	"context"
	"errors"
	"io"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal"
	"everpage/wal/pg"
)

// Tail returns the WAL from which a copy of the snapshot continues, from the first node that has it. The error is
// NotFound if no node does.
func (c *Client) Tail(ctx context.Context, of *Snapshot) (*wal.Tail, error) {
	nodes, err := c.seedNodes()
	if err != nil {
		return nil, err
	}
	var errs []error
	for _, n := range nodes {
		t, err := readTail(ctx, n, of)
		if err == nil {
			return t, nil
		}
		errs = append(errs, fromGRPC(n.address, err))
	}
	return nil, worst(errs)
}

func readTail(ctx context.Context, n *node, of *Snapshot) (*wal.Tail, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s, err := pb.NewAdminServiceClient(n.conn).ReadTail(ctx, &pb.ReadTailRequest{Branch: of.pos.Branch, Lsn: uint64(of.pos.LSN)})
	if err != nil {
		return nil, err
	}
	t := &wal.Tail{}
	for {
		m, err := s.Recv()
		if errors.Is(err, io.EOF) {
			return t, nil
		}
		if err != nil {
			return nil, err
		}
		if m.EndLsn != 0 {
			t.Last, t.End = pg.LSN(m.LastLsn), pg.LSN(m.EndLsn)
			t.Data = make([]byte, 0, m.EndLsn%uint64(of.SegmentSize()))
		}
		t.Data = append(t.Data, m.Data...)
	}
}
