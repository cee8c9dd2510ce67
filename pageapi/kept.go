package pageapi

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// This file has the calls for the kept files of "everpage primary". A record is a command.Kept in JSON.

// PutKeptChunks returns once more than half of some nodes have stored all chunks. secret is the ID of the directory's mount.
func (c *Client) PutKeptChunks(ctx context.Context, secret string, chunks [][]byte, addresses []string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	outcomes := make(chan error, len(addresses))
	for _, address := range addresses {
		if !c.goAsync(func() { outcomes <- c.putKeptChunksAt(ctx, secret, chunks, address) }) {
			return errClosed
		}
	}
	var failures []error
	for answers := range len(addresses) {
		if err := <-outcomes; err != nil {
			failures = append(failures, err)
		}
		if 2*(answers+1-len(failures)) > len(addresses) {
			return nil
		}
	}
	return errors.Join(append(failures, fmt.Errorf("no majority of the %d nodes of the quorum has them", len(addresses)))...)
}

func (c *Client) putKeptChunksAt(ctx context.Context, secret string, chunks [][]byte, address string) error {
	n, err := c.node(address)
	if err != nil {
		return err
	}
	for _, chunk := range chunks {
		if _, err := pb.NewAdminServiceClient(n.conn).PutKeptChunk(ctx, &pb.PutKeptChunkRequest{Secret: secret, Chunk: chunk}); err != nil {
			return fromGRPC(address, err)
		}
	}
	return nil
}

// chunkPatience is the time that one node may take before another is asked as well.
const chunkPatience = 400 * time.Millisecond

// GetKeptChunk returns a chunk from any host that has it.
func (c *Client) GetKeptChunk(ctx context.Context, hash string) ([]byte, error) {
	hosts, err := c.allHosts(ctx, Position{})
	if err != nil {
		return nil, err
	}
	resp, err := firstAdmin(ctx, c, hosts, chunkPatience, pb.AdminServiceClient.GetKeptChunk, &pb.GetKeptChunkRequest{Hash: hash})
	return resp.GetChunk(), err
}

// PutKeptFiles replaces the record, unless the directory is fenced.
func (c *Client) PutKeptFiles(ctx context.Context, secret string, record []byte) error {
	_, err := onAnyNode(ctx, c, lockPatience, pb.AdminServiceClient.PutKeptFiles, &pb.PutKeptFilesRequest{Secret: secret, Record: record})
	return err
}

// GetKeptFiles returns the latest record.
func (c *Client) GetKeptFiles(ctx context.Context) ([]byte, error) {
	resp, err := onAnyNode(ctx, c, lockPatience, pb.AdminServiceClient.GetKeptFiles, &pb.GetKeptFilesRequest{})
	return resp.GetRecord(), err
}
