package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"everpage/chunk"
)

// change is the next manifest of a shard. It differs from the current one by at most one new layer.
type change struct {
	key      shardKey
	old      Current
	manifest *Manifest
	layer    *Layer // in manifest; its Object is empty until it is uploaded
	file     *pack  // that holds the layer until then
	ref      string // of manifest, once it is the current one
}

// stage has write produce a layer in a temporary file, which the caller must close.
func (u *Uploader) stage(write func(*pack) (chunk.Layer, error)) (*pack, chunk.Layer, error) {
	p, err := newPack(u.opt.Dir, &u.packs)
	if err != nil {
		return nil, chunk.Layer{}, err
	}
	l, err := write(p)
	if err != nil {
		return nil, l, errors.Join(err, p.close())
	}
	return p, l, nil
}

// replace makes the change in which the layer that write produces takes the place of a span of a manifest's layers. An empty
// span at the end appends it.
func (u *Uploader) replace(ctx context.Context, old Current, m *Manifest, s span, write func(*pack) (chunk.Layer, error)) (*change, error) {
	p, l, err := u.stage(write)
	if err != nil {
		return nil, err
	}
	if l.Delta != (s.from > 0) || l.Delta && l.Lo != m.Layers[s.from-1].Hi || s.to > 0 && l.Hi < m.Layers[s.to-1].Hi {
		err := fmt.Errorf("a layer of shard %d from %s to %s does not fit into its manifest", m.Shard, l.Lo, l.Hi)
		return nil, errors.Join(err, p.close())
	}
	next := *m
	next.Epoch, next.Hi = old.Epoch, max(m.Hi, l.Hi)
	next.Layers = slices.Concat(m.Layers[:s.from], []Layer{p.describe(l)}, m.Layers[s.to:])
	if !l.Delta {
		next.Base = u.baseStats(ctx, m, l, p.size)
		if m.Image != nil && m.Image.Hi <= l.Hi {
			next.Image = nil
		}
		next.OlderImages = slices.DeleteFunc(slices.Clone(m.OlderImages), func(image Layer) bool { return image.Hi <= l.Hi })
	}
	u.mu.Lock()
	u.st.Layers++
	u.mu.Unlock()
	return &change{key: shardKey{m.Branch, m.Shard}, old: old, manifest: &next, layer: &next.Layers[s.from], file: p}, nil
}

// gathering packs layers into objects. An object stays in the store as long as one of its layers is named, so that layers go together that cost little beside what
// keeps them: one that is large has an object of its own, and of the others bases, which are replaced seldom, lie apart from deltas, and small ones, as a quiet shard
// has them, from those that aren't.
type gathering struct {
	u       *Uploader
	branch  uint32
	epoch   uint64
	changes []*change // whose manifests aren't published yet
	packs   map[packKind]*gathered
	oldest  time.Time // when the first object was written that those manifests need, by the store's clock
	since   time.Time // when its upload began, by ours
	refused []error   // manifests that were not made the current ones: the others go on
}

// publishEvery is how long objects wait for their manifests while more are uploaded: what is not named is lost work should the node stop, and garbage some day.
const publishEvery = time.Minute

// slowUpload is the size from which an object may take long to upload.
const slowUpload = 32 << 20

// gathered is an object that is being gathered.
type gathered struct {
	*pack
	layers []*Layer // in it: they get to know the object's name
}

type packKind struct{ delta, small bool }

// From which size on a layer has an object of its own, and up to which it is a small one. A base is written seldom, so that one more request for it costs little.
const (
	ownBase    = 128 << 10
	ownDelta   = 1 << 20
	smallLayer = 32 << 10
)

func (g *gathering) close() {
	for _, p := range g.packs {
		p.close()
	}
}

// add uploads the new layer of a change, or adds it to an object that is being gathered. It closes the layer's file.
func (g *gathering) add(ctx context.Context, c *change) (err error) {
	one, l := c.file, c.layer
	defer one.close()
	g.epoch = max(g.epoch, c.old.Epoch)
	g.changes = append(g.changes, c)
	if l.Length >= ownDelta || !l.Delta && l.Length >= ownBase || l == c.manifest.Image {
		return g.put(ctx, &gathered{one, []*Layer{l}})
	}
	kind := packKind{l.Delta, l.Length < smallLayer}
	p := g.packs[kind]
	if p == nil {
		p = &gathered{}
		if p.pack, err = newPack(g.u.opt.Dir, &g.u.packs); err != nil {
			return err
		}
		if g.packs == nil {
			g.packs = map[packKind]*gathered{}
		}
		g.packs[kind] = p
	}
	p.begin()
	if _, err := io.Copy(p, io.NewSectionReader(one.f, 0, one.size)); err != nil {
		return err
	}
	if p.length() != l.Length || p.part.Sum32() != l.CRC {
		return fmt.Errorf("the layer of shard %d changed between two reads", c.key.shard)
	}
	l.Offset = p.from
	p.layers = append(p.layers, l)
	if p.size < cmp.Or(g.u.opt.PackBytes, packSize) {
		return nil
	}
	delete(g.packs, kind)
	return errors.Join(g.put(ctx, p), p.close())
}

// publish makes the manifests of which all objects are there the current ones.
func (g *gathering) publish(ctx context.Context) error {
	var whole, rest []*change
	for _, c := range g.changes {
		if c.layer.Object != "" {
			whole = append(whole, c)
		} else {
			rest = append(rest, c)
		}
	}
	if len(whole) == 0 {
		return nil
	}
	err := g.u.publish(ctx, g.branch, g.epoch, whole, g.oldest)
	for _, c := range whole {
		if c.ref != "" {
			g.u.known[c.key], g.u.refs[c.key] = c.manifest, c.ref
		}
	}
	g.changes, g.oldest, g.since = rest, time.Time{}, time.Time{}
	g.u.setBegan(time.Time{})
	if errors.Is(err, ErrConflict) {
		g.refused = append(g.refused, err)
		return nil
	}
	return err
}

// finish uploads the objects that are being gathered, and publishes all manifests.
func (g *gathering) finish(ctx context.Context) error {
	for kind, p := range g.packs {
		delete(g.packs, kind)
		if err := errors.Join(g.put(ctx, p), p.close()); err != nil {
			return err
		}
	}
	if err := g.publish(ctx); err != nil {
		return err
	}
	return errors.Join(g.refused...)
}

// put uploads an object.
func (g *gathering) put(ctx context.Context, p *gathered) error {
	if p.size >= slowUpload && !g.since.IsZero() { // what is there already must not grow old meanwhile
		if err := g.publish(ctx); err != nil {
			return err
		}
	}
	if g.since.IsZero() {
		g.since = time.Now()
		g.u.setBegan(g.since)
	}
	object, err := g.u.uploadPack(ctx, p.pack, "layers", g.branch, g.epoch)
	if err != nil {
		return err
	}
	for _, l := range p.layers {
		l.Object = object.Name
	}
	g.u.mu.Lock()
	g.u.st.Uploaded += uint64(p.size)
	g.u.st.LastLayer = time.Now()
	g.u.mu.Unlock()
	if g.oldest.IsZero() || object.Modified.Before(g.oldest) {
		g.oldest = object.Modified
	}
	if time.Since(g.since) < publishEvery {
		return nil
	}
	return g.publish(ctx)
}

// publish writes manifests, all in one object, and makes them the current ones. oldest is the write time of their first
// new layer, or zero. It is safe for concurrent use.
func (u *Uploader) publish(ctx context.Context, branch uint32, epoch uint64, changes []*change, oldest time.Time) error {
	p, err := newPack(u.opt.Dir, &u.packs)
	if err != nil {
		return err
	}
	defer p.close()
	refs := make([]Ref, len(changes))
	for i, c := range changes {
		if err := c.manifest.check(); err != nil {
			return err
		}
		b, err := sealJSON(c.manifest)
		if err != nil {
			return err
		}
		p.begin()
		if _, err := p.Write(b); err != nil {
			return err
		}
		refs[i] = Ref{Offset: p.from, Length: p.length(), CRC: p.part.Sum32()}
	}
	object, err := u.uploadPack(ctx, p, "manifests", branch, epoch)
	if err != nil {
		return err
	}
	if oldest.IsZero() || object.Modified.Before(oldest) {
		oldest = object.Modified
	}
	var errs []error
	for i, c := range changes {
		refs[i].Object = object.Name
		ref := refs[i].String()
		err := u.opt.Registry.Set(ctx, branch, c.key.shard, c.old, Next{ref, c.manifest.Hi, oldest})
		if errors.Is(err, ErrConflict) && u.opt.Registry.Current(branch, c.key.shard) != c.old {
			err = shardChangedError{err}
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("manifest of shard %d: %w", c.key.shard, err))
			continue
		}
		c.ref = ref
	}
	return errors.Join(errs...)
}
