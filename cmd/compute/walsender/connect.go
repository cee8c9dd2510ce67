package walsender

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"everpage/pageapi/walproto"
	"everpage/wal/retry"
)

// This file keeps one connection to each host.

const dialTimeout = 3 * time.Second

// reconnect is the pause between attempts. Commits may be waiting for the next one.
var reconnect = retry.Backoff{Min: 10 * time.Millisecond, Max: 500 * time.Millisecond}

// Run connects to the nodes until ctx ends, or the sender has failed for good. It returns the error of all later flushes.
func (s *Sender) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var dialers sync.WaitGroup
	defer dialers.Wait()
	defer cancel()
	var dialing sync.Map // the set of addresses that have a goroutine
	for ctx.Err() == nil && s.Err() == nil {
		for _, address := range s.missingAddresses() {
			if _, isDialing := dialing.LoadOrStore(address, true); !isDialing {
				dialers.Go(func() {
					defer dialing.Delete(address)
					s.keepConnected(ctx, address)
				})
			}
		}
		select {
		case <-ctx.Done():
		case <-s.replan:
		case <-time.After(retry.UntilTick(walproto.Heartbeat)):
		}
	}
	s.fail(errors.New("the WAL is no longer sent"))
	return s.Err()
}

// Err returns nil until the sender has failed for good.
func (s *Sender) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure
}

// missingAddresses returns those of the hosts that are not connected. While none is, it adds all that the client knows.
func (s *Sender) missingAddresses() (addresses []string) {
	known := s.o.Nodes.Addresses()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.hosts {
		if s.links[h.ID] == nil && h.Address != "" {
			addresses = append(addresses, h.Address)
		}
	}
	if len(s.links) == 0 {
		addresses = append(addresses, known...)
	}
	return addresses
}

// keepConnected returns once an address is no longer needed.
func (s *Sender) keepConnected(ctx context.Context, address string) {
	isLogged := false
	for failures := 1; slices.Contains(s.missingAddresses(), address); failures++ {
		began := time.Now()
		err := s.connect(ctx, address)
		if _, isAhead := errors.AsType[*aheadError](err); isAhead || errors.Is(err, ErrReplaced) {
			s.fail(err)
			return
		}
		if time.Since(began) > walproto.Patience*walproto.Heartbeat+dialTimeout {
			failures, isLogged = 1, false
		}
		if failures >= quietFailures && !isLogged && ctx.Err() == nil {
			s.o.Log.Warn("could not send WAL to a node; retrying", "node", address, "error", err)
			isLogged = true
		}
		if retry.Sleep(ctx, reconnect.After(failures)) != nil {
			return
		}
	}
}

// quietFailures last about as long as a node takes to restart.
const quietFailures = 10

// connect runs one connection. It always returns an error.
func (s *Sender) connect(ctx context.Context, address string) error {
	dialing, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	raw, err := s.o.Nodes.Dial(dialing, address)
	if err != nil {
		return err
	}
	defer raw.Close()
	hello := s.o.Hello
	s.mu.Lock()
	hello.Cluster = s.quorum.Cluster
	s.mu.Unlock()
	conn, err := walproto.Greet(raw, hello)
	if err != nil {
		return err
	}
	l := &link{sender: s, conn: conn, greeted: hello.Cluster, due: make(chan struct{}, 1), report: make(chan struct{}, 1)}
	defer s.drop(l)
	return l.run(ctx)
}

func (s *Sender) drop(l *link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.links[l.node] == l {
		delete(s.links, l.node)
		signal(s.replan)
	}
}
