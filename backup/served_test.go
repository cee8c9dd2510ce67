package backup

import (
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"time"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/wal/pg"
)

func TestLaggingNodeUploadsNoExpiredHistory(t *testing.T) {
	w, objects, dir := threeUploads(t)
	u, _ := w.uploader(objects, dir)
	pin := w.lsns[0]
	horizon := w.lsns[1]
	w.expire(horizon, pin)
	for _, c := range []struct {
		name     string
		layers   []Layer // of the manifest that the export replaces
		retained chunk.Served
		want     error
	}{
		{"the node is current", []Layer{{Lo: horizon}}, chunk.Served{From: horizon, Pins: []pg.LSN{pin}}, nil},
		{"the backup lags as well", []Layer{{Lo: pin}}, chunk.Served{From: w.lsn}, nil},
		{"the backup starts later", []Layer{{Lo: w.lsn}}, chunk.Served{From: w.lsn, Pins: []pg.LSN{pin}}, errLagging},
		{"the pin has ended", []Layer{{Lo: horizon}}, chunk.Served{From: horizon}, errLagging},
		{"the manifest is lost", nil, chunk.Served{From: horizon, Pins: []pg.LSN{pin}}, nil},
		{"the manifest is lost and the horizon has moved", nil, chunk.Served{From: w.lsn, Pins: []pg.LSN{pin}}, errLagging},
	} {
		u.opt.Retained = func(context.Context, uint32) (chunk.Served, error) { return c.retained, nil }
		m := u.emptyManifest(shardKey{testBranch, 0})
		m.Layers = c.layers
		if _, err := u.export(t.Context(), m, 0, w.lsn, io.Discard); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
}

func TestServedIncludesThePinsOfImageLayers(t *testing.T) {
	w := newWorld(t, 3)
	objects := store.NewMemory()
	u, registry := w.uploader(objects, t.TempDir())
	u.policy.imageShare = 1
	u.policy.imageSaves = 1
	w.uploads(u, 2, len(w.keys))
	pin := w.lsns[0]
	w.expire(w.lsn, pin)
	for _, m := range w.manifests(u) { // the base layers stay as they are, without the pin
		u.merges.avoided[m.Layers[0].key()] = time.Now()
	}
	w.uploads(u, 12, 600)

	i := slices.IndexFunc(w.manifests(u), func(m *Manifest) bool { return m.Image != nil && m.Lo() < pin })
	if i < 0 {
		t.Fatal("no shard has an image layer above its first base layer")
	}
	ref := registry.Current(testBranch, w.manifests(u)[i].Shard).Ref
	served, err := Served(t.Context(), objects, []string{ref})
	if err != nil || !slices.Contains(served.Pins, pin) {
		t.Errorf("the backup serves %+v, which lacks %s: %v", served, pin, err)
	}
}
