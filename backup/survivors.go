package backup

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file finds the manifests and layers of a lineage without a root. Both kinds describe themselves.

// objectsOf lists the objects of a lineage in a directory, oldest first.
func (a *audit) objectsOf(dir string, branch uint32) (list []store.Info) {
	prefix := fmt.Sprintf("%s%d/", dir, branch)
	for name, info := range a.listed {
		if strings.HasPrefix(name, prefix) {
			list = append(list, info)
		}
	}
	slices.SortFunc(list, func(x, y store.Info) int { return cmp.Or(x.Modified.Compare(y.Modified), cmp.Compare(x.Name, y.Name)) })
	return list
}

// hasLayers reports whether there are layers, and the listing has all of them.
func (a *audit) hasLayers(layers []Layer) bool {
	return len(layers) > 0 && !slices.ContainsFunc(layers, func(l Layer) bool { return a.listed[l.Object].Size < l.Offset+l.Length })
}

// survivingManifests returns for each shard the furthest intact manifest whose layers all exist, and whose base layer
// ends at or before a limit.
func (a *audit) survivingManifests(ctx context.Context, branch uint32, limit pg.LSN) (map[placement.Shard]*Manifest, error) {
	found := map[placement.Shard]*Manifest{}
	for _, object := range a.objectsOf(manifestsDir, branch) {
		text, err := store.ReadAll(ctx, a.store, object.Name, 0, -1)
		if err != nil && !store.IsDamage(err) {
			return nil, err
		}
		for _, m := range manifestsIn(text) {
			if m.Branch != branch || !a.hasLayers(m.Layers) || m.Layers[0].Hi > limit {
				continue
			}
			if best := found[m.Shard]; best == nil || m.Hi >= best.Hi {
				found[m.Shard] = m
			}
		}
	}
	return found, nil
}

// manifestsIn returns the intact manifests of an object.
func manifestsIn(text []byte) (list []*Manifest) {
	var previous []byte
	for line := range bytes.Lines(text) { // a manifest is a line of JSON and a line with its checksum
		sealed := slices.Concat(previous, line)
		previous = line
		m := &Manifest{}
		if openJSON(sealed, m) == nil && m.check() == nil {
			list = append(list, m)
		}
	}
	return list
}

// survivingLayers reads all layer objects of a lineage, and returns the layers of each shard, without their checksums.
func (a *audit) survivingLayers(ctx context.Context, branch uint32) (map[placement.Shard][]Layer, error) {
	found := map[placement.Shard][]Layer{}
	for _, object := range a.objectsOf(layersDir, branch) {
		if err := a.findLayers(ctx, object.Name, found); err != nil && !store.IsDamage(err) {
			return nil, err
		}
	}
	return found, nil
}

// findLayers adds the layers of one object, up to the first that is malformed.
func (a *audit) findLayers(ctx context.Context, name string, found map[placement.Shard][]Layer) error {
	info, err := a.store.Stat(ctx, name) // a listing has the size after encryption
	if err != nil {
		return err
	}
	r := newLayerReader(ctx, a.store, Layer{Object: name, Length: info.Size})
	r.part = true
	defer r.close()
	in := bufio.NewReaderSize(r, 256<<10)
	for offset := int64(0); offset < info.Size; {
		l, err := chunk.SkipLayer(in)
		if isStoreError(err) {
			return err
		}
		if err != nil {
			return ctx.Err()
		}
		if l.Metadata {
			l.Shard = placement.Metadata
		}
		end := r.read - int64(in.Buffered())
		found[l.Shard] = append(found[l.Shard], Layer{Object: name, Offset: offset, Length: end - offset, Delta: l.Delta, Empty: l.Empty, Lo: l.Lo, Hi: l.Hi})
		offset = end
	}
	return nil
}

// chainTo returns a base layer and the deltas that lead from it to exactly end, or nil. It prefers the base with the
// most history, because an image layer looks like a base.
func chainTo(layers []Layer, end pg.LSN) []Layer {
	chains := map[pg.LSN][]Layer{} // the best one that ends at each LSN
	for _, l := range slices.SortedStableFunc(slices.Values(layers), func(x, y Layer) int { return cmp.Compare(x.Hi, y.Hi) }) {
		chain := []Layer{l}
		if l.Delta {
			chain = slices.Concat(chains[l.Lo], chain)
		}
		if chain[0].Delta {
			continue
		}
		best := chains[l.Hi]
		if best == nil || cmp.Or(cmp.Compare(chain[0].Lo, best[0].Lo), cmp.Compare(len(chain), len(best))) <= 0 {
			chains[l.Hi] = chain
		}
	}
	return chains[end]
}

// addChecksums reads layers to compute their checksums. Earlier damage still shows in the checksums within a layer.
func (a *audit) addChecksums(ctx context.Context, layers []Layer) error {
	for i, l := range layers {
		r := newLayerReader(ctx, a.store, l)
		r.part = true
		_, err := io.Copy(io.Discard, r)
		r.close()
		if err != nil {
			return err
		}
		layers[i].CRC = r.sum.Sum32()
	}
	return nil
}

func isStoreError(err error) bool {
	_, ok := errors.AsType[*store.Error](err)
	return ok
}
