package pageapi

import (
	"context"
	"errors"
	"io"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Line describes the WAL of a lineage for a reader.
type Line struct {
	Branch  uint32
	Control pg.ControlFile
	History wal.History
	End     pg.LSN // end of the readable WAL
}

// SegmentSize returns the WAL segment size.
func (l *Line) SegmentSize() wal.SegmentSize { return wal.SegmentSize(l.Control.WALSegmentSize) }

// TimelineOfState returns the oldest timeline that has the state at a position.
func (l *Line) TimelineOfState(at pg.LSN) pg.TimelineID {
	return l.History.TimelineOfState(at, l.SegmentSize())
}

// Line describes the WAL up to a position.
func (c *Client) Line(ctx context.Context, at Position) (*Line, error) {
	st, err := c.State(ctx, at)
	if err != nil {
		return nil, err
	}
	history, err := wal.ParseHistory(st.Cluster.Control.Copy.Timeline, st.TimelineHistory)
	return &Line{st.Branch, st.Cluster.Control, history, st.LSN}, err
}

// ReadWAL passes fn the available WAL from at onward, within the segment and timeline of at. It uses the first node
// that has any. next is the end of the WAL delivered, or at if no node has more.
func (c *Client) ReadWAL(ctx context.Context, l *Line, at pg.LSN, fn func(at pg.LSN, piece []byte) error) (next pg.LSN, err error) {
	return c.readLine(ctx, l, l.request(at), fn)
}

func (l *Line) request(at pg.LSN) *pb.ReadWALFileRequest {
	segment := wal.Segment{Timeline: l.History.TimelineAt(at), Number: l.SegmentSize().Number(at)}
	return &pb.ReadWALFileRequest{Branch: l.Branch, Name: segment.Name(l.SegmentSize()), FromLsn: uint64(at)}
}

func (c *Client) readLine(ctx context.Context, l *Line, req *pb.ReadWALFileRequest, fn func(at pg.LSN, piece []byte) error) (pg.LSN, error) {
	at := pg.LSN(req.FromLsn)
	nodes, err := c.seedNodes()
	if err != nil {
		return at, err
	}
	// A node has the timeline as far as any branch went on it, which may be beyond the point where this line left it.
	_, until, _ := l.History.Range(l.History.TimelineAt(at))
	var errs []error
	for _, n := range nodes {
		next, err := readWAL(ctx, n, req, until, fn)
		if next > at || err == nil {
			return next, err
		}
		if CodeOf(err) != NotFound && CodeOf(err) != OutOfWindow { // which say that there is none yet
			errs = append(errs, err)
		}
	}
	if len(errs) > 0 {
		return at, worst(errs)
	}
	return at, nil
}

// readWAL reads from one node, and not beyond until, if that is set.
func readWAL(ctx context.Context, n *node, req *pb.ReadWALFileRequest, until pg.LSN, fn func(pg.LSN, []byte) error) (next pg.LSN, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	next = pg.LSN(req.FromLsn)
	s, err := pb.NewAdminServiceClient(n.conn).ReadWALFile(ctx, req)
	for err == nil {
		var m *pb.ReadWALFileResponse
		if m, err = s.Recv(); err != nil {
			break
		}
		if pg.LSN(m.AtLsn) != next {
			return next, Errorf(Unavailable, "node %s has sent other WAL than that at %s", n.address, next)
		}
		piece := m.Data
		if until != 0 {
			piece = piece[:min(pg.LSN(len(piece)), until-next)]
		}
		if err := fn(next, piece); err != nil {
			return next, err
		}
		if next += pg.LSN(len(piece)); next == until {
			return next, nil
		}
	}
	if errors.Is(err, io.EOF) {
		return next, nil
	}
	return next, fromGRPC(n.address, err)
}

// walPause is how long one who has read all WAL waits until more is looked for.
const walPause = 100 * time.Millisecond

// lineFresh is how long FollowWAL relies on the history of a branch.
const lineFresh = time.Second

// FollowWAL passes fn the WAL of a timeline from at onward as it arrives, until ctx is done or the timeline ends. In
// the latter case it returns the switch point and the next timeline.
func (c *Client) FollowWAL(
	ctx context.Context, tli pg.TimelineID, at pg.LSN, fn func(at pg.LSN, piece []byte) error,
) (left pg.LSN, next pg.TimelineID, err error) {
	line, err := c.Line(ctx, Position{})
	if err != nil {
		return 0, 0, err
	}
	read := time.Now()
	for {
		if !line.History.ContainsBranch(tli, at) {
			return 0, 0, Errorf(NotFound, "timeline %d has no WAL at %s in the attached primary's history, which is on timeline %d", tli, at, line.History.Timeline)
		}
		left, next, over := line.History.SwitchFrom(tli)
		if over && at >= left {
			return left, next, nil
		}
		before := at
		req := line.request(at)
		req.Confirmed = true // a standby with any other could follow no successor
		at, err = c.readLine(ctx, line, req, fn)
		if CodeOf(err) == Unavailable && ctx.Err() == nil { // a node may restart
			err = nil
		}
		if err != nil {
			return 0, 0, err
		}
		if at > before {
			continue
		}
		if err := retry.Sleep(ctx, walPause); err != nil {
			return 0, 0, err
		}
		// A line that was read at the fork has the new branch, but still the old timeline. So it is read again
		// whenever the cluster has moved on, not only when the branch changes.
		if now, err := c.newest(ctx, 0); err == nil && (now.Branch != line.Branch || (now.LSN != line.End && time.Since(read) > lineFresh)) {
			if newer, err := c.Line(ctx, now); err == nil { // else the next round tries again
				if newer.Control.SystemID != line.Control.SystemID {
					return 0, 0, Errorf(NotFound, "the cluster is now attached to another database system (%d)", newer.Control.SystemID)
				}
				line, read = newer, time.Now()
			}
		}
	}
}

// walSource reads the WAL of a line as its nodes have it.
type walSource struct {
	ctx    context.Context
	client *Client
	line   *Line
	at     pg.LSN
	ahead  []byte // the WAL from at on
}

const walAhead = 4 << 20

// errAhead ends the reading of a segment of which enough is known.
var errAhead = errors.New("enough was read")

// ReadWAL implements wal.Source.
func (s *walSource) ReadWAL(p []byte, at pg.LSN) (int, error) {
	if at < s.at || at >= s.at+pg.LSN(len(s.ahead)) {
		s.at, s.ahead = at, s.ahead[:0]
		_, err := s.client.ReadWAL(s.ctx, s.line, at, func(_ pg.LSN, piece []byte) error {
			if s.ahead = append(s.ahead, piece...); len(s.ahead) >= walAhead {
				return errAhead
			}
			return nil
		})
		if err != nil && !errors.Is(err, errAhead) {
			return 0, err
		}
		if len(s.ahead) == 0 {
			return 0, &wal.EndError{LSN: at, Reason: "no node has more WAL"}
		}
	}
	return copy(p, s.ahead[at-s.at:]), nil
}

// Records returns a reader for the records between from and l.End.
func (c *Client) Records(ctx context.Context, l *Line, from pg.LSN) (*wal.Reader, error) {
	r, err := wal.NewReader(&walSource{ctx: ctx, client: c, line: l}, wal.ReaderOptions{SegmentSize: l.SegmentSize(), Major: l.Control.Major, SystemID: l.Control.SystemID, History: &l.History, End: l.End})
	if err != nil {
		return nil, err
	}
	r.Find(from)
	return r, nil
}
