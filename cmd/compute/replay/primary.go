package replay

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"everpage/cmd/internal/restorecmd"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// primary is the production server. It decides the timeline, and supplies the WAL that the archive lacks. It is read
// over short replication connections, without a slot.
type primary struct {
	conninfo string
	systemID uint64
	history  wal.History
	// end is how far its WAL is read. It is 0 until WAL is first needed, and then fixed, or a busy server would have no end.
	end pg.LSN
}

func openPrimary(ctx context.Context, conninfo string) (*primary, error) {
	p := &primary{conninfo: conninfo}
	c, server, err := p.connect(ctx)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	p.systemID = server.SystemID
	p.history, err = stream.TimelineHistory(ctx, c, server.Timeline)
	return p, err
}

func (p *primary) connect(ctx context.Context) (*stream.Conn, stream.Server, error) {
	c, err := stream.Connect(ctx, p.conninfo, stream.Replication, "everpage import")
	if refused, ok := errors.AsType[*stream.ConnectError](err); ok && refused.Kind == stream.ErrPassword { // its hint is for nodes
		refused.Hint = "specify the role's password in the connection string, or in your PGPASSWORD or .pgpass"
	}
	if err != nil {
		return nil, stream.Server{}, err
	}
	server, err := stream.IdentifySystem(ctx, c)
	if err == nil {
		err = p.check(server)
	}
	if err != nil {
		c.Close()
		return nil, stream.Server{}, err
	}
	return c, server, nil
}

func (p *primary) check(server stream.Server) error {
	switch {
	case server.InRecovery:
		return errors.New("the server is a standby")
	case p.systemID == 0: // the first connection
	case server.SystemID != p.systemID || server.Timeline != p.history.Timeline:
		return errors.New("another server has taken its place: run the command again")
	}
	return nil
}

// historyOf returns the history of the primary's timeline or of an ancestor.
func (p *primary) historyOf(tli pg.TimelineID) (wal.History, bool) {
	i := slices.IndexFunc(p.history.Parents, func(e wal.HistoryEntry) bool { return e.Timeline == tli })
	if i < 0 {
		return p.history, tli == p.history.Timeline
	}
	return wal.History{Timeline: tli, Parents: p.history.Parents[:i]}, true
}

// copySegment writes as much of a segment as the primary has. It returns restorecmd.ErrMissing if that is nothing.
func (p *primary) copySegment(ctx context.Context, g wal.Segment, size wal.SegmentSize, out *os.File) error {
	c, server, err := p.connect(ctx)
	if err != nil {
		return &PrimaryError{err}
	}
	defer c.Close()
	if p.end == 0 {
		p.end = server.Position
	}
	from := size.Start(g.Number)
	to := min(size.Start(g.Number+1), p.end)
	if left, _, ok := p.history.SwitchFrom(g.Timeline); ok {
		to = min(to, left)
	}
	if from >= to {
		return restorecmd.ErrMissing
	}
	err = stream.CopyWAL(ctx, c, g.Timeline, from, to, out)
	if errors.Is(err, stream.ErrWALRemoved) {
		return restorecmd.ErrMissing
	}
	if err != nil {
		return &PrimaryError{err}
	}
	return nil
}

// findHole returns a *HoleError if the primary has WAL after a segment that could not be read to its end.
func (p *primary) findHole(g wal.Segment, size wal.SegmentSize) error {
	if size.Number(p.end) > g.Number {
		return &HoleError{g.Name(size), fmt.Sprintf("the primary's WAL at %s", p.end)}
	}
	return nil
}
