package backup

import (
	"context"
	"fmt"
	"slices"

	"everpage/chunk"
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

// imageDue tells whether a new image layer would halve what a read of all newest pages takes, and about how large it would be.
func (m *Manifest) imageDue(saves int64) (size int64, due bool) {
	size = m.Layers[0].Length
	if m.Image != nil {
		size = m.Image.Length
	}
	return size, bytesOf(m.path(m.Hi, true)) >= size+max(size, saves)
}

// renewImage uploads a new image layer for a shard's next manifest, if one is due and can be made here. After an error the manifest is good without it.
func (g *gathering) renewImage(ctx context.Context, m *Manifest) error {
	u := g.u
	size, due := m.imageDue(u.saves)
	if m.Image != nil && m.Image.Hi < m.Layers[0].Hi { // no read takes it since the new base
		m.Image = nil
	}
	if !due || u.opt.PackBytes != 0 && size > u.opt.PackBytes {
		return nil
	}
	root, _ := u.opt.Root()
	if _, whole := u.opt.History.Since(m.Branch, m.Shard); !whole || root.Format < CompressedRoot { // older releases would take it for garbage
		return nil
	}
	p, err := newPack(u.opt.Dir, &u.packs)
	if err != nil {
		return err
	}
	defer p.close()
	p.begin()
	l, err := u.opt.History.ExportLayer(ctx, chunk.LayerSpec{Branch: m.Branch, Shard: m.Shard, From: m.Hi, To: m.Hi}, p)
	if err != nil {
		return err
	}
	if l.Lo != m.Hi || l.Hi != m.Hi {
		return fmt.Errorf("it goes from %s to %s, wanted was %s", l.Lo, l.Hi, m.Hi)
	}
	image := &Layer{Length: p.length(), CRC: p.part.Sum32(), Lo: l.Lo, Hi: l.Hi}
	if err := g.upload(ctx, &gathered{p, []*Layer{image}}); err != nil {
		return err
	}
	m.Image = image
	return nil
}
