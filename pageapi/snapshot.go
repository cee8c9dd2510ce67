package pageapi

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Snapshot reads a lineage at one LSN, and implements datadir.Source. It waits out brief outages such as a node
// restart, because a full read is long and its data is immutable. It is safe for concurrent use.
type Snapshot struct {
	client  *Client
	pos     Position
	state   *ClusterState
	cluster string // that supplied state, and must supply all else

	fetching retry.Mutex // guards segments, and is held while one is fetched
	segments map[slruSegment][]byte

	mu    sync.Mutex
	found []datadir.Damage // by Scan
}

type slruSegment struct {
	slru   pg.SLRU
	number uint32
}

var _ datadir.Source = (*Snapshot)(nil)

// Snapshot resolves the position and reads the cluster state there.
func (c *Client) Snapshot(ctx context.Context, at Position) (*Snapshot, error) {
	st, err := c.State(ctx, at)
	if err != nil {
		return nil, err
	}
	cluster := c.clusterID()
	// Main may move while the snapshot is read: all of it is of the branch that main was.
	at = Position{Branch: st.Branch, LSN: st.LSN}
	if err := c.damageElsewhere(ctx, at, st); err != nil {
		return nil, err
	}
	return &Snapshot{client: c, pos: at, state: st, cluster: cluster, segments: map[slruSegment][]byte{}}, nil
}

// damageWait bounds how long nodes are waited for that are asked for what they know of damage.
const damageWait = 3 * time.Second

// damageElsewhere adds the damage that other nodes know of: each knows that of its own shards. A node that doesn't answer is left out: its replicas' pages are
// read from others.
func (c *Client) damageElsewhere(ctx context.Context, at Position, st *ClusterState) error {
	nodes, err := c.anyNodes(at)
	if err != nil || len(nodes) < 2 {
		return err
	}
	short, cancel := context.WithTimeout(ctx, damageWait)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	known := map[pg.PageKey]bool{}
	for _, d := range st.Damage {
		known[d.Key] = true
	}
	for _, n := range nodes {
		if n.suspect.Load() {
			continue
		}
		wg.Go(func() {
			req := &pb.GetClusterStateRequest{At: positionToWire(at), TimeoutMs: timeoutMS(short), WithoutFiles: true}
			resp, err := n.pages.GetClusterState(short, req)
			if err != nil || check(n.address, "GetClusterState", req, unary, resp) != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			for _, d := range damageFromWire(resp.Damage) {
				if !known[d.Key] {
					known[d.Key] = true
					st.Damage = append(st.Damage, d)
				}
			}
		})
	}
	wg.Wait()
	return ctx.Err()
}

// maxWholeSteps bounds how many LSNs NewestWhole looks at.
const maxWholeSteps = 20

// NewestWhole returns the newest LSN before a damaged snapshot at which no damage is known. ok is false if the retained
// history has no such LSN, or if there is too much damage to find it.
func (c *Client) NewestWhole(ctx context.Context, branch uint32, from *Snapshot) (at pg.LSN, ok bool) {
	damage := from.state.Damage
	for range maxWholeSteps {
		if len(damage) == 0 {
			return at, at != 0
		}
		oldest := slices.MinFunc(damage, func(a, b Damage) int { return cmp.Compare(a.Since, b.Since) })
		at = oldest.Since - 1
		s, err := c.Snapshot(ctx, Position{Branch: branch, LSN: at})
		if err != nil {
			return 0, false
		}
		damage = s.state.Damage
	}
	return 0, false
}

// LSN returns the snapshot's LSN.
func (s *Snapshot) LSN() pg.LSN { return s.pos.LSN }

// Position returns the snapshot's position, with both the lineage and the LSN set.
func (s *Snapshot) Position() Position { return s.pos }

// Major returns the PostgreSQL major version.
func (s *Snapshot) Major() pg.Major { return s.state.Cluster.Control.Major }

// SegmentSize returns the WAL segment size in bytes.
func (s *Snapshot) SegmentSize() uint32 { return s.state.Cluster.Control.WALSegmentSize }

// History returns the .history file of the LSN's timeline, empty for timeline 1.
func (s *Snapshot) History() []byte { return s.state.TimelineHistory }

// own refuses another LSN than the snapshot's.
func (s *Snapshot) own(at pg.LSN) error {
	if at != s.pos.LSN {
		return fmt.Errorf("a snapshot at %s cannot read at %s", s.pos.LSN, at)
	}
	return nil
}

// Cluster implements datadir.Source.
func (s *Snapshot) Cluster(_ context.Context, at pg.LSN) (*datadir.Cluster, error) {
	return &s.state.Cluster, s.own(at)
}

// Relations implements datadir.Source.
func (s *Snapshot) Relations(ctx context.Context, at pg.LSN, fn func(datadir.Relation) error) error {
	if err := s.own(at); err != nil {
		return err
	}
	_, err := s.client.Relations(ctx, s.pos, func(fork pg.RelFork, blocks pg.BlockNumber) error {
		return fn(datadir.Relation{RelFork: fork, Blocks: blocks})
	})
	return s.unlessMoved(err)
}

// SLRUSegments implements datadir.Source.
func (s *Snapshot) SLRUSegments(ctx context.Context, at pg.LSN, slru pg.SLRU) ([]datadir.SLRUSegment, error) {
	if err := s.own(at); err != nil {
		return nil, err
	}
	list, err := s.client.SLRUSegments(ctx, s.pos, slru)
	if err := s.unlessMoved(err); err != nil {
		return nil, err
	}
	return list, nil
}

// ReadBlocks implements datadir.Source.
func (s *Snapshot) ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	if err := s.own(at); err != nil {
		return err
	}
	n := uint32(len(dst) / pg.BlockSize)
	if slru, ok := (pg.PageKey{RelFork: fork}).SLRU(); ok {
		segment := s.segment
		if first%pg.SLRUPagesPerSegment == 0 && n >= pg.SLRUPagesPerSegment { // whole files are read once, and concurrently
			segment = s.fetchSegment
		}
		return readSLRU(first, dst, func(number uint32) ([]byte, error) { return segment(ctx, slruSegment{slru, number}) })
	}
	blocks := make([]pg.BlockNumber, n)
	for i := range blocks {
		blocks[i] = first + uint32(i)
	}
	_, err := s.client.pages(ctx, snapshotOutage, query{at: s.pos, rel: fork, blocks: blocks, dst: dst})
	return s.unlessMoved(err)
}

// Reader reads pages at one position. Unlike a Snapshot it needs no server before it reads, and waits for one until the
// read's context is done.
type Reader struct {
	client *Client
	pos    Position
}

// Reader returns a Reader for a position, which must specify both a lineage and an LSN.
func (c *Client) Reader(at Position) *Reader { return &Reader{c, at} }

// ReadBlocks implements datadir.BlockReader.
func (r *Reader) ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	if at != r.pos.LSN {
		return Errorf(Invalid, "a reader at %s cannot read at %s", r.pos.LSN, at)
	}
	if slru, ok := (pg.PageKey{RelFork: fork}).SLRU(); ok {
		return readSLRU(first, dst, func(number uint32) ([]byte, error) {
			return r.client.slruSegment(ctx, r.pos, anyOutage, slru, number)
		})
	}
	blocks := make([]pg.BlockNumber, len(dst)/pg.BlockSize)
	for i := range blocks {
		blocks[i] = first + uint32(i)
	}
	return r.ReadPages(ctx, fork, blocks, dst, nil)
}

// ReadPages reads any blocks of a relation fork. If accept is not nil, a replica whose page it rejects counts as
// damaged, and the others are asked. accept may be called concurrently, and must not modify the page.
func (r *Reader) ReadPages(ctx context.Context, fork pg.RelFork, blocks []pg.BlockNumber, dst []byte, accept func(page []byte) bool) error {
	_, err := r.client.pages(ctx, anyOutage, query{at: r.pos, rel: fork, blocks: blocks, dst: dst, accept: accept})
	return err
}

// Cluster implements datadir.HintSource. Configuration files are left out.
func (r *Reader) Cluster(ctx context.Context, at pg.LSN) (*datadir.Cluster, error) {
	st, err := r.client.stateAt(ctx, Position{Branch: r.pos.Branch, LSN: at}, anyOutage, false)
	if err != nil {
		return nil, err
	}
	return &st.Cluster, nil
}

// readSLRU copies pages out of their segments; pages past a segment's end are zero.
func readSLRU(first uint32, dst []byte, segment func(number uint32) ([]byte, error)) error {
	clear(dst)
	for len(dst) > 0 {
		b, err := segment(first / pg.SLRUPagesPerSegment)
		if err != nil {
			return err
		}
		offset := int(first%pg.SLRUPagesPerSegment) * pg.BlockSize
		n := min(len(dst), pg.SLRUPagesPerSegment*pg.BlockSize-offset)
		copy(dst[:n], b[min(offset, len(b)):])
		first, dst = first+uint32(n/pg.BlockSize), dst[n:]
	}
	return nil
}

// segment fetches an SLRU segment; the last one of each SLRU is kept, as its pages are read one after another.
func (s *Snapshot) segment(ctx context.Context, key slruSegment) ([]byte, error) {
	if err := s.fetching.LockContext(ctx); err != nil {
		return nil, errQueued(err)
	}
	defer s.fetching.Unlock()
	if b, ok := s.segments[key]; ok {
		return b, nil
	}
	b, err := s.fetchSegment(ctx, key)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(s.segments, func(k slruSegment, _ []byte) bool { return k.slru == key.slru })
	s.segments[key] = b
	return b, nil
}

func (s *Snapshot) fetchSegment(ctx context.Context, key slruSegment) ([]byte, error) {
	b, err := s.client.slruSegment(ctx, s.pos, snapshotOutage, key.slru, key.number)
	if err := s.unlessMoved(err); err != nil {
		return nil, err
	}
	if len(b)%pg.BlockSize != 0 {
		return nil, Errorf(Internal, "segment %s of %s has %d bytes", pg.SLRUSegmentName(key.number), key.slru, len(b))
	}
	return b, nil
}

// Damaged implements datadir.Source. It reports the damage known to the nodes and any that Scan found.
func (s *Snapshot) Damaged(_ context.Context, at pg.LSN, fn func(datadir.Damage) error) error {
	if err := s.own(at); err != nil {
		return err
	}
	for _, d := range s.state.Damage {
		err := fmt.Errorf("block %d: %s (since %s)", d.Key.Block, d.Reason, d.Since)
		if err := fn(datadir.Damage{RelFork: d.Key.RelFork, Block: d.Key.Block, Err: err}); err != nil {
			return err
		}
	}
	s.mu.Lock()
	found := s.found
	s.mu.Unlock()
	for _, d := range found {
		if err := fn(d); err != nil {
			return err
		}
	}
	return nil
}

// Blocks implements datadir.Catalogs.
func (s *Snapshot) Blocks(ctx context.Context, fork pg.RelFork, at pg.LSN) (pg.BlockNumber, error) {
	if err := s.own(at); err != nil {
		return 0, err
	}
	n, _, err := s.client.RelSize(ctx, s.pos, fork)
	return n, s.unlessMoved(err)
}
