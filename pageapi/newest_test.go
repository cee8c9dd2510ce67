package pageapi

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"everpage/cluster/link"
	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/sim/simnet"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

const (
	modelClient  = "127.78.1.1"
	modelFeeders = 3
	modelPromise = 200 * time.Millisecond
)

// walModel is a cluster whose nodes have only positions of WAL. It runs in a bubble of synctest.
type walModel struct {
	network   *simnet.Network
	shardMap  *placement.Map
	nodes     []*modelNode
	questions atomic.Int64
	calls     atomic.Int64 // through gRPC

	mu      sync.Mutex // also guards the nodes
	primary Position
}

type modelNode struct {
	Pages
	m  *walModel
	ip string

	at       Position // what is readable
	spooled  pg.LSN
	feeder   *modelNode // nil: the primary
	leaving  bool       // it makes no promises, so that it can change its feeder
	promised time.Time
	outages  int // odd while it fails all requests
}

func (n *modelNode) address() string               { return n.ip + ":5430" }
func (n *modelNode) Map() *placement.Map           { return n.m.shardMap }
func (n *modelNode) ReachNow(uint32) (Reach, bool) { return Reach{}, false }

func (n *modelNode) Main() uint32 {
	n.m.mu.Lock()
	defer n.m.mu.Unlock()
	return n.at.Branch
}

func (n *modelNode) Reach(context.Context, uint32) (Reach, error) {
	n.m.questions.Add(1)
	n.m.mu.Lock()
	defer n.m.mu.Unlock()
	if n.outages%2 == 1 {
		return Reach{}, Errorf(Unavailable, "away")
	}
	r := Reach{Branch: n.at.Branch, Readable: n.at.LSN, Spooled: n.spooled}
	if n.feeder != nil && !n.leaving {
		r.Feeder, r.Promised = n.feeder.address(), modelPromise
		n.promised = time.Now().Add(modelPromise)
	}
	return r, nil
}

func (n *modelNode) Resolve(context.Context, Target) (*Resolution, error) {
	n.m.mu.Lock()
	defer n.m.mu.Unlock()
	if n.outages%2 == 1 {
		return nil, Errorf(Unavailable, "away")
	}
	return &Resolution{Branch: n.at.Branch, LSN: n.at.LSN}, nil
}

// newWALModel starts nodes, of which the first ones feed the others.
func newWALModel(t *testing.T, nodes int) *walModel {
	m := &walModel{network: simnet.New(), primary: Position{Branch: 1, LSN: 1000}}
	m.shardMap = &placement.Map{Epoch: 1, SegmentBlocks: 16, Replicas: [][]int{{0}}}
	for i := range nodes {
		n := &modelNode{m: m, ip: fmt.Sprint("127.78.0.", i+1), at: m.primary, spooled: m.primary.LSN}
		if i >= modelFeeders {
			n.feeder = m.nodes[i-modelFeeders] // in chains
		}
		m.nodes = append(m.nodes, n)
		m.shardMap.Nodes = append(m.shardMap.Nodes, placement.Node{Name: n.ip, Address: n.address()})
		m.network.Delay(n.ip, modelClient, time.Duration(1+i%3)*time.Millisecond)
		pages := NewServer(n)
		options := OpenOptions(t.Context(), pages)
		server := grpc.NewServer(append(options, grpc.ChainUnaryInterceptor(m.countCall))...)
		pb.RegisterPageServiceServer(server, pages)
		l, err := m.network.Host(n.ip).Listen("tcp", n.address())
		if err != nil {
			t.Fatal(err)
		}
		go server.Serve(l)
		t.Cleanup(server.Stop)
	}
	return m
}

func (m *walModel) countCall(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	m.calls.Add(1)
	return handle(ctx, req)
}

// client returns a client that has its connections, and the promises of all fed nodes.
func (m *walModel) client(t *testing.T) *Client {
	dialer := &link.Dialer{Plain: func(string) bool { return true }, Network: m.network.Host(modelClient)}
	c, err := NewClientWith([]string{m.nodes[0].address()}, dialer)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	expectLatest(t, c, 1000)
	expectLatest(t, c, 1000)
	return c
}

func expectLatest(t *testing.T, c *Client, want pg.LSN) {
	t.Helper()
	if at, err := c.settle(t.Context(), Position{}); err != nil || at.LSN != want {
		t.Errorf("the latest position is %+v (%v), want LSN %d", at, err, want)
	}
}

// step makes a random change to one node, within what that has promised.
func (m *walModel) step(random *rand.Rand) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.nodes[random.IntN(len(m.nodes))]
	switch dice := random.IntN(1000); {
	case n.leaving && time.Now().After(n.promised): // it catches up from anywhere, and may return to a feeder that lags
		m.primary.LSN++
		n.at, n.spooled, n.leaving = m.primary, m.primary.LSN, false
		n.feeder = m.nodes[random.IntN(modelFeeders)]
		if n.feeder == n || random.IntN(3) == 0 {
			n.feeder = nil
		}
	case dice == 0: // a failover that loses WAL
		m.primary = Position{Branch: m.primary.Branch + 1, LSN: m.primary.LSN - 5}
	case dice < 15 || n.at.Branch != m.primary.Branch:
		n.leaving = true
	case dice < 20 || (dice < 200 && n.outages%2 == 1):
		n.outages++
	case dice > 500:
		n.at.LSN = n.spooled
	case n.feeder == nil:
		m.primary.LSN++
		n.spooled = m.primary.LSN
	case n.feeder.at.Branch == n.at.Branch:
		n.spooled = max(n.spooled, n.feeder.spooled)
	}
}

func (m *walModel) snapshot() (nodes []modelNode) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range m.nodes {
		nodes = append(nodes, *n)
	}
	return nodes
}

// checkRead requires that a read is no earlier than any node was at its start, unless that node has failed meanwhile.
func (m *walModel) checkRead(t *testing.T, c *Client, patience time.Duration) {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	before := m.snapshot()
	got, err := c.settle(ctx, Position{})
	if err != nil && ctx.Err() != nil {
		return
	}
	for i, after := range m.snapshot() {
		had := before[i].at
		responded := after.outages == before[i].outages && after.outages%2 == 0
		if responded && cmp.Or(cmp.Compare(got.Branch, had.Branch), cmp.Compare(got.LSN, had.LSN)) < 0 {
			t.Errorf("the latest position is %+v (%v), but node %d had %+v before", got, err, i, had)
		}
	}
}

func TestCollidingReadersSeeWhatAnyNodeHad(t *testing.T) {
	seed := randtest.Seed(t)
	synctest.Test(t, func(t *testing.T) {
		m := newWALModel(t, 7)
		clients := []*Client{m.client(t), m.client(t)}
		end := time.Now().Add(5 * time.Second)
		var readers sync.WaitGroup
		for i := range 8 {
			readers.Go(func() {
				random := rand.New(rand.NewPCG(seed, uint64(i+1)))
				for time.Now().Before(end) && !t.Failed() {
					m.checkRead(t, clients[i%2], time.Duration(random.IntN(30_000))*time.Microsecond)
					time.Sleep(time.Duration(random.IntN(20_000)) * time.Microsecond)
				}
			})
		}
		for random := rand.New(rand.NewPCG(seed, 0)); time.Now().Before(end); {
			m.step(random)
			time.Sleep(2 * time.Millisecond)
		}
		readers.Wait()
	})
}

func TestReadersShareQuestionsToTheFeeders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newWALModel(t, 12)
		c := m.client(t)
		m.questions.Store(0)
		m.calls.Store(0)
		var readers sync.WaitGroup
		for range 16 {
			readers.Go(func() { expectLatest(t, c, 1000) })
		}
		readers.Wait()
		if main, err := c.askMain(t.Context()); main != 1 || err != nil {
			t.Errorf("main is %d (%v)", main, err)
		}
		if m.questions.Load() > 2*modelFeeders || m.calls.Load() > 0 {
			t.Errorf("%d questions and %d gRPC calls, want two rounds among the feeders", m.questions.Load(), m.calls.Load())
		}
	})
}

// A fed node is ahead of all that a round would ask first.
func TestUnprovenRoundsAskAllNodes(t *testing.T) {
	for name, cause := range map[string]func(m *walModel){
		"its feeder has not ingested": func(m *walModel) { m.nodes[0].spooled = 2000 },
		"its feeder has no spool":     func(m *walModel) { m.nodes[0].spooled = 0 },
		"its feeder fails":            func(m *walModel) { m.nodes[0].outages++ },
		"its feeder has lost WAL":     func(m *walModel) { m.network.Reset(m.nodes[0].ip) },
		"its feeder is frozen":        func(m *walModel) { m.network.Block(modelClient, m.nodes[0].ip) },
		"its promise has lapsed":      func(*walModel) { <-time.After(modelPromise) },
		"all feeders are frozen": func(m *walModel) {
			for _, n := range m.nodes[:modelFeeders] {
				m.network.Block(modelClient, n.ip)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newWALModel(t, 4)
				defer m.network.Heal()
				c := m.client(t)
				m.mu.Lock()
				cause(m)
				m.nodes[3].spooled, m.nodes[3].at.LSN = 2000, 2000
				m.mu.Unlock()
				for range 3 { // the later ones have a new promise
					expectLatest(t, c, 2000)
				}
			})
		})
	}
}

func TestReportOnTheWire(t *testing.T) {
	want := report{mapEpoch: 1, mainEpoch: 2, main: 3, reach: Reach{Branch: 4, Readable: 5, Spooled: 6, Feeder: "a:1", Promised: time.Second}}
	question := (&query{}).append(nil)
	b := want.encode("ours", question)
	if got, err := parseReport("ours", question, b); got != want || err != nil {
		t.Errorf("%+v (%v), want %+v", got, err, want)
	}
	if _, err := parseReport("another", question, b); err == nil {
		t.Error("the report of a stranger is accepted")
	}
	for i := range b {
		damaged := slices.Clone(b)
		damaged[i]++
		for _, bad := range [][]byte{damaged, b[:i]} {
			if _, err := parseReport("ours", question, bad); err == nil {
				t.Errorf("%x is accepted", bad)
			}
		}
	}
}
