package objectstore

import (
	"context"
	"time"

	"everpage/wal/pg"
)

// RecordSetback puts the position of the latest setback of the primary's clock into the root, or 0 if there is none. A
// restore stops reading WAL at its target, and would otherwise not know that a time occurs again later.
func (o *Objects) RecordSetback(ctx context.Context, at pg.LSN) error {
	o.setback.Store(uint64(at))
	if at == 0 || o.ReadOnly() || !o.cluster.IsLeader() || len(o.cluster.State().Manifests) == 0 {
		return nil
	}
	if root, _, _ := o.known.get(); root != nil && root.ClockSetback == at {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return o.WriteRoot(ctx)
}
