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

// An image layer is a base layer for a single LSN. A read ends at the newest one below it, so that its cost does not grow
// with the history. The other layers are complete without image layers.

// An image layer is paid for in every upload and as long as it is kept, so it must be small beside the deltas.
const (
	minImageSaves = 4 << 20 // bytes that it must spare a restore
	imageRenewal  = 4       // times its own size that it must spare a restore
	imageShare    = 10      // times its own size that the layers since the previous retained image must take

	// Each older image layer allows a shard maxLayers more layers, which every manifest lists.
	maxOlderImages  = 16
	minImageSpacing = 64 << 20 // bytes of deltas between two of them
)

// Images returns the image layers, oldest first.
func (m *Manifest) Images() []Layer {
	if m.Image == nil {
		return m.OlderImages
	}
	return append(slices.Clip(m.OlderImages), *m.Image)
}

// all returns the layers that the manifest needs in the store.
func (m *Manifest) all() []Layer { return slices.Concat(m.Layers, m.Images()) }

// imageAt returns the newest image layer at or below an LSN.
func (m *Manifest) imageAt(at pg.LSN) (Layer, bool) {
	for _, image := range slices.Backward(m.Images()) {
		if image.Hi <= at {
			return image, true
		}
	}
	return Layer{}, false
}

// path lists the layers that a read at an LSN may need, newest first. The last one is the base, or with shortCut an image
// layer if one is old enough. The delta before an image layer may reach below it.
func (m *Manifest) path(at pg.LSN, shortCut bool) (layers []Layer) {
	image, ok := m.imageAt(at)
	for _, l := range slices.Backward(m.Layers) {
		if shortCut && ok && min(l.Hi, at) <= image.Hi {
			return append(layers, image)
		}
		if !l.Delta || l.Lo < at && !l.Empty {
			layers = append(layers, l)
		}
	}
	return layers
}

// intervals divides the layers at the retained image layers. A read needs the layers of one interval.
func (p policy) intervals(m *Manifest) (list []span) {
	from := 0
	for _, image := range p.retainedImages(m) {
		if to := slices.IndexFunc(m.Layers, func(l Layer) bool { return l.Hi > image.Hi }); to > from {
			list, from = append(list, span{from, to}), to
		}
	}
	return append(list, span{from, len(m.Layers)})
}

// retainedImages returns the image layers that stay when a shard gets a new one.
func (p policy) retainedImages(m *Manifest) (retained []Layer) {
	if len(m.Layers) == 0 {
		return nil
	}
	previous, spacing := m.Layers[0].Hi, max(p.imageSpacing, m.Bytes()/maxOlderImages)
	for _, image := range m.Images() {
		if m.BytesBetween(previous, image.Hi) >= max(spacing, p.imageShare*image.Length) {
			retained, previous = append(retained, image), image.Hi
		}
	}
	return retained
}

// renewImages uploads the image layers that are due. Without them, restores only read more.
func (u *Uploader) renewImages(ctx context.Context) (failed error) {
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
	if key.shard == placement.Metadata || m == nil || u.refs[key] != old.Ref || at < m.Layers[0].Hi || at > m.Hi || (m.Image != nil && at <= m.Image.Hi) {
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
	older := u.policy.retainedImages(m)
	if slices.ContainsFunc(m.Layers, u.opt.Damage.has) { // an image layer may be all that makes a pinned position readable
		older = m.Images()
	}
	image, err := u.uploadImage(ctx, old, m, at, most, older)
	if errors.Is(err, errTooLarge) {
		return nil
	}
	if err != nil {
		return err
	}
	u.images[key] = image.Length
	return nil
}

// uploadImage adds an image layer of at most so many bytes to a manifest, of whose other ones only the given stay.
func (u *Uploader) uploadImage(ctx context.Context, old Current, m *Manifest, at pg.LSN, most int64, older []Layer) (Layer, error) {
	p, l, err := u.stage(func(p *pack) (chunk.Layer, error) {
		spec := chunk.LayerSpec{Branch: m.Branch, Shard: m.Shard, From: at, To: at}
		l, err := u.exportRetained(ctx, m, spec, bounded{p, min(most, cmp.Or(u.opt.PackBytes, most))})
		if err == nil && (l.Lo != at || l.Hi != at) {
			err = fmt.Errorf("it covers %s to %s, expected %s", l.Lo, l.Hi, at)
		}
		return l, err
	})
	if err != nil {
		return Layer{}, err
	}
	next := *m
	next.Epoch, next.Image, next.OlderImages = old.Epoch, new(p.describe(l)), older
	g := &gathering{u: u, branch: m.Branch}
	if err := g.add(ctx, &change{key: shardKey{m.Branch, m.Shard}, old: old, manifest: &next, layer: next.Image, file: p}); err != nil {
		return Layer{}, err
	}
	return *next.Image, g.finish(ctx)
}

// withoutImages returns a copy of a manifest that lacks some image layers.
func (m *Manifest) withoutImages(drop func(Layer) bool) *Manifest {
	next := *m
	next.Image = nil
	next.OlderImages = slices.DeleteFunc(slices.Clone(m.Images()), drop)
	if n := len(next.OlderImages); n > 0 {
		next.Image = new(next.OlderImages[n-1])
		next.OlderImages = next.OlderImages[:n-1]
	}
	return &next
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

// imagePause is how long reads do without a shard's image layers after one has failed.
const imagePause = time.Minute

// isImage reports whether an object is an image layer of a manifest in an inventory.
func (inv *Inventory) isImage(name string) bool {
	return slices.ContainsFunc(slices.Concat(inv.Lists, inv.Rooted), func(m *Manifest) bool {
		return slices.ContainsFunc(m.Images(), func(l Layer) bool { return l.Object == name })
	})
}
