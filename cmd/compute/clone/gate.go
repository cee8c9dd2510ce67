package clone

import (
	"errors"
	"fmt"
	"io"
	"net"
	"sync"

	"golang.org/x/sys/unix"
)

// dialFunc makes the connection that a gate's client is joined to.
type dialFunc func(client net.Conn) (net.Conn, error)

// gate forwards connections into a server's sandbox, or out of it.
type gate struct {
	listener net.Listener
	all      sync.WaitGroup
	mu       sync.Mutex
	open     map[net.Conn]bool
}

func listen(port int) (net.Listener, error) {
	l, err := net.Listen("tcp4", fmt.Sprintf("127.0.0.1:%d", port))
	if errors.Is(err, unix.EADDRINUSE) {
		return nil, fmt.Errorf("port %d is in use: specify another one with --port", port)
	}
	return l, err
}

func openGate(l net.Listener, dial dialFunc) *gate {
	g := &gate{listener: l, open: map[net.Conn]bool{}}
	g.all.Go(func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			g.all.Go(func() { g.serve(client, dial) })
		}
	})
	return g
}

func (g *gate) serve(client net.Conn, dial dialFunc) {
	if !g.keep(client) {
		return
	}
	defer g.drop(client)
	server, err := dial(client)
	if err != nil {
		return
	}
	if g.keep(server) {
		defer g.drop(server)
		pipe(client, server)
	}
}

// keep registers a connection for close. If the gate is closed already, it closes the connection and returns false.
func (g *gate) keep(c net.Conn) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.open == nil {
		c.Close()
		return false
	}
	g.open[c] = true
	return true
}

func (g *gate) drop(c net.Conn) {
	c.Close()
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.open, c)
}

// close ends all connections.
func (g *gate) close() {
	if g == nil {
		return
	}
	g.listener.Close()
	g.mu.Lock()
	for c := range g.open {
		c.Close()
	}
	g.open = nil
	g.mu.Unlock()
	g.all.Wait()
}

// pipe copies both ways until either side ends.
func pipe(a, b net.Conn) {
	var both sync.WaitGroup
	for _, way := range [][2]net.Conn{{a, b}, {b, a}} {
		both.Go(func() {
			_, _ = io.Copy(way[0], way[1])
			a.Close()
			b.Close()
		})
	}
	both.Wait()
}
