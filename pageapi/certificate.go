package pageapi

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"everpage/cluster/link"
	"everpage/cluster/pki"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// lentFor is for how long a certificate is valid that a node gives to somebody on its machine. It is only looked at when a connection begins.
const lentFor = time.Hour

// obtain asks a node on this machine for a certificate, with which the cluster's other nodes can be reached. It has the caller's own role.
func (c *Client) obtain(ctx context.Context) (*pki.Credentials, error) {
	for _, address := range *c.seeds.Load() {
		conn, derr := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(c.dialer.DialLocal))
		if derr != nil {
			return nil, derr
		}
		defer conn.Close()
		own, err := Certificate(ctx, pb.NewAdminServiceClient(conn), "", "", lentFor)
		if err = fromGRPC(address, err); err == nil || CodeOf(err) == Denied {
			return own, err
		}
	}
	return nil, link.ErrNoCertificate
}

// Certificate requests a signed certificate from a node. An empty name or role defaults to the caller's.
func Certificate(ctx context.Context, node pb.AdminServiceClient, name string, role pki.Role, life time.Duration) (*pki.Credentials, error) {
	key, request, err := pki.NewKey()
	if err != nil {
		return nil, err
	}
	resp, err := node.IssueCertificate(ctx, &pb.IssueCertificateRequest{Name: name, Role: string(role), Seconds: uint64(life / time.Second), Request: request})
	if err != nil {
		return nil, err
	}
	return pki.New(key, resp.Certificate, resp.Authorities)
}
