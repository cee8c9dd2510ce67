package pageapi

import (
	"bytes"
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal"
)

// probeWait is how long a node may take to show that it is running before a WAL file is fetched without it.
const probeWait = 5 * time.Second

// WALFile writes to w what FetchWAL returns, unless that fails.
func (c *Client) WALFile(ctx context.Context, branch uint32, name string, w io.Writer) error {
	content, err := c.FetchWAL(ctx, branch, name)
	if err == nil {
		_, err = w.Write(content.Data)
	}
	return err
}

// WALContent is a WAL file as the nodes have it.
type WALContent struct {
	Data []byte
	// Abandoned counts the bytes at the end of a segment that lie beyond a fork of main's ancestry. It is 0 if a
	// lineage was specified.
	Abandoned int
	// Unconfirmed counts the bytes at the end of a segment that a failover of "everpage primary" might discard, because no majority
	// is known to have them. It is 0 if a lineage was specified.
	Unconfirmed int
}

// FetchWAL returns what a WAL archive would have under a name: a segment, or a timeline's history. An unfinished
// segment comes from the node that has most of it, padded with zeros.
//
// A NotFound error means that there is no such WAL yet, according to all nodes or to one that streams from the primary.
// After any other error more WAL may exist; what the reachable nodes have, if anything, is then returned with the
// error.
func (c *Client) FetchWAL(ctx context.Context, branch uint32, name string) (WALContent, error) {
	if name == wal.HistoryName(1) { // PostgreSQL asks for it at every promotion
		return WALContent{}, Errorf(NotFound, "timeline 1 has no history file")
	}
	short, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	if _, err := c.Map(short); err != nil { // it names all nodes
		return WALContent{}, err
	}
	nodes, err := c.seedNodes()
	if err != nil {
		return WALContent{}, err
	}
	ctx, cancel = context.WithCancel(ctx)
	defer cancel()
	probes := probeAll(ctx, c, nodes)
	s := walSearch{name: name}
	for range nodes {
		p := <-probes
		if p.err != nil {
			s.unreachable = append(s.unreachable, p.err)
			continue
		}
		content, certain, err := readWALFile(ctx, p.n, branch, name)
		s.add(p.n, content, certain, err)
		if s.finished && s.unconfirmed == 0 {
			break
		}
	}
	return WALContent{Data: s.best, Abandoned: s.abandoned, Unconfirmed: s.unconfirmed}, s.err()
}

type probed struct {
	n   *node
	err error
}

// probeAll delivers one result for each node, in the order in which they answer.
func probeAll(ctx context.Context, c *Client, nodes []*node) <-chan probed {
	results := make(chan probed, len(nodes))
	for _, n := range nodes {
		started := c.goAsync(func() {
			ctx, cancel := context.WithTimeout(ctx, probeWait)
			defer cancel()
			_, err := c.fetchMap(ctx, n)
			results <- probed{n, err}
		})
		if !started {
			results <- probed{n, errClosed}
		}
	}
	return results
}

// readWALFile reads a file from one node. certain reports that the node knows of no other that may be far ahead of it.
func readWALFile(ctx context.Context, n *node, branch uint32, name string) (content WALContent, certain bool, err error) {
	s, err := pb.NewAdminServiceClient(n.conn).ReadWALFile(ctx, &pb.ReadWALFileRequest{Branch: branch, Name: name})
	for err == nil {
		var m *pb.ReadWALFileResponse
		if m, err = s.Recv(); err == nil {
			content = WALContent{Data: append(content.Data, m.Data...), Abandoned: int(m.AbandonedBytes), Unconfirmed: int(m.UnconfirmedBytes)}
			certain = m.EndLsn == 0
		}
	}
	if errors.Is(err, io.EOF) {
		return content, certain, nil
	}
	return WALContent{}, status.Code(err) == codes.NotFound, err
}

// walSearch combines the nodes' answers about one file.
type walSearch struct {
	name        string
	best        []byte
	used        int // length of best without its padding
	abandoned   int
	unconfirmed int  // the least that a node with the file has reported
	finished    bool // nothing can be added to best
	certain     bool

	missing     error   // of a node that has not received the file yet
	removed     []error // of nodes that should have the file and cannot read it
	unreachable []error
}

func (s *walSearch) add(n *node, answer WALContent, certain bool, err error) {
	content := answer.Data
	s.abandoned = max(s.abandoned, min(answer.Abandoned, len(content)))
	s.certain = s.certain || certain
	switch status.Code(err) {
	case codes.OK:
		if s.best == nil || answer.Unconfirmed < s.unconfirmed {
			s.unconfirmed = answer.Unconfirmed
		}
		if used := len(bytes.TrimRight(content, "\x00")); used > s.used {
			_, notHistory := wal.ParseHistoryName(s.name)
			s.best, s.used, s.finished = content, used, notHistory == nil || wal.MeasureSegment(s.name, content).Finished
		}
	case codes.NotFound, codes.OutOfRange:
		s.missing = fromGRPC(n.address, err)
	case codes.FailedPrecondition:
		s.removed = append(s.removed, fromGRPC(n.address, err))
	default:
		s.unreachable = append(s.unreachable, fromGRPC(n.address, err))
	}
}

func (s *walSearch) err() error {
	switch {
	case s.finished, s.best != nil && (s.certain || len(s.unreachable) == 0):
		return nil
	case s.best == nil && len(s.removed) > 0 && !s.certain && len(s.unreachable) == 0:
		return &Error{OutOfWindow, s.removed[0]}
	case s.best == nil && len(s.removed) > 0 && !s.certain:
		return Errorf(Unavailable, "%w; some nodes could not be reached: %w", s.removed[0], errors.Join(s.unreachable...))
	case !s.certain && len(s.unreachable) > 0:
		return Errorf(Unavailable, "an unreachable node may have more of %s: %w", s.name, errors.Join(s.unreachable...))
	case s.missing != nil:
		return &Error{NotFound, s.missing}
	}
	return Errorf(NotFound, "%s contains no WAL yet", s.name)
}
