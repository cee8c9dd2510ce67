package peer

import (
	"context"
	"errors"
	"fmt"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"

	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal"
	"everpage/wal/pg"
)

// received reads a layer from the messages of a peer.
type received struct {
	address string
	next    func() ([]byte, error)
	buf     []byte
}

func receive[M interface{ GetData() []byte }](address string, recv func() (M, error)) io.Reader {
	return &received{address: address, next: func() ([]byte, error) {
		m, err := recv()
		return m.GetData(), err
	}}
}

func (r *received) Read(p []byte) (int, error) {
	for len(r.buf) == 0 {
		b, err := r.next()
		if errors.Is(err, io.EOF) {
			return 0, io.EOF
		}
		if err != nil {
			return 0, pageapi.CallError(r.address, err)
		}
		r.buf = b
	}
	n := copy(p, r.buf)
	r.buf = r.buf[n:]
	return n, nil
}

// Layer is the layer of a shard or chunk at a peer. It reaches hi, and need not answer reads below lo.
func (p *Peers) Layer(ctx context.Context, address string, branch uint32, of placement.Place, lo, hi pg.LSN) (io.Reader, error) {
	c, err := p.at(address)
	if err != nil {
		return nil, err
	}
	req := &pb.FetchLayerRequest{Branch: branch, Shard: uint32(of.Shard), Lo: uint64(lo), Hi: uint64(hi)}
	if of.Chunk != (placement.Chunk{}) {
		req.Rel, req.Segment = pageapi.RelToWire(of.Chunk.RelFork), of.Chunk.Segment
	}
	s, err := c.FetchLayer(ctx, req)
	if err != nil {
		return nil, pageapi.CallError(address, err)
	}
	return receive(address, s.Recv), nil
}

// Metadata is all that is small at a peer.
func (p *Peers) Metadata(ctx context.Context, address string, branch uint32) (io.Reader, error) {
	c, err := p.at(address)
	if err != nil {
		return nil, err
	}
	s, err := c.FetchSmall(ctx, &pb.FetchSmallRequest{Branch: branch})
	if err != nil {
		return nil, pageapi.CallError(address, err)
	}
	return receive(address, s.Recv), nil
}

// Versions are the versions that a page is made of at a peer; here is false where that node can't say anything of it.
func (p *Peers) Versions(ctx context.Context, address string, branch uint32, key pg.PageKey, at pg.LSN) (list []chunk.PageVersion, here bool, err error) {
	c, err := p.at(address)
	if err != nil {
		return nil, false, err
	}
	r, err := c.FetchVersions(ctx, &pb.FetchVersionsRequest{Branch: branch, Rel: pageapi.RelToWire(key.RelFork), Block: key.Block, At: uint64(at)})
	if err != nil {
		return nil, false, pageapi.CallError(address, err)
	}
	list = make([]chunk.PageVersion, len(r.Versions))
	for i, v := range r.Versions {
		list[i] = chunk.PageVersion{LSN: pg.LSN(v.Lsn), Value: v.Value}
	}
	return list, r.Here, nil
}

// WAL is what a peer's spool has, piece by piece.
type WAL struct {
	stream  pb.NodeService_FetchWALClient
	address string
	follow  bool

	At      pg.LSN // of the piece that Next read
	Bytes   []byte // valid until the next call of Next
	Durable pg.LSN // the end of what the peer has
}

// WAL reads a timeline's WAL at a peer until ctx ends; with follow it goes on as that node gets more.
// A followed peer that stays silent may be idle or stuck, so the stream then ends without an error.
func (p *Peers) WAL(ctx context.Context, address string, branch uint32, tli pg.TimelineID, from pg.LSN, follow bool) (*WAL, error) {
	c, err := p.at(address)
	if err != nil {
		return nil, err
	}
	codec := &walCodec{CodecV2: encoding.GetCodecV2(proto.Name)}
	s, err := c.FetchWAL(ctx, &pb.FetchWALRequest{Branch: branch, Timeline: tli, From: uint64(from), Follow: follow}, grpc.ForceCodecV2(codec))
	if err != nil {
		return nil, pageapi.CallError(address, err)
	}
	return &WAL{stream: s, address: address, follow: follow}, nil
}

// Next reads a piece; more is false at the end.
func (w *WAL) Next() (more bool, err error) {
	m, err := w.stream.Recv()
	if errors.Is(err, io.EOF) || w.follow && errors.Is(err, errStalled) {
		return false, nil
	}
	if err != nil {
		return false, pageapi.CallError(w.address, err)
	}
	w.At, w.Bytes, w.Durable = pg.LSN(m.At), m.Wal, pg.LSN(m.Durable)
	return true, nil
}

// DemandWAL ends a peer's batches, as any request for the WAL that it has now does. It asks from beyond the end, so that
// nothing is sent which a stream brings too.
func (p *Peers) DemandWAL(ctx context.Context, address string, branch uint32, tli pg.TimelineID) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r, err := p.WAL(ctx, address, branch, tli, ^pg.LSN(0), false)
	if err != nil {
		return err
	}
	_, err = r.Next()
	return err
}

// OpenWAL opens a range of WAL on a peer, which must have all of it. The caller calls the returned function to close
// it.
func (p *Peers) OpenWAL(ctx context.Context, address string, branch uint32, tli pg.TimelineID, from, to pg.LSN) (wal.Source, func(), error) {
	ctx, cancel := context.WithCancel(ctx)
	r, err := p.WAL(ctx, address, branch, tli, from, false)
	if err != nil {
		cancel()
		return nil, nil, err
	}
	src := &walSource{r: r, address: address, at: from}
	err = src.more()
	if err == nil && src.r.Durable < to {
		err = fmt.Errorf("node %s has WAL only up to %s", address, src.r.Durable)
	}
	if err != nil {
		cancel()
		return nil, nil, err
	}
	return src, cancel, nil
}

// walSource reads a peer's WAL sequentially.
type walSource struct {
	r       *WAL
	address string
	at      pg.LSN
	buf     []byte
}

func (p *walSource) more() error {
	more, err := p.r.Next()
	switch {
	case err != nil:
		return err
	case !more:
		return fmt.Errorf("node %s: its WAL ends at %s", p.address, p.at)
	case p.r.At != p.at:
		return fmt.Errorf("node %s sent WAL starting at %s, but %s was requested", p.address, p.r.At, p.at)
	}
	p.buf = p.r.Bytes
	return nil
}

// ReadWAL implements wal.Source.
func (p *walSource) ReadWAL(b []byte, at pg.LSN) (int, error) {
	if at != p.at {
		return 0, fmt.Errorf("non-sequential read of WAL from node %s: requested %s, expected %s", p.address, at, p.at)
	}
	for len(p.buf) == 0 {
		if err := p.more(); err != nil {
			return 0, err
		}
	}
	n := copy(b, p.buf)
	p.buf, p.at = p.buf[n:], p.at+pg.LSN(n)
	return n, nil
}
