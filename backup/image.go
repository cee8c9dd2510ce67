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

// minImageSaves is how many bytes of deltas an image layer must spare a restore.
const minImageSaves = 4 << 20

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
		if shortCut && l.Hi <= m.Image.Hi {
			return append(layers, *m.Image)
		}
		if !l.Delta || l.Lo < at && !l.Empty {
			layers = append(layers, l)
		}
	}
	return layers
}

// renewImages uploads the image layers that are due, and tells whether there were any. Failures are only logged.
func (u *Uploader) renewImages(ctx context.Context) (renewed bool) {
	if root, _ := u.opt.Root(); root.Format < CompressedRoot { // older releases would take them for garbage
		return false
	}
	for _, branch := range u.opt.History.Branches() {
		at := u.opt.Registry.Current(branch, placement.Metadata).LSN // a recovered node reads the layers there
		if p, ok := u.opt.History.Progress(branch); !ok || at < p.Horizon {
			continue
		}
		for _, shard := range u.opt.Registry.Mine(branch) {
			done, err := u.renewImage(ctx, shardKey{branch, shard}, at)
			if renewed = renewed || done; err != nil && ctx.Err() == nil {
				u.opt.Log.Warn("could not upload an image layer; restores read more without it", "branch", branch, "shard", shard, "error", err)
			}
		}
	}
	return renewed
}

// renewImage gives a shard a new image layer if that is expected to halve what a restore reads. It gives up one that would not save a quarter.
// After that, or after a failure, the shard's layers must grow by half until the next attempt.
func (u *Uploader) renewImage(ctx context.Context, key shardKey, at pg.LSN) (done bool, err error) {
	old, m := u.opt.Registry.Current(key.branch, key.shard), u.known[key]
	if key.shard == placement.Metadata || m == nil || u.refs[key] != old.Ref || at < m.Layers[0].Hi || at > m.Hi || m.Image != nil && at <= m.Image.Hi {
		return false, nil
	}
	path := slices.DeleteFunc(m.path(at, true), func(l Layer) bool { return l.Hi > at })
	replaced, size := bytesOf(path), cmp.Or(u.images[key], path[len(path)-1].Length)
	if replaced < size+max(size, u.saves) {
		return false, nil
	}
	if from, whole := u.opt.History.Since(key.branch, key.shard); !whole || from > at {
		return false, nil
	}
	most := replaced * 3 / 4
	u.images[key] = most
	p, err := newPack(u.opt.Dir, &u.packs)
	if err != nil {
		return false, err
	}
	defer p.close()
	p.begin()
	l, err := u.opt.History.ExportLayer(ctx, chunk.LayerSpec{Branch: key.branch, Shard: key.shard, From: at, To: at}, bounded{p, min(most, cmp.Or(u.opt.PackBytes, most))})
	switch {
	case errors.Is(err, errTooLarge):
		return false, nil
	case err != nil:
		return false, err
	case l.Lo != at || l.Hi != at:
		return false, fmt.Errorf("it covers %s to %s, expected %s", l.Lo, l.Hi, at)
	}
	next := *m
	next.Epoch, next.Image = old.Epoch, &Layer{Length: p.length(), CRC: p.part.Sum32(), Lo: at, Hi: at}
	g := &gathering{u: u, branch: key.branch, epoch: old.Epoch, changes: []*change{{key, old, &next}}}
	if err := g.put(ctx, &gathered{p, []*Layer{next.Image}}); err != nil {
		return false, err
	}
	if err := g.publish(ctx); err != nil || len(g.refused) > 0 {
		return false, errors.Join(append(g.refused, err)...)
	}
	u.images[key] = next.Image.Length
	return true, nil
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
