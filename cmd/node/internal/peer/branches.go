package peer

import (
	"context"
	"fmt"
	"io"

	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Branches calls other nodes about the branches of a source.
type Branches struct{ *Peers }

func (p Branches) service(address string) (pb.BranchServiceClient, error) {
	c, err := p.conn(address)
	return pb.NewBranchServiceClient(c), err
}

// BranchQuery asks how far a node is.
type BranchQuery struct {
	Branches []uint32
	Index    uint64 // of the cluster's log, which the node must have applied first
	FillFrom string // ID of a node from which it is to take the WAL of open epochs first
}

// BranchReport is how far a node is with one branch.
type BranchReport struct {
	Stored    pg.LSN // up to where its page versions are durable; 0: it does not have the branch
	Bytes     uint64
	Epoch     uint64 // the open one; 0: there is none, or the node cannot read its WAL
	Durable   pg.LSN // end of that epoch's last record on the node; 0: there is none
	Connected bool   // the epoch's SQL endpoint has been heard from recently
}

// Report asks the node with an ID at an address.
func (p Branches) Report(ctx context.Context, address, node string, q BranchQuery) (map[uint32]BranchReport, error) {
	c, err := p.service(address)
	if err != nil {
		return nil, err
	}
	resp, err := c.ReportBranches(ctx, &pb.ReportBranchesRequest{Branches: q.Branches, Index: q.Index, FillFrom: q.FillFrom})
	if err != nil {
		return nil, pageapi.CallError(address, err)
	}
	if resp.Node != node {
		return nil, fmt.Errorf("another node now has the address %s", address)
	}
	reports := map[uint32]BranchReport{}
	for _, r := range resp.Branches {
		reports[r.Branch] = BranchReport{pg.LSN(r.Stored), r.Bytes, r.Epoch, pg.LSN(r.Durable), r.Connected}
	}
	return reports, nil
}

// Poll returns some of an epoch's WAL from an LSN on, and up to where the node knows it to be committed.
func (p Branches) Poll(ctx context.Context, address string, branch uint32, epoch uint64, from, committed pg.LSN) ([]byte, pg.LSN, error) {
	c, err := p.service(address)
	if err != nil {
		return nil, 0, err
	}
	resp, err := c.PollEpoch(ctx, &pb.PollEpochRequest{Branch: branch, Epoch: epoch, From: uint64(from), Committed: uint64(committed)})
	return resp.GetWal(), pg.LSN(resp.GetCommitted()), pageapi.CallError(address, err)
}

// Fetch is the layer with a branch's versions beyond an LSN.
func (p Branches) Fetch(ctx context.Context, address string, branch uint32, after pg.LSN) (io.Reader, error) {
	c, err := p.service(address)
	if err != nil {
		return nil, err
	}
	s, err := c.FetchBranch(ctx, &pb.FetchBranchRequest{Branch: branch, After: uint64(after)})
	if err != nil {
		return nil, pageapi.CallError(address, err)
	}
	return receive(address, s.Recv), nil
}
