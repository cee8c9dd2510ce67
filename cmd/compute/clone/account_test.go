package clone

import (
	"crypto/rand"
	"os"
	"testing"

	"everpage/cluster/link"
)

// A clone does not run as the account of a node, unless the caller allows that.
func TestAccountOfANode(t *testing.T) {
	here, elsewhere := "127.0.0.1:"+rand.Text(), "192.0.2.1:5430"
	listeners, err := link.ListenLocal(nil, here)
	must(t, err)
	defer listeners[0].Close()
	own, other := Account{Name: "own", UID: os.Geteuid()}, Account{Name: "other", UID: os.Geteuid() + 1}
	for _, c := range []struct {
		name    string
		request Request
		account Account
		refused bool
	}{
		{"the node's account", Request{Servers: []string{elsewhere, here}}, own, true},
		{"the node's account, allowed", Request{Servers: []string{here}, NodeAccount: true}, own, false},
		{"another account", Request{Servers: []string{here}}, other, false},
		{"a node on another machine", Request{Servers: []string{elsewhere}}, own, false},
		{"the package's account", Request{Servers: []string{elsewhere}}, Account{Name: link.ServiceAccount}, true},
	} {
		if err := c.request.checkAccount(t.Context(), c.account); (err != nil) != c.refused {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}
