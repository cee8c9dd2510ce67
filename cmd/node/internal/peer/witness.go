package peer

import (
	"context"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Witness asks a node for its evidence for a take-over.
func (p *Peers) Witness(ctx context.Context, address string, request *pb.WitnessRequest) (*pb.WitnessResponse, error) {
	c, err := p.at(address)
	if err != nil {
		return nil, err
	}
	return c.Witness(ctx, request)
}
