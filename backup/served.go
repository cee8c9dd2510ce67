package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/wal/pg"
)

// A node forgets a dropped relation once the backup serves no moment at which the relation existed (chunk/forget.go).
// This file tells it what the backup serves, and ensures that no upload serves such a moment again.

// Served returns the oldest reads that the base and image layers of some manifests, given by reference, can answer. They
// have no page that only other reads would need.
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
		for _, l := range slices.Concat(m.Layers[:1], m.Images()) {
			file, err := source.open(m, l)
			if err != nil {
				return chunk.Served{}, fmt.Errorf("layer of shard %d at %s: %w", m.Shard, l.Lo, err)
			}
			served.From = min(served.From, file.Lo)
			served.Pins = append(served.Pins, file.Pins...)
		}
	}
	slices.Sort(served.Pins)
	served.Pins = slices.Compact(served.Pins)
	return served, nil
}

var errLagging = errors.New("this node has yet to give up expired history")

// exportRetained exports a base or image layer for a shard that has a backup already. m is its manifest, which is empty
// if it was lost. The export fails if it serves a moment that the backup may have given up.
//
// A pin that ends during the export does no harm: m serves it too, and the upload fails if m has been replaced.
func (u *Uploader) exportRetained(ctx context.Context, m *Manifest, spec chunk.LayerSpec, w io.Writer) (chunk.Layer, error) {
	if u.opt.Retained == nil {
		return u.opt.History.ExportLayer(ctx, spec, w)
	}
	retained, err := u.opt.Retained(ctx, m.Branch)
	if err != nil {
		return chunk.Layer{}, err
	}
	l, err := u.opt.History.ExportLayer(ctx, spec, w)
	if err != nil {
		return l, err
	}
	start := m.Lo()
	if len(m.Layers) == 0 { // the lost base started at the cluster's horizon, or earlier
		start = retained.From
	}
	p, _ := u.opt.History.Progress(m.Branch)
	if max(l.Lo, p.Consistent) < start { // no page store has a horizon before the lineage is consistent
		return l, fmt.Errorf("%w: its horizon is before %s", errLagging, start)
	}
	for _, at := range l.Pins {
		if at < start && !slices.Contains(retained.Pins, at) {
			return l, fmt.Errorf("%w: it still retains %s", errLagging, at)
		}
	}
	return l, nil
}
