package pageapi

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"

	"everpage/cluster/link"
	"everpage/cluster/placement"
	"everpage/cluster/placement/placementtest"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakePages has relation 1663/5/16384 with 1000 blocks; every page bears its block number and LSN. LSNs above 1000 are never readable.
type fakePages struct {
	Pages
	shardMap atomic.Pointer[placement.Map]
	refuse   atomic.Int64 // so many reads are answered with a wrong owner, and a newer map
	strange  atomic.Bool  // the node keeps nothing, and knows no newer map
	lost     atomic.Bool  // the node reports each page as lost
	readable atomic.Int64 // 0: 1000
	main     atomic.Uint32
	slow     atomic.Int64 // nanoseconds that each read takes
	reads    atomic.Int64
	cached   atomic.Int64                  // of those, the ones through CachedPage
	awaited  atomic.Int64                  // reads that waited for an LSN
	hung     atomic.Pointer[chan struct{}] // nothing is answered until it is closed
	damage   atomic.Uint32                 // a damaged block that this node knows of; 0: none
}

var testRel = pg.RelFork{Spc: 1663, DB: 5, Rel: 16384}

func (f *fakePages) hang(ctx context.Context) error {
	if c := f.hung.Load(); c != nil {
		select {
		case <-*c:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (f *fakePages) Map() *placement.Map {
	_ = f.hang(context.Background()) // never fails
	return f.shardMap.Load()
}

func (f *fakePages) Main() uint32 { return f.main.Load() }

func (f *fakePages) Readable(uint32) pg.LSN {
	if n := f.readable.Load(); n != 0 {
		return pg.LSN(n)
	}
	return 1000
}

func (f *fakePages) Position(ctx context.Context, at Position, wait time.Duration) (Position, error) {
	if err := f.hang(ctx); err != nil {
		return at, err
	}
	switch main := f.main.Load(); {
	case at.Branch == 0:
		at.Branch = main
	case at.Main && main > at.Branch:
		return at, Errorf(MainMoved, "main is lineage %d by now, not %d", main, at.Branch)
	case at.Main && main < at.Branch:
		t := time.NewTimer(wait)
		defer t.Stop()
		select {
		case <-ctx.Done():
		case <-t.C:
		}
		return at, Errorf(Unavailable, "this node has not heard of lineage %d yet", at.Branch)
	}
	switch {
	case at.LSN == 0:
		at.LSN = f.Readable(0)
	case at.LSN > f.Readable(0):
		f.awaited.Add(1)
		t := time.NewTimer(wait)
		defer t.Stop()
		select {
		case <-ctx.Done():
		case <-t.C:
		}
		return at, Errorf(Unavailable, "%s is not readable yet: the primary sleeps", at.LSN)
	}
	return at, nil
}

func (f *fakePages) ReachNow(uint32) (Reach, bool) {
	return Reach{Branch: f.main.Load(), Readable: f.Readable(0)}, f.hung.Load() == nil
}

func (f *fakePages) Reach(ctx context.Context, branch uint32) (Reach, error) {
	err := f.hang(ctx)
	r, _ := f.ReachNow(branch)
	return r, err
}

// Resolve knows the transactions that ended up to what is readable: each at the LSN that is its number.
func (f *fakePages) Resolve(ctx context.Context, t Target) (*Resolution, error) {
	if err := f.hang(ctx); err != nil {
		return nil, err
	}
	readable := f.Readable(0)
	if t.XID == nil {
		return &Resolution{LSN: readable, Branch: f.main.Load()}, nil
	}
	if pg.LSN(*t.XID) > readable {
		return nil, Errorf(NotFound, "transaction %d has no commit", *t.XID)
	}
	return &Resolution{LSN: pg.LSN(*t.XID), Branch: f.main.Load()}, nil
}

func (f *fakePages) Scan(ctx context.Context, at Position, fork pg.RelFork, first pg.BlockNumber, dst []byte) error {
	return pageByPage(ctx, f.Page, at, fork, first, dst)
}

func pageByPage(ctx context.Context, page func(context.Context, Position, pg.PageKey, []byte) error, at Position, fork pg.RelFork, first pg.BlockNumber, dst []byte) error {
	for ; len(dst) > 0; first, dst = first+1, dst[pg.BlockSize:] {
		if err := page(ctx, at, pg.PageKey{RelFork: fork, Block: first}, dst[:pg.BlockSize]); err != nil {
			return err
		}
	}
	return nil
}

func (f *fakePages) ReadablePosition(at Position) (Position, bool) {
	if f.hung.Load() != nil || at.LSN > f.Readable(0) {
		return at, false
	}
	at, err := f.Position(context.Background(), at, 0)
	return at, err == nil
}

func (f *fakePages) CachedPage(at Position, key pg.PageKey, dst []byte) bool {
	if f.slow.Load() != 0 || f.strange.Load() || f.refuse.Load() > 0 || f.Page(context.Background(), at, key, dst) != nil {
		return false
	}
	f.cached.Add(1)
	return true
}

func (f *fakePages) Page(ctx context.Context, at Position, key pg.PageKey, dst []byte) error {
	f.reads.Add(1)
	if d := f.slow.Load(); d != 0 {
		select {
		case <-time.After(time.Duration(d)):
		case <-ctx.Done():
		}
	}
	if f.strange.Load() {
		return Errorf(WrongOwner, "this node doesn't keep %s", key)
	}
	if f.lost.Load() {
		return ReportLost(errors.New("an object is corrupt"))
	}
	if f.refuse.Load() > 0 {
		f.refuse.Add(-1)
		next := *f.Map()
		next.Epoch++
		f.shardMap.Store(&next)
		return Errorf(WrongOwner, "this node doesn't keep %s", key)
	}
	if key.RelFork != testRel || key.Block >= 1000 {
		return Errorf(NotFound, "%s does not exist", key)
	}
	clear(dst)
	binary.LittleEndian.PutUint32(dst[100:], key.Block)
	binary.LittleEndian.PutUint32(dst[300:], at.Branch)
	binary.LittleEndian.PutUint64(dst[200:], uint64(at.LSN))
	return nil
}

func (f *fakePages) Size(context.Context, Position, pg.RelFork) (pg.BlockNumber, error) {
	return 1000, nil
}

func (f *fakePages) Relations(ctx context.Context, at Position, fn func(pg.RelFork, pg.BlockNumber) error) error {
	for i := range pg.Oid(5000) {
		rel := testRel
		rel.Rel += i
		if err := fn(rel, i); err != nil {
			return err
		}
	}
	return nil
}

func (f *fakePages) History(_ context.Context, at Position, key pg.PageKey, fn func(Version) error) error {
	for lsn := at.LSN; lsn > 0; lsn-- {
		if err := fn(Version{LSN: lsn, Kind: "delta", Record: "Heap/INSERT", Bytes: 7}); err != nil {
			return err
		}
	}
	return nil
}

func (f *fakePages) State(context.Context, Position, bool) (*ClusterState, error) {
	c := datadir.Cluster{
		Control:     pg.ControlFile{Major: 15, SystemID: 7, WALSegmentSize: 16 << 20, Copy: pg.CheckPoint{NextXID: 99, Timeline: 1}},
		Databases:   []datadir.Database{{Spc: 1663, DB: 5, Version: []byte("15\n")}},
		RelMaps:     []datadir.RelMap{{Spc: 1664, Data: []byte{1, 2}}},
		Tablespaces: []datadir.Tablespace{{Oid: 70000, Location: "/x"}},
		TwoPhase:    []datadir.TwoPhase{{XID: 4, State: []byte{9}}},
		Origins:     []datadir.Origin{{ID: 1, RemoteLSN: 5}},
		Files:       []datadir.ConfigFile{{Path: "postgresql.conf", Mode: 0o600, Content: []byte("a=1")}},
	}
	damage := []Damage{{Key: pg.SLRUPage(pg.Xact, 3), Since: 8, Reason: "why"}}
	if n := f.damage.Load(); n != 0 {
		damage = append(damage, Damage{Key: pg.PageKey{RelFork: testRel, Block: n}, Since: 9, Reason: "it is mine"})
	}
	return &ClusterState{LSN: 1000, Cluster: c, Damage: damage, TimelineHistory: []byte("h")}, nil
}

const anyPort = "127.0.0.1:0"

func listen(t testing.TB, address string) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// serveOn runs a page service until the test ends.
func serveOn(t *testing.T, l net.Listener, pages *Server, options []grpc.ServerOption) {
	s := grpc.NewServer(options...)
	pb.RegisterPageServiceServer(s, pages)
	var served sync.WaitGroup
	served.Go(func() { s.Serve(l) })
	t.Cleanup(func() { s.Stop(); served.Wait() })
}

// serveAlone runs a page service over f as the only node of its cluster, and returns its address.
func (f *fakePages) serveAlone(t *testing.T, pages *Server, options []grpc.ServerOption) string {
	l := listen(t, anyPort)
	f.shardMap.Store(placementtest.Single(placement.Node{Name: "n", Address: l.Addr().String()}, 64, 16))
	serveOn(t, l, pages, options)
	return l.Addr().String()
}

// serve runs a page service over the fake on loopback.
func serve(t *testing.T) (*fakePages, *Client) {
	t.Helper()
	n := newFakeNode(t)
	n.shardMap.Store(placementtest.Single(placement.Node{Name: "n", Address: n.address}, 64, 16))
	return &n.fakePages, newTestClient(t, n.address)
}

func newTestClient(t testing.TB, addresses ...string) *Client {
	c, err := NewClientWith(addresses, &link.Dialer{Plain: func(string) bool { return true }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// fakeNode is a page service over a fakePages.
type fakeNode struct {
	fakePages
	address string
	cluster Cluster // nil: it tells no identity
	server  *grpc.Server
	end     context.CancelFunc
	conns   *connections
	served  sync.WaitGroup
}

// connections are those of a listener, to cut off as those of a killed process are.
type connections struct {
	net.Listener
	mu   sync.Mutex
	list []net.Conn

	damaging atomic.Bool // see damagingConn
}

func (l *connections) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.list = append(l.list, c)
	if err == nil && l.damaging.Load() {
		return damagingConn{c}, nil
	}
	return c, err
}

func (l *connections) cut() {
	l.Close()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.list {
		if c != nil {
			c.Close()
		}
	}
}

func newFakeNode(t testing.TB) *fakeNode {
	t.Helper()
	l := listen(t, anyPort)
	n := &fakeNode{address: l.Addr().String()}
	n.start(l)
	t.Cleanup(func() {
		if c := n.hung.Swap(nil); c != nil {
			close(*c)
		}
		n.kill()
	})
	return n
}

func (n *fakeNode) start(l net.Listener) {
	server := NewServer(&n.fakePages).WithCluster(n.cluster)
	ctx, end := context.WithCancel(context.Background())
	opts := OpenOptions(ctx, server)
	n.server, n.end, n.conns = grpc.NewServer(opts...), end, &connections{Listener: l}
	pb.RegisterPageServiceServer(n.server, server)
	n.served.Go(func() { n.server.Serve(n.conns) })
}

// kill ends the server as a killed process ends: its connections are closed.
func (n *fakeNode) kill() {
	n.conns.cut()
	n.end()
	n.server.Stop()
	n.served.Wait()
}

// stop makes the node answer nothing until the test ends, as a stopped process.
func (n *fakeNode) stop() {
	c := make(chan struct{})
	n.hung.Store(&c)
}

// damagingConn flips a bit in each write that has a page.
type damagingConn struct{ net.Conn }

func (c damagingConn) Write(b []byte) (int, error) {
	if len(b) >= pg.BlockSize {
		b = bytes.Clone(b)
		b[5000] ^= 4
	}
	return c.Conn.Write(b)
}

// A batch goes over shards and over what one request may carry, and comes back in order, all of one LSN.
func TestPagesOfManyShardsComeBackInOrder(t *testing.T) {
	_, c := serve(t)
	if _, err := c.Map(t.Context()); err != nil {
		t.Fatal(err)
	}
	var blocks []pg.BlockNumber
	for i := range pg.BlockNumber(900) {
		blocks = append(blocks, (i*37)%1000)
	}
	dst := make([]byte, len(blocks)*pg.BlockSize)
	lsn, err := c.Pages(t.Context(), Position{}, testRel, blocks, dst)
	if err != nil || lsn != 1000 {
		t.Fatalf("LSN %s, %v", lsn, err)
	}
	for i, b := range blocks {
		page := dst[i*pg.BlockSize:]
		if got := binary.LittleEndian.Uint32(page[100:]); got != b {
			t.Fatalf("page %d is block %d, want %d", i, got, b)
		}
	}
}

func TestErrorsKeepTheirCode(t *testing.T) {
	_, c := serve(t)
	page := make([]byte, pg.BlockSize)
	_, err := c.Pages(t.Context(), Position{}, testRel, []pg.BlockNumber{1000}, page)
	if CodeOf(err) != NotFound {
		t.Errorf("a block past the end: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if _, err = c.Pages(ctx, Position{LSN: 2000}, testRel, []pg.BlockNumber{1}, page); CodeOf(err) != Unavailable {
		t.Errorf("an LSN of the future: %v", err)
	}
	if _, err = c.Pages(t.Context(), Position{}, pg.RelFork{Fork: 9}, []pg.BlockNumber{1}, page); CodeOf(err) != Invalid {
		t.Errorf("a fork that doesn't exist: %v", err)
	}
	if _, err = c.Pages(t.Context(), Position{}, testRel, []pg.BlockNumber{1}, page); err != nil {
		t.Errorf("the client doesn't go on after errors: %v", err)
	}
}

func TestWrongOwnerIsFollowed(t *testing.T) {
	f, c := serve(t)
	f.refuse.Store(2)
	page := make([]byte, pg.BlockSize)
	if _, err := c.Pages(t.Context(), Position{}, testRel, []pg.BlockNumber{7}, page); err != nil {
		t.Fatal(err)
	}
	if m, _ := c.Map(t.Context()); m.Epoch != 3 {
		t.Errorf("the client knows the map of epoch %d, want 3", m.Epoch)
	}
	f.refuse.Store(100)
	if _, err := c.Pages(t.Context(), Position{}, testRel, []pg.BlockNumber{7}, page); CodeOf(err) != WrongOwner {
		t.Errorf("maps that never settle: %v", err)
	}
}

// Whatever is answered in place of what was asked for must be noticed.
func TestAnswersOfSomethingElseAreRefused(t *testing.T) {
	_, c := serve(t)
	asked := query{at: Position{LSN: 500}, rel: testRel, blocks: []pg.BlockNumber{7}}
	// answer returns the frame for a query that differs from the asked one.
	answer := func(change func(*query)) []byte {
		q := asked
		change(&q)
		pages := make([]byte, len(q.blocks)*pg.BlockSize)
		a := pagesAnswer{lsn: q.at.LSN, checksum: pagesChecksum(q.source, q.at, q.rel, q.blocks, pages), pages: mem.SliceBuffer(pages)}
		head, err := a.appendFrame(nil)
		if err != nil {
			t.Fatal(err)
		}
		return append(head, pages...)
	}
	right := answer(func(*query) {})
	flipped := slices.Clone(right)
	flipped[4000] ^= 1
	for name, frame := range map[string][]byte{
		"right":            right,
		"a flipped bit":    flipped,
		"a short page":     right[:answerHead+100],
		"no pages":         right[:answerHead],
		"more pages":       answer(func(q *query) { q.blocks = []pg.BlockNumber{7, 8} }),
		"another block":    answer(func(q *query) { q.blocks = []pg.BlockNumber{8} }),
		"another relation": answer(func(q *query) { q.rel.Rel++ }),
		"another LSN":      answer(func(q *query) { q.at.LSN-- }),
		"another lineage":  answer(func(q *query) { q.at.Branch++ }),
	} {
		var a pagesAnswer
		if err := a.parseFrame(frame, 1, &asked, make([]byte, pg.BlockSize)); err != nil {
			t.Fatal(err)
		}
		_, err := c.verify(&node{readable: map[uint32]pg.LSN{}}, &asked, 1, &a)
		if refused := CodeOf(err) == Corrupt; refused != (name != "right") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestCancelledReadsEndAtOnce(t *testing.T) {
	_, c := serve(t)
	if _, err := c.Map(t.Context()); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		_, err := c.Pages(ctx, Position{LSN: 5000}, testRel, []pg.BlockNumber{7}, make([]byte, pg.BlockSize))
		done <- err
	}()
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) && CodeOf(err) != Unavailable {
		t.Errorf("a cancelled read: %v", err)
	}
}

func TestClusterStateGoesOverTheWire(t *testing.T) {
	f, _ := serve(t)
	want, _ := f.State(t.Context(), Position{}, true)
	w, err := stateToWire(want)
	if err != nil {
		t.Fatal(err)
	}
	got, err := stateFromWire(w)
	if err != nil {
		t.Fatal(err)
	}
	if got.LSN != want.LSN || got.Cluster.Control.Copy.NextXID != 99 || got.Cluster.Databases[0].DB != 5 || got.Cluster.RelMaps[0].Spc != 1664 ||
		got.Cluster.Tablespaces[0] != want.Cluster.Tablespaces[0] || got.Cluster.TwoPhase[0].XID != 4 || got.Cluster.Origins[0] != want.Cluster.Origins[0] ||
		got.Cluster.Files[0].Path != "postgresql.conf" || got.Cluster.Files[0].Mode != 0o600 || got.Damage[0] != want.Damage[0] || string(got.TimelineHistory) != "h" {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
