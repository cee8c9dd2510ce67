package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"golang.org/x/sync/errgroup"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/wal/pg"
)

// A node forgets a dropped relation once the backup has none of its pages (chunk/forget_backup.go). This file tells it
// what the backup has, and ensures that no upload serves a moment again that the backup has given up.

// Served returns the oldest reads that the base and image layers of some manifests, given by reference, can answer. They
// have no page that only other reads would need.
func Served(ctx context.Context, s store.Store, refs []string) (chunk.Served, error) {
	source := NewSource(s, nil)
	served := chunk.Served{From: ^pg.LSN(0), To: ^pg.LSN(0)}
	var manifests []*Manifest
	for _, ref := range refs {
		m, err := ReadManifest(ctx, s, ref)
		if err != nil {
			return chunk.Served{}, err
		}
		if len(m.Layers) == 0 {
			return chunk.Served{}, nil
		}
		if m.Base.Written.IsZero() { // old releases kept the pages of dropped relations
			served.From = 0
		}
		served.To = min(served.To, m.Hi)
		manifests = append(manifests, m)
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
	served.Absent = func(ctx context.Context, forks []pg.RelFork, upTo pg.LSN) ([]pg.RelFork, error) {
		return source.absent(ctx, manifests, forks, upTo)
	}
	return served, nil
}

// absent implements chunk.Served.Absent. It searches several shards at a time.
func (s *Source) absent(ctx context.Context, manifests []*Manifest, forks []pg.RelFork, upTo pg.LSN) ([]pg.RelFork, error) {
	byShard := make([][]pg.RelFork, len(manifests))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(readers)
	for i, m := range manifests {
		g.Go(func() (err error) {
			byShard[i], err = s.held(ctx, m, forks, upTo)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	held := map[pg.RelFork]bool{}
	for _, fork := range slices.Concat(byShard...) {
		held[fork] = true
	}
	return slices.DeleteFunc(slices.Clone(forks), func(fork pg.RelFork) bool { return held[fork] }), nil
}

// held returns those of some ascending forks of which a shard may have a page version up to an LSN, with repetitions.
func (s *Source) held(ctx context.Context, m *Manifest, forks []pg.RelFork, upTo pg.LSN) ([]pg.RelFork, error) {
	var held []pg.RelFork
	for _, l := range m.all() {
		if l.Empty || (l.Delta && l.Lo >= upTo) {
			continue
		}
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		file, err := s.open(m, l)
		if err != nil {
			return nil, fmt.Errorf("layer of shard %d at %s: %w", m.Shard, l.Lo, err)
		}
		found, err := file.Holds(ctx, forks)
		if err != nil {
			return nil, fmt.Errorf("layer of shard %d at %s: %w", m.Shard, l.Lo, err)
		}
		held = append(held, found...)
	}
	return held, nil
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
