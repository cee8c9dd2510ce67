package pageapi

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"time"

	"google.golang.org/grpc"

	"everpage/cluster/pki"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// MaxBatch is the maximum number of blocks in one request.
const MaxBatch = 256

// DefaultWait is how long a request without a timeout waits for its LSN to become readable.
const DefaultWait = 10 * time.Second

// Server implements the page service on top of [Pages]. Its gRPC server must be created with [ServerOptions].
type Server struct {
	pb.UnimplementedPageServiceServer
	pages   Pages
	cache   PageCache                                   // nil: pages does not implement it
	leases  Leases                                      // nil: there is nobody to ask
	cluster Cluster                                     // nil: the server tells no identity and no fingerprints
	route   func(pki.Identity, string) (*Server, error) // nil: there is one source
	source  string                                      // of pages, as cluster names it
	pool    pagePool

	acceptWAL func(context.Context, net.Conn, pki.Identity) // nil: it accepts none
}

// NewServer returns a server for p.
func NewServer(p Pages) *Server {
	cache, _ := p.(PageCache)
	return &Server{pages: p, cache: cache}
}

// WithLeases makes the server grant leases through l.
func (s *Server) WithLeases(l Leases) *Server {
	s.leases = l
	return s
}

// WithWAL makes the server pass each connection of package walproto to accept, which must extend its deadline.
func (s *Server) WithWAL(accept func(context.Context, net.Conn, pki.Identity)) *Server {
	s.acceptWAL = accept
	return s
}

// at resolves a request's position, waiting no longer than the request allows.
func (s *Server) at(ctx context.Context, at Position, timeoutMS uint32) (Position, error) {
	return s.pages.Position(ctx, at, waitOf(timeoutMS))
}

func waitOf(timeoutMS uint32) time.Duration {
	if timeoutMS == 0 {
		return DefaultWait
	}
	return time.Duration(timeoutMS) * time.Millisecond
}

// GetPages serves a stream of requests, responding in request order.
func (s *Server) GetPages(stream pb.PageService_GetPagesServer) error {
	return s.GetPagesOf("", stream)
}

// GetPagesOf is like GetPages for one source of a server that has several; see WithSources.
func (s *Server) GetPagesOf(source string, stream grpc.ServerStream) error {
	who := Caller(stream.Context())
	named, _ := NamedSource(stream.Context()) // whoever chose the source has refused several
	out := &pagesOut{pool: &s.pool, quota: streamOf(stream.Context())}
	var req pb.GetPagesRequest
	var answer pagesAnswer
	for {
		if err := stream.RecvMsg(&req); err != nil {
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		}
		rel, err := relFromWire(req.Rel)
		var of *Server
		if err == nil {
			of, err = s.serverOf(who, source) // it may start, stop or move while the stream is open
		}
		if err != nil {
			answer = pagesAnswer{status: statusOf(err)}
		} else {
			q := query{at: positionFromWire(req.At), rel: rel, blocks: req.Blocks, wait: waitOf(req.TimeoutMs), source: named}
			of.answer(stream.Context(), &q, &answer, out)
		}
		answer.id = req.Id
		if answer.pages != nil {
			out.send(answer.pages.Len())
		}
		err = stream.SendMsg(&answer)
		answer.drop()
		if err != nil {
			return err
		}
	}
}

// answer makes the answer to one query. Its pages are the caller's to drop.
func (s *Server) answer(ctx context.Context, q *query, a *pagesAnswer, out *pagesOut) {
	*a = pagesAnswer{blocks: q.blocks}
	if err := s.readPages(ctx, q, a, out); err != nil {
		a.drop()
		a.status, a.checksum = statusOf(err), 0
		if a.status.Code == WrongOwner {
			a.shardMap = s.mapToWire()
		}
	}
}

func (s *Server) readPages(ctx context.Context, q *query, a *pagesAnswer, out *pagesOut) error {
	if err := checkFork(q.rel); err != nil {
		return err
	}
	a.rel = q.rel
	if len(q.blocks) == 0 || len(q.blocks) > MaxBatch {
		return Errorf(Invalid, "a request must specify 1 to %d blocks, not %d", MaxBatch, len(q.blocks))
	}
	at, err := s.pages.Position(ctx, q.at, q.wait)
	a.readable = s.pages.Readable(q.at.Branch)
	if err != nil {
		return err
	}
	a.lsn = at.LSN
	if a.pages, err = out.take(ctx, len(q.blocks)*pg.BlockSize, q.wait); err != nil {
		return err
	}
	buf := a.pages.ReadOnlyData() // not yet
	if isScan(q.blocks) {
		err = s.pages.Scan(ctx, at, q.rel, q.blocks[0], buf)
	} else if scanner, ok := s.pages.(BlockScanner); ok && isDense(q.blocks) {
		err = scanner.ScanBlocks(ctx, at, q.rel, q.blocks, buf)
	} else {
		for i, b := range q.blocks {
			if err = s.pages.Page(ctx, at, pg.PageKey{RelFork: q.rel, Block: b}, buf[i*pg.BlockSize:(i+1)*pg.BlockSize]); err != nil {
				break
			}
		}
	}
	if err != nil {
		return err
	}
	a.checksum = s.checksum(q, at.LSN, buf)
	return nil
}

// readCached is readPages for a few blocks that are all in memory. It never waits; false means that readPages must do
// the work. Either way the pages of a are the caller's to drop.
func (s *Server) readCached(q *query, a *pagesAnswer, out *pagesOut) bool {
	if s.cache == nil || len(q.blocks) == 0 || checkFork(q.rel) != nil {
		return false
	}
	at, ok := s.cache.ReadablePosition(q.at)
	if !ok {
		return false
	}
	pages, err := out.take(context.Background(), len(q.blocks)*pg.BlockSize, 0)
	if err != nil {
		return false
	}
	a.pages, a.rel, a.lsn, a.readable = pages, q.rel, at.LSN, s.pages.Readable(q.at.Branch)
	buf := pages.ReadOnlyData()
	for i, b := range q.blocks {
		if !s.cache.CachedPage(at, pg.PageKey{RelFork: q.rel, Block: b}, buf[i*pg.BlockSize:(i+1)*pg.BlockSize]) {
			return false
		}
	}
	a.checksum = s.checksum(q, at.LSN, buf)
	return true
}

// checksum covers the source that the pages are of, not the one that the request names, so that the client notices a
// difference. A client that names none cannot know it.
func (s *Server) checksum(q *query, at pg.LSN, pages []byte) uint64 {
	source := ""
	if q.source != "" {
		source = s.source
	}
	return pagesChecksum(source, Position{Branch: q.at.Branch, LSN: at}, q.rel, q.blocks, pages)
}

// isScan tells whether somebody asks for blocks who reads the whole fork: they are consecutive, and not few.
func isScan(blocks []pg.BlockNumber) bool {
	for i, b := range blocks {
		if b != blocks[0]+pg.BlockNumber(i) {
			return false
		}
	}
	return len(blocks) > fewPages
}

// isDense reports whether ascending blocks make up at least half of their range, as after many random changes.
func isDense(blocks []pg.BlockNumber) bool {
	n := len(blocks)
	return n > fewPages && slices.IsSorted(blocks) && blocks[n-1] != pg.InvalidBlock && blocks[n-1]-blocks[0] < pg.BlockNumber(2*n)
}
