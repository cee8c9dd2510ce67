package pageapi

import (
	"context"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// BackupOf returns the backup service of the node at address, which need not be one of the client's servers. The
// connection uses the client's credentials, including a certificate obtained from a node on this machine.
func (c *Client) BackupOf(address string) (pb.BackupServiceClient, error) {
	n, err := c.node(address)
	if err != nil {
		return nil, err
	}
	return pb.NewBackupServiceClient(n.conn), nil
}

// BranchesAt returns the branch service of the node at an address.
func BranchesAt(c *Client, address string) (pb.BranchServiceClient, error) {
	n, err := c.node(address)
	if err != nil {
		return nil, err
	}
	return pb.NewBranchServiceClient(n.conn), nil
}

// Branches returns the branch service of the first node that answers, and that node's address.
func Branches(ctx context.Context, c *Client) (pb.BranchServiceClient, string, error) {
	_, address, err := c.Admin(ctx)
	if err != nil {
		return nil, "", err
	}
	service, err := BranchesAt(c, address)
	return service, address, err
}
