package pageapi

import (
	"context"
	"slices"
	"sync"
	"time"

	"everpage/cluster/placement"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Changes is the optional part of Pages that reports what happened in a range of WAL. Positions come from
// Pages.Position.
type Changes interface {
	// ChangedBlocks calls fn with runs of n changed blocks, in any order. See Client.ChangedBlocks for what they
	// include.
	ChangedBlocks(ctx context.Context, at Position, q BlockQuery, fn func(file pg.RelFileLocator, first pg.BlockNumber, n uint32) error) error
	// Commits calls fn for the commits that end in (after, at.LSN], in WAL order. Given xids, it is called only for the
	// newest commit of each, and after may be older than the retained history.
	Commits(ctx context.Context, at Position, after pg.LSN, xids []pg.TransactionID, fn func(Commit) error) error
}

// BlockQuery selects changed blocks.
type BlockQuery struct {
	After  pg.LSN
	Files  []pg.RelFileLocator // empty means all files
	Wanted func(placement.Chunk) bool
	// WholeChunks lists all blocks of an owned chunk whose versions are unavailable, instead of failing with
	// WrongOwner.
	WholeChunks bool
}

// changesAt resolves the position of a request about the range (after, at].
func changesAt(ctx context.Context, s *Server, at *pb.Position, after uint64, timeoutMS uint32) (Changes, Position, error) {
	changes, ok := s.pages.(Changes)
	if !ok {
		return nil, Position{}, Errorf(Invalid, "this node cannot list changes")
	}
	pos, err := s.at(ctx, positionFromWire(at), timeoutMS)
	if err == nil && pg.LSN(after) > pos.LSN {
		err = Errorf(Invalid, "the range starts at %s, after its end at %s", pg.LSN(after), pos.LSN)
	}
	return changes, pos, err
}

func blockQueryFromWire(req *pb.ListChangedBlocksRequest, shards int) (BlockQuery, error) {
	q := BlockQuery{After: pg.LSN(req.AfterLsn), WholeChunks: req.WholeChunks}
	if len(req.Files) > maxFiles {
		return q, Errorf(Invalid, "a request must specify at most %d files, not %d", maxFiles, len(req.Files))
	}
	for _, file := range req.Files {
		rel, err := relFromWire(file)
		if err != nil {
			return q, err
		}
		if rel.Fork != pg.MainFork {
			return q, Errorf(Invalid, "changed blocks can be listed only for main forks, not for %s", rel)
		}
		q.Files = append(q.Files, rel.RelFileLocator)
	}
	if len(req.Shards)+len(req.Chunks) == 0 {
		return q, Errorf(Invalid, "the request specifies neither shards nor chunks")
	}
	if len(req.Shards) > 0 && int(slices.Max(req.Shards)) >= shards {
		return q, Errorf(Invalid, "shard %d does not exist: there are %d shards", slices.Max(req.Shards), shards)
	}
	wantedShards, exceptions := make([]bool, shards), map[placement.Chunk]bool{}
	for _, shard := range req.Shards {
		wantedShards[shard] = true
	}
	for _, id := range req.Excluded {
		exceptions[ChunkFromWire(id.Rel, id.Segment)] = false
	}
	for _, id := range req.Chunks {
		exceptions[ChunkFromWire(id.Rel, id.Segment)] = true
	}
	q.Wanted = func(k placement.Chunk) bool {
		if wanted, ok := exceptions[k]; ok {
			return wanted
		}
		return wantedShards[placement.ShardOf(k, uint32(shards))]
	}
	return q, nil
}

// The memory that a request counts against its client's quota while it runs.
const (
	fileSearchBytes = 1 << 20 // for the blocks of named files: iterators, and the list of their chunks
	fullSearchBytes = 4 << 20 // for the blocks of all files
	commitListBytes = 4 << 20 // for a batch of the commit index, or the transactions to look up
)

// keepAlive calls send periodically until stop is called, so that a client does not take a long search for a dead node.
// An error of send ends the calls; the request's next message then fails too.
func keepAlive(send func() error) (stop func()) {
	done := make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		ticker := time.NewTicker(silence / 4)
		defer ticker.Stop()
		for {
			select {
			case <-done:
				return
			case <-ticker.C:
				if send() != nil {
					return
				}
			}
		}
	})
	return func() {
		close(done)
		running.Wait()
	}
}

// ListChangedBlocks streams the blocks that changed in a range of WAL.
func (s *Server) ListChangedBlocks(req *pb.ListChangedBlocksRequest, stream pb.PageService_ListChangedBlocksServer) error {
	changes, at, err := changesAt(stream.Context(), s, req.At, req.AfterLsn, req.TimeoutMs)
	if err != nil {
		return toGRPC(err)
	}
	q, err := blockQueryFromWire(req, len(s.pages.Map().Replicas))
	if err != nil {
		return toGRPC(err)
	}
	out := parts[pb.ListChangedBlocksResponse, *pb.ListChangedBlocksResponse]{method: "ListChangedBlocks", req: req, stream: stream}
	var sending retry.Mutex
	send := func(runs []uint32, last bool) error {
		sending.Lock()
		defer sending.Unlock()
		return out.send(&pb.ListChangedBlocksResponse{Lsn: uint64(at.LSN), Runs: runs, Last: last})
	}
	var runs []uint32
	memory := int64(fileSearchBytes)
	if len(q.Files) == 0 {
		memory = fullSearchBytes
	}
	stop := keepAlive(func() error { return send(nil, false) })
	release, err := Hold(stream.Context(), memory)
	if err != nil {
		stop()
		return err
	}
	defer release()
	err = changes.ChangedBlocks(stream.Context(), at, q, func(file pg.RelFileLocator, first pg.BlockNumber, n uint32) (err error) {
		if len(runs) > 0 {
			if r := runs[len(runs)-packedRun:]; r[0] == file.Spc && r[1] == file.DB && r[2] == file.Rel && r[3]+r[4] == first {
				r[4] += n
				return nil
			}
		}
		if len(runs) == partLength*packedRun {
			err, runs = send(runs, false), nil
		}
		runs = append(runs, file.Spc, file.DB, file.Rel, first, n)
		return err
	})
	stop()
	if err != nil {
		return toGRPC(err)
	}
	return send(runs, true)
}

// ListCommits streams the commits in a range of WAL.
func (s *Server) ListCommits(req *pb.ListCommitsRequest, stream pb.PageService_ListCommitsServer) error {
	if len(req.Xids) > maxXIDs {
		return toGRPC(Errorf(Invalid, "a request must specify at most %d transactions, not %d", maxXIDs, len(req.Xids)))
	}
	changes, at, err := changesAt(stream.Context(), s, req.At, req.AfterLsn, req.TimeoutMs)
	if err != nil {
		return toGRPC(err)
	}
	out := parts[pb.ListCommitsResponse, *pb.ListCommitsResponse]{method: "ListCommits", req: req, stream: stream}
	var sending retry.Mutex
	send := func(commits []uint64, last bool) error {
		sending.Lock()
		defer sending.Unlock()
		return out.send(&pb.ListCommitsResponse{Lsn: uint64(at.LSN), Commits: commits, Last: last})
	}
	var commits []uint64
	stop := keepAlive(func() error { return send(nil, false) })
	release, err := Hold(stream.Context(), commitListBytes)
	if err != nil {
		stop()
		return err
	}
	defer release()
	err = changes.Commits(stream.Context(), at, pg.LSN(req.AfterLsn), req.Xids, func(c Commit) (err error) {
		if commits = append(commits, uint64(c.Start), uint64(c.End), uint64(c.XID), uint64(c.Time)); len(commits) == partLength*packedCommit {
			err, commits = send(commits, false), nil
		}
		return err
	})
	stop()
	if err != nil {
		return toGRPC(err)
	}
	return send(commits, true)
}
