package raft

import (
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"everpage/cluster/fsm"
	"everpage/deploy/test/sim/simnet"
)

const (
	commitDelay = 101 * time.Millisecond // within which Raft sends a new commit index
	beat        = 300 * time.Millisecond
)

// restingCluster is three voters and a nonvoter in simulated time. The first node leads.
type restingCluster struct {
	t         *testing.T
	dir       string
	network   *simnet.Network
	hosts     [4]*simnet.Host
	nodes     [4]*Raft
	responses atomic.Int64
}

// counting counts the writes to accepted connections.
type counting struct {
	plain
	writes *atomic.Int64
}

func (c counting) Admit(raw net.Conn) (net.Conn, error) { return countedConn{raw, c.writes}, nil }

type countedConn struct {
	net.Conn
	writes *atomic.Int64
}

func (c countedConn) Write(p []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(p)
}

func ipOf(node int) string { return fmt.Sprint("127.77.0.", node+1) }

func (c *restingCluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *restingCluster) start(i int) {
	l, err := c.hosts[i].Listen("tcp", ipOf(i)+":5431")
	c.must(err)
	c.nodes[i], err = Start(Options{
		ID: ipOf(i), Dir: filepath.Join(c.dir, ipOf(i)), Listen: l, Bootstrap: i == 0, Cluster: func() string { return "one" },
		Network: c.hosts[i], Security: counting{plain{c.hosts[i]}, &c.responses}, Logger: slog.New(slog.DiscardHandler),
	}, fsm.New(&fsm.State{}))
	c.must(err)
}

// appliedWithin checks that all nodes have applied a leader's whole log after some time.
func (c *restingCluster) appliedWithin(d time.Duration, leader int) {
	c.t.Helper()
	<-time.After(d)
	last := c.nodes[leader].raft.LastIndex()
	for i, n := range c.nodes {
		if n.Applied() != last {
			c.t.Errorf("after %s, node %d has applied %d of %d entries", d, i, n.Applied(), last)
		}
	}
}

func atRest(t *testing.T, name string, test func(*testing.T, *restingCluster)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := &restingCluster{t: t, dir: t.TempDir(), network: simnet.New()}
			for i := range c.nodes {
				c.hosts[i] = c.network.Host(ipOf(i))
				c.start(i)
				defer func() { c.must(c.nodes[i].Close()) }()
			}
			<-c.nodes[0].LeaderChanges()
			for i := 1; i < len(c.nodes); i++ {
				c.must(c.nodes[0].Put(t.Context(), Server{ID: ipOf(i), Address: c.nodes[i].Address(), Voter: i < 3}))
			}
			c.appliedWithin(time.Second, 0)
			test(t, c)
		})
	})
}

func TestRest(t *testing.T) {
	atRest(t, "few messages and no long silence", func(t *testing.T, c *restingCluster) {
		c.responses.Store(0)
		for range 3000 {
			<-time.After(10 * time.Millisecond)
			for i, n := range c.nodes {
				if silence := time.Since(n.LastContact()); silence > beat {
					t.Fatalf("node %d has heard nothing for %s", i, silence)
				}
			}
		}
		if rate := float64(c.responses.Load()) / 30 / 3; rate > 4 {
			t.Errorf("a follower gets %.1f messages a second", rate)
		}
	})
	atRest(t, "changes", func(t *testing.T, c *restingCluster) {
		began := time.Now()
		c.must(c.nodes[0].Barrier(t.Context()))
		if waited := time.Since(began); waited > 0 {
			t.Errorf("a commit waited for %s", waited)
		}
		c.appliedWithin(commitDelay, 0)
		c.must(c.nodes[0].Demote(t.Context(), ipOf(2)))
		c.appliedWithin(commitDelay, 0)
		c.must(c.nodes[0].TransferTo(t.Context(), ipOf(1)))
		c.appliedWithin(commitDelay, 1)
	})
	atRest(t, "a commit that comes long after its entry", func(t *testing.T, c *restingCluster) {
		c.network.Delay(ipOf(1), ipOf(0), beat)
		c.network.Delay(ipOf(2), ipOf(0), beat)
		c.must(c.nodes[0].Barrier(t.Context()))
		c.appliedWithin(commitDelay, 0)
	})
	atRest(t, "a follower restarts", func(t *testing.T, c *restingCluster) {
		c.must(c.nodes[3].Close())
		c.start(3)
		c.appliedWithin(beat+3*commitDelay, 0) // each pooled connection may fail once
	})
	atRest(t, "the leader is cut off", func(t *testing.T, c *restingCluster) {
		for i := 1; i < len(c.nodes); i++ {
			c.network.Block(ipOf(0), ipOf(i))
		}
		<-time.After(time.Second)
		if c.nodes[0].Leads() {
			t.Error("it still leads")
		}
		<-time.After(time.Minute)
		if !slices.ContainsFunc(c.nodes[1:], (*Raft).Leads) {
			t.Error("no other node leads")
		}
		c.network.Heal()
		<-time.After(time.Minute)
	})
	atRest(t, "the leader stops", func(t *testing.T, c *restingCluster) {
		began := time.Now()
		c.must(c.nodes[0].Close())
		if waited := time.Since(began); waited > 0 {
			t.Errorf("it waited for %s", waited)
		}
		c.start(0)
	})
}
