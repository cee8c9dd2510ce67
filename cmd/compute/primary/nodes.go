package primary

import (
	"sync"
	"time"

	"everpage/pageapi"
)

// reconnectAfter is how long calls must fail before the client is replaced.
const reconnectAfter = 5 * time.Second

// nodes has an agent's client. A client stays with the cluster that it has met first, but a recovered one has a new identity.
type nodes struct {
	connect func() (*pageapi.Client, error)

	mu           sync.Mutex
	current      *pageapi.Client
	previous     *pageapi.Client // calls may still be using it
	failingSince time.Time
}

func connect(connect func() (*pageapi.Client, error)) (*nodes, error) {
	client, err := connect()
	return &nodes{connect: connect, current: client}, err
}

func (n *nodes) client() *pageapi.Client {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.current
}

// note records the outcome of a call that is repeated all the time.
func (n *nodes) note(err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case err == nil:
		n.failingSince = time.Time{}
	case n.failingSince.IsZero():
		n.failingSince = time.Now()
	case time.Since(n.failingSince) > reconnectAfter:
		n.reconnect()
	}
}

// reconnect keeps the addresses that the old client has learned, since those that the user gave may be gone.
func (n *nodes) reconnect() {
	next, err := n.connect()
	if err != nil { // the calls go on failing
		return
	}
	next.AdoptServers(n.current)
	if n.previous != nil {
		n.previous.Close()
	}
	n.previous, n.current = n.current, next
	n.failingSince = time.Time{}
}

func (n *nodes) close() {
	n.current.Close()
	if n.previous != nil {
		n.previous.Close()
	}
}
