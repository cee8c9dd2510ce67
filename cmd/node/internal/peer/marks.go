package peer

import (
	"context"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// FindMark asks a node whether its object store has a mark.
func (p *Peers) FindMark(ctx context.Context, address, mark string) (*pb.FindMarkResponse, error) {
	c, err := p.at(address)
	if err != nil {
		return nil, err
	}
	return c.FindMark(ctx, &pb.FindMarkRequest{Mark: mark})
}

// RenewMark has a node write a new mark to its object store, and record it.
func (p *Peers) RenewMark(ctx context.Context, address string) error {
	c, err := p.at(address)
	if err != nil {
		return err
	}
	_, err = c.RenewMark(ctx, &pb.RenewMarkRequest{})
	return err
}
