package peer

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"everpage/cluster/link"
	"everpage/cluster/pki"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Secrets asks another node for its secrets. A node on the same machine gives them to whoever could read its directory.
func (p *Peers) Secrets(ctx context.Context, address string) (*pki.Secrets, error) {
	if s, err := NewcomersSecrets(ctx, p.dialer, address, "", ""); err == nil {
		return s, nil
	}
	c, err := p.at(address)
	if err != nil {
		return nil, err
	}
	return secretsOf(ctx, address, c, &pb.FetchSecretsRequest{})
}

// NewcomersSecrets asks a node for the secrets of its cluster, for one that is no member yet: by a token, or by a socket on the same machine.
// by is a random name for the time in which the node joins. With it the same token works at each try.
func NewcomersSecrets(ctx context.Context, dialer *link.Dialer, address, token, by string) (*pki.Secrets, error) {
	dial := dialer.Dial
	if token == "" {
		dial = dialer.DialLocal
	}
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(dial))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return secretsOf(ctx, address, pb.NewNodeServiceClient(limitStalls(conn)), &pb.FetchSecretsRequest{Token: token, By: by})
}

func secretsOf(ctx context.Context, address string, c pb.NodeServiceClient, r *pb.FetchSecretsRequest) (*pki.Secrets, error) {
	a, err := c.FetchSecrets(ctx, r)
	if err != nil {
		return nil, pageapi.CallError(address, err)
	}
	return pki.DecodeSecrets(a.Secrets)
}
