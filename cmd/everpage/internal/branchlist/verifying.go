package branchlist

import (
	"fmt"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Client is a driver for which NewVerifying can write a connection string.
type Client string

const jdbc Client = "jdbc"

// Clients lists them. The first two take the same form.
var Clients = []Client{"libpq", "node-postgres", jdbc}

// NewVerifying is New with a connection string that makes a client verify the endpoint against the CA in a file.
func NewVerifying(b *pb.Branch, endpoint string, client Client, rootCert string) Branch {
	v := New(b, endpoint)
	v.RootCert = rootCert
	verify := "sslmode=verify-full&sslrootcert=" + escape(rootCert)
	if client == jdbc {
		v.URL = fmt.Sprintf("jdbc:postgresql://%s/%s?user=%s&password=%s&%s", endpoint, escape(b.Database), escape(b.Login), escape(b.Password), verify)
	} else {
		v.URL += "?" + verify
	}
	return v
}
