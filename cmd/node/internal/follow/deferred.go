package follow

import (
	"context"
	"errors"

	"everpage/cmd/node/internal/slotkeeper"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// checkDeferred keeps a cluster that was recovered from a copy away from a server that the original cluster still follows.
// Both use the same names for their slots.
func (a *Attacher) checkDeferred(ctx context.Context, conninfo string, kind pg.ServerKind, server stream.Server) error {
	deferred := a.cluster.State().Follow.Deferred
	if deferred == nil || kind == pg.KindReplay {
		return nil
	}
	via := stream.Connector{Network: a.opt.Connector.Network} // without the filter: the server is not followed yet
	id := stream.ServerIdentity{SystemID: server.SystemID, Timeline: server.Timeline, Kind: kind}
	err := slotkeeper.CheckUnused(ctx, via, conninfo, id, a.opt.SlotOwner, deferred.Slots)
	switch {
	case errors.Is(err, slotkeeper.ErrInUse):
		return StateErrorf("this cluster was recovered from a copy, and %v; stop the nodes of that cluster first, "+
			"or if they have just failed, wait for the server's wal_sender_timeout", err)
	case err != nil:
		return StateErrorf("this cluster was recovered from a copy, and needs an SQL connection to check that no other nodes stream from the server: %v", err)
	}
	return nil
}
