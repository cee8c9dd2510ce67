package peer

import (
	"context"
	"io"

	"everpage/cluster/placement"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// LacksWAL reports whether a request for WAL failed because the peer has trimmed it, or has no open spool of its
// lineage.
func LacksWAL(err error) bool {
	code := pageapi.CodeOf(err)
	return code == pageapi.OutOfWindow || code == pageapi.NotFound
}

// ProbeShard fails unless a peer can send a complete copy of a shard that reaches an LSN.
func (p *Peers) ProbeShard(ctx context.Context, address string, branch uint32, shard placement.Shard, upTo pg.LSN) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	layer, err := p.Layer(ctx, address, branch, placement.Place{Shard: shard}, 0, upTo)
	if err != nil {
		return err
	}
	_, err = io.CopyN(io.Discard, layer, 1) // the peer checks its coverage before it sends anything
	return err
}
