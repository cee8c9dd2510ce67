package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// A read needs the deltas down to the base, so it would get slower with each upload. So a busy shard also has one image layer: a base for one recent LSN only.
// It is a short cut. The other layers are complete without it.

// An image layer is paid for in every upload and as long as it is kept, so it must be small beside the deltas.
const (
	minImageSaves = 4 << 20 // bytes that it must spare a restore
	imageRenewal  = 4       // times its own size that it must spare a restore
	imageShare    = 10      // times its own size that the shard's other layers must take
)

// all are the layers that the manifest needs in the store.
func (m *Manifest) all() []Layer {
	if m.Image == nil {
		return m.Layers
	}
	return append(slices.Clip(m.Layers), *m.Image)
}

// path lists the layers that a read at an LSN may need, newest first. The last one is the base, or with shortCut the image layer if that is old enough.
// The delta before an image layer may reach below it.
func (m *Manifest) path(at pg.LSN, shortCut bool) (layers []Layer) {
	shortCut = shortCut && m.Image != nil && m.Image.Hi <= at
	for _, l := range slices.Backward(m.Layers) {
		if shortCut && min(l.Hi, at) <= m.Image.Hi {
			return append(layers, *m.Image)
		}
		if !l.Delta || l.Lo < at && !l.Empty {
			layers = append(layers, l)
		}
	}
	return layers
}

// renewImages uploads the image layers that are due. Without them, restores only read more.
func (u *Uploader) renewImages(ctx context.Context) (failed error) {
	if root, _ := u.opt.Root(); root.Format < CompressedRoot { // older releases would take them for garbage
		return nil
	}
	for _, branch := range u.opt.History.Branches() {
		at := u.opt.Registry.Current(branch, placement.Metadata).LSN // a recovered node reads the layers there
		if p, ok := u.opt.History.Progress(branch); !ok || at < p.Horizon {
			continue
		}
		// An image just below the end of a delta would not spare reading that. The metadata gets there before the next cut.
		if at < u.shardsEnd(branch) && u.opt.Every > roundEvery {
			continue
		}
		for _, shard := range u.tended(branch) {
			if err := u.renewImage(ctx, shardKey{branch, shard}, at); err != nil && ctx.Err() == nil {
				failed = fmt.Errorf("shard %d of lineage %d: %w", shard, branch, err)
			}
		}
	}
	return failed
}

// imageBudget is how many bytes a new image layer at an LSN may take; 0 if it would save too little.
func (p policy) imageBudget(m *Manifest, at pg.LSN, size int64) int64 {
	saved := bytesOf(slices.DeleteFunc(m.path(at, true), func(l Layer) bool { return l.Hi > at })) - size
	if saved < p.imageSaves {
		return 0
	}
	return min(saved/min(imageRenewal, p.imageShare), (m.Bytes()-size)/p.imageShare)
}

// renewImage gives a shard a new image layer if that is expected to fit its budget. It gives up one that exceeds the budget
// by a quarter. After that, or after a failure, the budget must more than double until the next attempt.
func (u *Uploader) renewImage(ctx context.Context, key shardKey, at pg.LSN) error {
	old, m := u.opt.Registry.Current(key.branch, key.shard), u.known[key]
	if key.shard == placement.Metadata || m == nil || u.refs[key] != old.Ref || at < m.Layers[0].Hi || at > m.Hi || m.Image != nil && at <= m.Image.Hi {
		return nil
	}
	size := m.Layers[0].Length - m.Base.History
	if m.Image != nil {
		size = m.Image.Length
	}
	size = max(cmp.Or(u.images[key], size), 1)
	budget := u.policy.imageBudget(m, at, size)
	if from, whole := u.opt.History.Since(key.branch, key.shard); size > budget || !whole || from > at {
		return nil
	}
	most := budget + budget/4
	u.images[key] = 2 * most
	p, l, err := u.stage(func(p *pack) (chunk.Layer, error) {
		spec := chunk.LayerSpec{Branch: key.branch, Shard: key.shard, From: at, To: at}
		l, err := u.opt.History.ExportLayer(ctx, spec, bounded{p, min(most, cmp.Or(u.opt.PackBytes, most))})
		if err == nil && (l.Lo != at || l.Hi != at) {
			err = fmt.Errorf("it covers %s to %s, expected %s", l.Lo, l.Hi, at)
		}
		return l, err
	})
	if errors.Is(err, errTooLarge) {
		return nil
	} else if err != nil {
		return err
	}
	next := *m
	next.Epoch, next.Image = old.Epoch, new(p.describe(l))
	g := &gathering{u: u, branch: key.branch}
	if err := g.add(ctx, &change{key, old, &next, next.Image, p}); err != nil {
		return err
	}
	if err := g.finish(ctx); err != nil {
		return err
	}
	u.images[key] = next.Image.Length
	return nil
}

// bounded is a pack that takes at most so many bytes.
type bounded struct {
	p    *pack
	most int64
}

var errTooLarge = errors.New("the layer is too large")

func (b bounded) Write(data []byte) (int, error) {
	if b.p.size+int64(len(data)) > b.most {
		return 0, errTooLarge
	}
	return b.p.Write(data)
}

// imagePause is how long reads do without a shard's image layer after it has failed.
const imagePause = time.Minute

// isImage tells whether an object is the image layer of a manifest in an inventory.
func (inv *Inventory) isImage(name string) bool {
	return slices.ContainsFunc(slices.Concat(inv.Lists, inv.Rooted), func(m *Manifest) bool { return m.Image != nil && m.Image.Object == name })
}
