package pageapi

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"everpage/cluster/placement"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Commit is the commit record of a top-level transaction.
type Commit struct {
	XID        pg.TransactionID
	Start, End pg.LSN
	Time       pg.Timestamp
}

// The layout and bounds of the messages; see page.proto.
const (
	packedRun    = 5
	packedCommit = 4
	maxFiles     = 8192 // in one request
	maxXIDs      = 65536
)

// searchesAtOnce bounds the requests that one call of ChangedBlocks has under way.
const searchesAtOnce = 8

// ChangedBlocks lists the main-fork blocks that have a version in (after, at.LSN], of the given files or, if files is
// nil, of all. It also lists those that got other contents without a version: by a database copy, or by being truncated
// and added again. It may list more blocks, never fewer. Listed blocks need not exist at either end of the range, and
// blocks that were only truncated or dropped are not listed: compare the sizes of the file for those.
//
// fn is called once for each file with changes, in the order of the files' locators, with ascending block numbers, and
// only after the whole answer has arrived. The error is OutOfWindow if after is older than the retained history.
func (c *Client) ChangedBlocks(ctx context.Context, at Position, after pg.LSN, files []pg.RelFileLocator, fn func(pg.RelFileLocator, []pg.BlockNumber) error) error {
	batches := slices.Collect(slices.Chunk(files, maxFiles))
	if files == nil {
		batches = append(batches, nil)
	}
	var s *blockSearch
	err := c.retryCall(ctx, at, noOutage, func(at Position) (err error) {
		if at.LSN == 0 { // all requests must be about one LSN
			if at, err = c.newest(ctx, at.Branch); err != nil {
				return err
			}
		}
		s = &blockSearch{client: c, at: at, after: after, runs: map[pg.RelFileLocator][]blockRun{}}
		for _, batch := range batches {
			if err := s.search(ctx, batch); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, file := range slices.SortedFunc(maps.Keys(s.runs), pg.RelFileLocator.Compare) {
		if err := fn(file, expandRuns(s.runs[file])); err != nil {
			return err
		}
	}
	return nil
}

// blockSearch collects the answers of all nodes. Since a superset is allowed, it keeps what failed attempts listed.
type blockSearch struct {
	client *Client
	at     Position
	after  pg.LSN

	mu   sync.Mutex
	runs map[pg.RelFileLocator][]blockRun
}

type blockRun struct{ first, n uint32 }

func expandRuns(runs []blockRun) (blocks []pg.BlockNumber) {
	slices.SortFunc(runs, func(a, b blockRun) int { return cmp.Compare(a.first, b.first) })
	next := pg.BlockNumber(0)
	for _, r := range runs {
		for next = max(next, r.first); next < r.first+r.n; next++ {
			blocks = append(blocks, next)
		}
	}
	return blocks
}

// search asks for every shard and chunk of one shard map, and starts over with a newer map if some have moved. Only
// after a round in which no replica knew exactly does it accept whole chunks.
func (s *blockSearch) search(ctx context.Context, files []pg.RelFileLocator) error {
	c := s.client
	began := time.Since(c.created)
	var policy chunkPolicy
	for wholeChunks := false; ; {
		m := c.shardMap.Load()
		var g errgroup.Group
		g.SetLimit(searchesAtOnce)
		for _, group := range replicaGroups(m) {
			g.Go(func() error { return s.ask(ctx, m, group, files, wholeChunks) })
		}
		err := g.Wait()
		if err == nil {
			return nil
		}
		d := policy.decideOwners(classify(err), c.situation(ctx, began, &route{shardMap: m}))
		if d.action != refreshMap {
			return d.err
		}
		newer, mapErr := c.newerMap(ctx)
		if mapErr != nil || (newer == m && retry.Sleep(ctx, d.pause) != nil) {
			return d.err
		}
		wholeChunks = wholeChunks || (newer == m && CodeOf(err) == WrongOwner)
	}
}

// replicaGroup is what one set of nodes stores.
type replicaGroup struct {
	replicas         []int
	shards           []uint32
	excluded, chunks []*pb.ChunkID
}

// replicaGroups partitions all chunks by their replicas.
func replicaGroups(m *placement.Map) map[string]*replicaGroup {
	groups := map[string]*replicaGroup{}
	groupOf := func(replicas []int) *replicaGroup {
		key := fmt.Sprint(slices.Sorted(slices.Values(replicas)))
		if groups[key] == nil {
			groups[key] = &replicaGroup{replicas: replicas}
		}
		return groups[key]
	}
	for shard, replicas := range m.Replicas {
		g := groupOf(replicas)
		g.shards = append(g.shards, uint32(shard))
	}
	for _, own := range m.Chunks {
		from, to := groupOf(m.Replicas[placement.ShardOf(own.Chunk, uint32(len(m.Replicas)))]), groupOf(own.Replicas)
		if from != to {
			id := &pb.ChunkID{Rel: RelToWire(own.Chunk.RelFork), Segment: own.Chunk.Segment}
			from.excluded, to.chunks = append(from.excluded, id), append(to.chunks, id)
		}
	}
	return groups
}

// ask gets the answer for a group from the first of its replicas that has it.
func (s *blockSearch) ask(ctx context.Context, m *placement.Map, g *replicaGroup, files []pg.RelFileLocator, wholeChunks bool) error {
	if len(g.replicas) == 0 {
		return Errorf(Unavailable, "some shards have no node in the shard map of epoch %d", m.Epoch)
	}
	var addresses []string
	for _, i := range g.replicas {
		addresses = append(addresses, m.Nodes[i].Address)
	}
	nodes, err := s.client.ordered(addresses, s.at, MaxBatch)
	if err != nil {
		return err
	}
	l := listing[pb.ListChangedBlocksResponse, *pb.ListChangedBlocksResponse]{
		method: "ListChangedBlocks",
		request: func() proto.Message {
			req := &pb.ListChangedBlocksRequest{
				At: positionToWire(s.at), AfterLsn: uint64(s.after), TimeoutMs: timeoutMS(ctx),
				Shards: g.shards, Excluded: g.excluded, Chunks: g.chunks, WholeChunks: wholeChunks,
			}
			for _, file := range files {
				req.Files = append(req.Files, RelToWire(pg.RelFork{RelFileLocator: file}))
			}
			return req
		},
		open: func(ctx context.Context, n *node, req proto.Message) (grpc.ServerStreamingClient[pb.ListChangedBlocksResponse], error) {
			return n.pages.ListChangedBlocks(ctx, req.(*pb.ListChangedBlocksRequest))
		},
		begin: func() {},
		each:  s.add,
	}
	return l.run(ctx, s.client, nodes)
}

func (s *blockSearch) add(m *pb.ListChangedBlocksResponse) error {
	if len(m.Runs)%packedRun != 0 {
		return Errorf(Corrupt, "the list of changed blocks ends in the middle of an entry")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for r := range slices.Chunk(m.Runs, packedRun) {
		file := pg.RelFileLocator{Spc: r[0], DB: r[1], Rel: r[2]}
		s.runs[file] = append(s.runs[file], blockRun{r[3], r[4]})
	}
	return nil
}

// Commits calls fn for each commit whose record ends in (after, at.LSN], in WAL order. Aborts are left out. An error
// means that the list is incomplete; it is OutOfWindow if after is older than the retained history.
func (c *Client) Commits(ctx context.Context, at Position, after pg.LSN, fn func(Commit) error) error {
	return c.retryCall(ctx, at, noOutage, func(at Position) error {
		return listCommits(ctx, c, &at, after, nil, fn)
	})
}

// CommitsOf finds the newest commit at or before a position of each of the given transactions. Those that aborted, are
// still running, committed before the retained history, or are subtransactions have no entry.
func (c *Client) CommitsOf(ctx context.Context, at Position, xids []pg.TransactionID) (map[pg.TransactionID]Commit, error) {
	xids = slices.Compact(slices.Sorted(slices.Values(xids)))
	commits := map[pg.TransactionID]Commit{}
	err := c.retryCall(ctx, at, noOutage, func(at Position) error {
		clear(commits)
		for batch := range slices.Chunk(xids, maxXIDs) {
			err := listCommits(ctx, c, &at, 0, batch, func(commit Commit) error {
				commits[commit.XID] = commit
				return nil
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return commits, nil
}

// listCommits sets at.LSN to the one that was read. If a node fails, the next one continues where it stopped.
func listCommits(ctx context.Context, c *Client, at *Position, after pg.LSN, xids []pg.TransactionID, fn func(Commit) error) error {
	nodes, err := c.anyNodes(*at)
	if err != nil {
		return err
	}
	told := false
	l := listing[pb.ListCommitsResponse, *pb.ListCommitsResponse]{
		method: "ListCommits",
		request: func() proto.Message {
			return &pb.ListCommitsRequest{At: positionToWire(*at), AfterLsn: uint64(after), Xids: xids, TimeoutMs: timeoutMS(ctx)}
		},
		open: func(ctx context.Context, n *node, req proto.Message) (grpc.ServerStreamingClient[pb.ListCommitsResponse], error) {
			return n.pages.ListCommits(ctx, req.(*pb.ListCommitsRequest))
		},
		begin: func() {},
		each: func(m *pb.ListCommitsResponse) error {
			if len(m.Commits)%packedCommit != 0 {
				return Errorf(Corrupt, "the list of commits ends in the middle of an entry")
			}
			at.LSN = pg.LSN(m.Lsn)
			for e := range slices.Chunk(m.Commits, packedCommit) {
				commit := Commit{Start: pg.LSN(e[0]), End: pg.LSN(e[1]), XID: pg.TransactionID(e[2]), Time: pg.Timestamp(e[3])}
				after, told = commit.End, true
				if err := fn(commit); err != nil {
					return err
				}
			}
			return nil
		},
	}
	err = l.run(ctx, c, nodes)
	return movedSince(told, err)
}
