package follow

import (
	"context"
	"errors"
	"fmt"

	"everpage/backup/archive"
	"everpage/cmd/node/internal/peer"
	"everpage/wal"
	"everpage/wal/pg"
)

// walFromPeers reads WAL out of other nodes' spools: all keep what the store lacks.
func (f *feed) walFromPeers(ctx context.Context, from, to pg.LSN) (wal.Source, func(), error) {
	others := peer.Others(f.cluster)
	if len(others) == 0 {
		return nil, nil, archive.ErrNowhere
	}
	var errs []error
	for _, address := range others {
		src, done, err := f.peerWAL(ctx, address, from, to)
		if err == nil {
			f.log.Info("archiving WAL received from another node", "from", from, "to", to, "of", address)
			return src, done, nil
		}
		errs = append(errs, err)
	}
	return nil, nil, fmt.Errorf("could not fetch it from any other node: %w", errors.Join(errs...))
}

// peerWAL begins to read at one node, which must have all of it.
func (f *feed) peerWAL(ctx context.Context, address string, from, to pg.LSN) (wal.Source, func(), error) {
	ctx, cancel := context.WithCancel(ctx)
	r, err := f.peers.WAL(ctx, address, f.st.Branch, f.st.Timeline, from, false)
	if err != nil {
		cancel()
		return nil, nil, err
	}
	src := &peerSource{r: r, address: address, at: from}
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

// peerSource is the WAL of a peer, which can only be read in order.
type peerSource struct {
	r       *peer.WAL
	address string
	at      pg.LSN
	buf     []byte
}

func (p *peerSource) more() error {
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
func (p *peerSource) ReadWAL(b []byte, at pg.LSN) (int, error) {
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
