package pageapi

import pb "everpage/pageapi/pagepb/everpage/v1"

// BackupOf returns the backup service of the node at address, which need not be one of the client's servers. The
// connection uses the client's credentials, including a certificate obtained from a node on this machine.
func (c *Client) BackupOf(address string) (pb.BackupServiceClient, error) {
	n, err := c.node(address)
	if err != nil {
		return nil, err
	}
	return pb.NewBackupServiceClient(n.conn), nil
}
