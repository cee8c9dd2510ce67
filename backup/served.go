package backup

import (
	"context"
	"fmt"
	"slices"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/wal/pg"
)

// Served returns the oldest reads that the base layers of some manifests, given by reference, can answer. They have no
// page that only other reads would need.
func Served(ctx context.Context, s store.Store, refs []string) (chunk.Served, error) {
	source := NewSource(s, nil)
	served := chunk.Served{From: ^pg.LSN(0)}
	for _, ref := range refs {
		m, err := ReadManifest(ctx, s, ref)
		if err != nil {
			return chunk.Served{}, err
		}
		if len(m.Layers) == 0 || m.Base.Written.IsZero() { // old releases kept the pages of dropped relations
			return chunk.Served{}, nil
		}
		base, err := source.open(m, m.Layers[0])
		if err != nil {
			return chunk.Served{}, fmt.Errorf("base layer of shard %d: %w", m.Shard, err)
		}
		served.From = min(served.From, base.Lo)
		served.Pins = append(served.Pins, base.Pins...)
	}
	slices.Sort(served.Pins)
	served.Pins = slices.Compact(served.Pins)
	return served, nil
}
