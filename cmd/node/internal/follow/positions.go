package follow

import (
	"cmp"
	"context"
	"slices"

	"everpage/cmd/node/internal/peer"
	"everpage/wal/pg"
)

// peerPosition is how far a peer has ingested a lineage.
type peerPosition struct {
	address  string
	readable pg.LSN
	starting bool // it may have WAL in a spool that it has not opened yet
}

// peerPositions lists for each lineage the peers that have it, the furthest first.
type peerPositions map[uint32][]peerPosition

// askPositions omits the peers that do not respond in time.
func (e env) askPositions(ctx context.Context) peerPositions {
	positions := peerPositions{}
	for id, progress := range e.peers.Progress(ctx, e.cluster) {
		for _, b := range progress.Branches {
			positions[b.Branch] = append(positions[b.Branch], peerPosition{
				address:  e.cluster.PageAddress(id),
				readable: pg.LSN(b.Readable),
				starting: progress.FollowState == stateConnecting && b.SpoolDurable == 0,
			})
		}
	}
	for _, list := range positions {
		slices.SortFunc(list, func(x, y peerPosition) int { return cmp.Compare(y.readable, x.readable) })
	}
	return positions
}

// beyond lists the peers that have ingested a lineage beyond an LSN.
func (p peerPositions) beyond(branch uint32, lsn pg.LSN) []peerPosition {
	return slices.DeleteFunc(slices.Clone(p[branch]), func(x peerPosition) bool { return x.readable <= lsn })
}

// reach reports whether any peer has ingested a lineage up to an LSN.
func (p peerPositions) reach(branch uint32, lsn pg.LSN) bool {
	return len(p[branch]) > 0 && p[branch][0].readable >= lsn
}

// furthestFirst returns the addresses of all peers, ordered by how much they have of a lineage.
func (e env) furthestFirst(ctx context.Context, branch uint32) (addresses []string) {
	for _, p := range e.askPositions(ctx)[branch] {
		addresses = append(addresses, p.address)
	}
	for _, address := range peer.Others(e.cluster) {
		if !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	return addresses
}
