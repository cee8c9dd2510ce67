package link

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"
)

// pipes is a Network that records its calls. Each dial succeeds, and each listener fails.
type pipes struct{ calls []string }

func (p *pipes) DialContext(_ context.Context, network, address string) (net.Conn, error) {
	p.calls = append(p.calls, "dial "+network+" "+address)
	near, far := net.Pipe()
	return near, far.Close()
}

func (p *pipes) Listen(network, address string) (net.Listener, error) {
	p.calls = append(p.calls, "listen "+network+" "+address)
	return nil, errors.ErrUnsupported
}

func TestOtherNetworksProveNoAccount(t *testing.T) {
	own, err := net.Listen("tcp", "127.0.0.1:0") // reserves the address
	if err != nil {
		t.Fatal(err)
	}
	defer own.Close()
	address, network := own.Addr().String(), &pipes{}
	d := &Dialer{Network: network}
	if _, err := d.Dial(t.Context(), address); !errors.Is(err, ErrNoCertificate) {
		t.Errorf("Dial without credentials: %v", err)
	}
	if _, err := d.DialLocal(t.Context(), address); err == nil {
		t.Error("DialLocal trusted a connection without peer credentials")
	}
	if !d.Reachable(t.Context(), address) {
		t.Error("the address is not reachable")
	}
	if _, err := ListenLocal(network, address); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("ListenLocal: %v", err)
	}
	local, remote := "unix "+socketOf(address), "tcp "+address
	want := []string{"dial " + local, "dial " + remote, "dial " + local, "dial " + remote, "listen " + local}
	if !slices.Equal(network.calls, want) {
		t.Errorf("got the calls %q, want %q", network.calls, want)
	}
}
