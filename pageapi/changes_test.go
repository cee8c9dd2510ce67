package pageapi

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// fakeChanges is a node on which the first block of each of testRel's 100 chunks has changed.
type fakeChanges struct {
	fakePages
	evicted bool          // it cannot get its old versions
	failing *atomic.Int32 // so many lists of commits break off
}

func (f *fakeChanges) ChangedBlocks(_ context.Context, _ Position, q BlockQuery, fn func(pg.RelFileLocator, pg.BlockNumber, uint32) error) error {
	n := uint32(1)
	if f.evicted {
		if n = 16; !q.WholeChunks {
			return Errorf(WrongOwner, "the versions are not here")
		}
	}
	for segment := range uint32(100) {
		if q.Wanted(placement.Chunk{RelFork: testRel, Segment: segment}) {
			if err := fn(testRel.RelFileLocator, segment*16, n); err != nil {
				return err
			}
		}
	}
	return nil
}

const fakeCommits = 3*partLength + 5

func (f *fakeChanges) Commits(_ context.Context, _ Position, after pg.LSN, _ []pg.TransactionID, fn func(Commit) error) error {
	for end := after + 1; end <= fakeCommits; end++ {
		if end == partLength+10 && f.failing != nil && f.failing.Add(-1) >= 0 {
			return Errorf(Corrupt, "the commit index is damaged")
		}
		if err := fn(Commit{XID: uint32(end), End: end}); err != nil {
			return err
		}
	}
	return nil
}

// clientOfChanges serves nodes that all have every shard, and connects to them.
func clientOfChanges(t *testing.T, nodes ...*fakeChanges) *Client {
	m := &placement.Map{Epoch: 1, SegmentBlocks: 16, Replicas: make([][]int, 4)}
	for i, f := range nodes {
		l := listen(t, anyPort)
		m.Nodes = append(m.Nodes, placement.Node{Name: fmt.Sprint("n", i), Address: l.Addr().String()})
		for shard := range m.Replicas {
			m.Replicas[shard] = append(m.Replicas[shard], i)
		}
		f.shardMap.Store(m)
		f.readable.Store(fakeCommits)
		serveOn(t, l, NewServer(f), OpenOptions(t.Context(), nil))
	}
	return newTestClient(t, m.Nodes[0].Address)
}

func TestChangedBlocksPrefersAnExactAnswer(t *testing.T) {
	for name, test := range map[string]struct {
		nodes  []*fakeChanges
		blocks int
	}{
		"one replica has evicted": {[]*fakeChanges{{evicted: true}, {}}, 100},
		"all have evicted":        {[]*fakeChanges{{evicted: true}, {evicted: true}}, 1600},
		"the only node has":       {[]*fakeChanges{{evicted: true}}, 1600},
	} {
		var got []pg.BlockNumber
		err := clientOfChanges(t, test.nodes...).ChangedBlocks(t.Context(), Position{}, 100, nil, func(_ pg.RelFileLocator, blocks []pg.BlockNumber) error {
			got = append(got, blocks...)
			return nil
		})
		if len(got) != test.blocks || !slices.IsSorted(got) || err != nil {
			t.Errorf("%s: %d blocks, want %d: %v", name, len(got), test.blocks, err)
		}
	}
}

func TestCommitsContinueOnAnotherNode(t *testing.T) {
	var failing atomic.Int32
	failing.Store(1)
	last := pg.LSN(0)
	c := clientOfChanges(t, &fakeChanges{failing: &failing}, &fakeChanges{failing: &failing})
	err := c.Commits(t.Context(), Position{}, 0, func(commit Commit) error {
		if last++; commit.End != last {
			return fmt.Errorf("got the commit at %s, want that at %s", commit.End, last)
		}
		return nil
	})
	if err != nil || last != fakeCommits || failing.Load() > 0 {
		t.Errorf("listed up to %s: %v", last, err)
	}
}
