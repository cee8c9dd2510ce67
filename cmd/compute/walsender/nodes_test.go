package walsender

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/pageapi/walproto"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/waltest"
)

// testNodes is a cluster whose nodes keep their WAL in real spools. Their IDs are their addresses.
type testNodes struct {
	t     *testing.T
	first pg.LSN
	nodes map[string]*testNode

	mu       sync.Mutex
	quorum   walproto.Quorum
	progress walproto.Progress // the last one that any node has heard
}

type testNode struct {
	spool    *wal.Spool
	syncTime time.Duration
	down     bool // guarded by testNodes.mu
}

// newTestNodes returns a quorum of a, b and c, each slower than the one before, and a further host d.
func newTestNodes(t *testing.T, b *waltest.Builder) *testNodes {
	c := &testNodes{t: t, first: b.Base(), nodes: map[string]*testNode{}}
	c.quorum = walproto.Quorum{Cluster: "one", Epoch: 1, Members: []string{"a", "b", "c"}}
	o := b.Options()
	for i, id := range []string{"a", "b", "c", "d"} {
		spool, err := wal.OpenSpool(wal.SpoolOptions{
			FS: vfs.NewMem(), Dir: "spool", SegmentSize: o.SegmentSize, Major: o.Major, SystemID: o.SystemID, History: wal.History{Timeline: o.Timeline},
		})
		if err != nil {
			t.Fatal(err)
		}
		c.nodes[id] = &testNode{spool: spool, syncTime: time.Millisecond << (2 * i)}
	}
	return c
}

// start runs a sender until the test ends.
func (c *testNodes) start(source WAL, end pg.LSN) *Sender {
	s := New(Options{WAL: source, End: end, Nodes: c, Log: slog.New(slog.DiscardHandler), Followed: func(string) error { return nil }})
	var running sync.WaitGroup
	running.Go(func() { _ = s.Run(c.t.Context()) })
	c.t.Cleanup(func() {
		running.Wait()
		_ = retry.Sleep(context.Background(), time.Minute) // for the nodes to notice
	})
	return s
}

func (c *testNodes) change(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

// having counts the members that have the WAL up to an LSN on their disks.
func (c *testNodes) having(lsn pg.LSN) (n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range c.quorum.Members {
		if c.nodes[id].spool.Durable() >= lsn {
			n++
		}
	}
	return n
}

func (c *testNodes) settled() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.progress.Settled
}

func (c *testNodes) Addresses() []string { return []string{"a"} }

func (c *testNodes) Dial(_ context.Context, id string) (net.Conn, error) {
	if c.standing(id) == nil {
		return nil, errors.New("the node is down")
	}
	sender, node := net.Pipe()
	go c.serve(id, node)
	return sender, nil
}

// standing returns nil for a node that is down.
func (c *testNodes) standing(id string) *walproto.Standing {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.nodes[id].down {
		return nil
	}
	st := &walproto.Standing{Quorum: c.quorum, Node: id, From: max(c.first, max(c.nodes[id].spool.Durable(), 1)-1)}
	for _, host := range slices.Sorted(maps.Keys(c.nodes)) {
		st.Hosts = append(st.Hosts, walproto.Host{ID: host, Address: host})
	}
	return st
}

func (c *testNodes) serve(id string, raw net.Conn) {
	defer raw.Close()
	conn, _, err := walproto.Accept(raw)
	if err != nil {
		return
	}
	go func() {
		defer conn.Close()
		for st := c.standing(id); st != nil && conn.Send(walproto.Message{Standing: st}) == nil; st = c.standing(id) {
			_ = retry.Sleep(context.Background(), walproto.Heartbeat)
		}
	}()
	for c.receive(id, conn) == nil {
	}
}

func (c *testNodes) receive(id string, conn *walproto.Conn) error {
	frame, err := conn.Receive()
	if err != nil || c.standing(id) == nil {
		return errors.Join(err, net.ErrClosed)
	}
	if progress := frame.Message.Progress; progress != nil {
		c.change(func() { c.progress = *progress })
		return nil
	}
	n := c.nodes[id]
	if err := n.spool.Append(frame.LSN, frame.WAL); err != nil || frame.Kind != walproto.KindBatchEnd {
		return err
	}
	time.Sleep(n.syncTime)
	durable, err := n.spool.Sync()
	if err != nil {
		c.t.Errorf("node %s was sent invalid WAL: %v", id, err)
		return err
	}
	return conn.SendFrame(walproto.KindAck, durable, nil)
}
