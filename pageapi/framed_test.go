package pageapi

import (
	"context"
	"io"
	"net"
	"reflect"
	"sync"
	"testing"
	"time"

	"everpage/cluster/placement"
	"everpage/cluster/placement/placementtest"
	"everpage/pageapi/frames"
	"everpage/pageapi/quota"
	"everpage/wal/pg"
)

// TestQueryOnTheWire: a query arrives as it was sent.
func TestQueryOnTheWire(t *testing.T) {
	for _, q := range []query{
		{at: Position{Branch: 3, LSN: 1 << 40, Main: true}, rel: testRel, blocks: []pg.BlockNumber{7, 0, 1 << 31}, wait: 20 * time.Millisecond},
		{at: Position{Branch: 3}, rel: pg.RelFork{RelFileLocator: testRel.RelFileLocator, Fork: pg.VMFork}, blocks: []pg.BlockNumber{1}, wait: DefaultWait},
	} {
		got, err := parseQuery(q.append(nil))
		if err != nil || !reflect.DeepEqual(got, q) {
			t.Errorf("%+v, %v; want %+v", got, err, q)
		}
	}
	for _, n := range []int{0, requestHead - 4, requestHead + 3} {
		if _, err := parseQuery(make([]byte, n)); err == nil {
			t.Errorf("a query of %d bytes is read", n)
		}
	}
}

// TestRefusalKeepsTheRequest: blocks are the caller's, and an answer without pages has a list of its own.
func TestRefusalKeepsTheRequest(t *testing.T) {
	f, c := serve(t)
	blocks, dst := []pg.BlockNumber{225, 232}, make([]byte, 2*pg.BlockSize)
	if _, err := c.Pages(t.Context(), Position{LSN: 500}, testRel, blocks, dst); err != nil {
		t.Fatal(err)
	}
	f.strange.Store(true)
	if _, err := c.Pages(t.Context(), Position{LSN: 500}, testRel, []pg.BlockNumber{1, 2}, dst); CodeOf(err) != WrongOwner {
		t.Errorf("a node that keeps nothing: %v", err)
	}
	if blocks[0] != 225 || blocks[1] != 232 {
		t.Errorf("the blocks of an earlier request are %d now", blocks)
	}
}

// TestClientReadsNothing: one that asks for pages and doesn't read them holds no more memory than it may, and is disconnected.
func TestClientReadsNothing(t *testing.T) {
	limits := DefaultLimits()
	limits.Bytes, limits.Unread = 64<<20, 300*time.Millisecond
	q := quota.New(limits)
	f := &fakePages{}
	pages := NewServer(f)
	c, err := net.Dial("tcp", f.serveAlone(t, pages, limitedOptions(t.Context(), pages, q)))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := io.WriteString(c, frames.Greeting); err != nil {
		t.Fatal(err)
	}
	blocks := make([]pg.BlockNumber, MaxBatch)
	request := (&query{at: Position{LSN: 500}, rel: testRel, blocks: blocks, wait: time.Second}).append(make([]byte, 12))
	request[0], request[1] = byte(len(request)-12), byte((len(request)-12)>>8)
	for id := byte(1); id < 100; id++ {
		request[4] = id
		if _, err := c.Write(request); err != nil {
			t.Fatal(err)
		}
	}
	until(t, "pages are under way", func() bool { return q.Usage().Bytes > 0 })
	until(t, "the client is disconnected, and its memory free", func() bool { u := q.Usage(); return u.Bytes == 0 && u.Conns == 0 })
}

// TestRestartedNode: no read fails on a connection to a node that has started again since.
func TestRestartedNode(t *testing.T) {
	n := newFakeNode(t)
	n.shardMap.Store(placementtest.Single(placement.Node{Name: "n", Address: n.address}, 64, 16))
	c := newTestClient(t, n.address)
	read := func() {
		if _, err := c.Pages(t.Context(), Position{LSN: 500}, testRel, []pg.BlockNumber{1}, make([]byte, pg.BlockSize)); err != nil {
			t.Error(err)
		}
	}
	for range 20 {
		read()
	}
	n.kill()
	n.start(listen(t, n.address))
	var all sync.WaitGroup
	for range 8 {
		all.Go(read)
	}
	all.Wait()
	if n := c.counts.suspects.Load(); n != 0 {
		t.Errorf("the node was suspect %d times", n)
	}
}

// Small reads of cached pages are served through PageCache, and all others through Pages.
func TestCachedPagesTakeTheFastPath(t *testing.T) {
	f, c := serve(t)
	read := func(wantCached int64) {
		t.Helper()
		before := f.cached.Load()
		if err := readOne(t.Context(), c, 500, 7); err != nil || f.cached.Load()-before != wantCached {
			t.Errorf("%d reads from the cache, want %d (%v)", f.cached.Load()-before, wantCached, err)
		}
	}
	read(1)
	f.slow.Store(1) // not cached
	read(0)
}

// TestSlowPage: reads of cached pages overtake one that is not, on the same connection.
func TestSlowPage(t *testing.T) {
	f, c := serve(t)
	f.readable.Store(100)
	read := func(ctx context.Context, at pg.LSN) error {
		_, err := c.Pages(ctx, Position{LSN: at}, testRel, []pg.BlockNumber{1}, make([]byte, pg.BlockSize))
		return err
	}
	if err := read(t.Context(), 50); err != nil {
		t.Fatal(err)
	}
	late := make(chan error, 1)
	var all sync.WaitGroup
	defer all.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	all.Go(func() { late <- read(ctx, 500) }) // which is not readable yet
	until(t, "the slow read is under way", func() bool { return f.awaited.Load() > 0 })
	for range 50 {
		if err := read(t.Context(), 50); err != nil {
			t.Error(err)
		}
	}
	select {
	case err := <-late:
		t.Errorf("the slow read was first: %v", err)
	default:
	}
}
