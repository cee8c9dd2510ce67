package backups

import (
	"context"
	"errors"
	"io"

	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Verification is what a node found in the backup of one source.
type Verification struct {
	Objects  uint64   `json:"objects"`
	Bytes    uint64   `json:"bytes"`
	Layers   uint64   `json:"layers"`
	Pages    uint64   `json:"pages_compared"`
	Problems []string `json:"problems"`
	Notes    []string `json:"notes"`
}

// Verify has a node verify the backup of the client's source. Problems that it finds are not errors.
func Verify(ctx context.Context, c *pageapi.Client) (*Verification, error) {
	service, address, err := c.Backup(ctx)
	if err != nil {
		return nil, err
	}
	stream, err := service.VerifyBackup(ctx, &pb.VerifyBackupRequest{})
	if err != nil {
		return nil, pageapi.CallError(address, err)
	}
	v := &Verification{Problems: []string{}, Notes: []string{}}
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil, errors.New("verification ended early: the node returned no result")
		}
		if err != nil {
			return nil, pageapi.CallError(address, err)
		}
		if m.Problem != "" {
			v.Problems = append(v.Problems, m.Problem)
		}
		if m.Note != "" {
			v.Notes = append(v.Notes, m.Note)
		}
		if m.Done {
			v.Objects, v.Bytes, v.Layers, v.Pages = m.Objects, m.Bytes, m.Layers, m.Pages
			return v, nil
		}
	}
}
