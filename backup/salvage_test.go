package backup

import (
	"log/slog"
	"reflect"
	"testing"

	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

func newSalvage(t *testing.T, s store.Store) *Salvage {
	return &Salvage{Store: s, Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler), ReadMetadata: true, HasWAL: func(_, _ pg.LSN) bool { return true }}
}

func mainRoot(t *testing.T, s store.Store) *Root {
	t.Helper()
	root, err := ReadRoot(t.Context(), s)
	if err != nil {
		t.Fatal(err)
	}
	root.Main = testBranch
	return root
}

// recoverSalvaged is recover for a damaged store.
func (w *world) recoverSalvaged(objects store.Store) pg.LSN {
	t := w.t
	t.Helper()
	s := newSalvage(t, objects)
	root, err := s.Run(t.Context(), mainRoot(t, objects))
	if err != nil {
		t.Fatal(err)
	}
	if s.Causes[testBranch] == nil && s.CorruptRoot == nil {
		t.Error("the damage is not named")
	}
	writer, err := openRoots(t.Context(), objects, 1)
	if err != nil {
		t.Fatal(err)
	}
	if err := writer.write(t.Context(), *root); err != nil {
		t.Fatal(err)
	}
	return w.recover(WithSalvaged(objects, s.Dir))
}

func TestSalvageKeepsWhatSurvives(t *testing.T) {
	for _, c := range []struct {
		name, how string
		shard     placement.Shard
		upload    int // at whose end the recovered layers end
	}{
		{"manifest", "missing", 0, 2},
		{"manifest", "flipped", 0, 2},
		{"manifest", "truncated", placement.Metadata, 2},
		{"root", "flipped", 0, 2},
		{"layer", "flipped", placement.Metadata, 1},
		{"layer", "missing", 0, 1},
		{"layer", "flipped", 0, 1},
	} {
		t.Run(c.name+"/"+c.how, func(t *testing.T) {
			w, objects, dir := threeUploads(t)
			_, registry := w.uploader(objects, dir)
			text := registry.Current(testBranch, c.shard).Ref
			m, err := ReadManifest(t.Context(), objects, text)
			if err != nil {
				t.Fatal(err)
			}
			ref, _ := ParseRef(text)
			victims := map[string]string{"manifest": ref.Object, "layer": m.Layers[2].Object, "root": mainRoot(t, objects).name()}
			spoilObject(t, objects, victims[c.name], c.how)

			if end := w.recoverSalvaged(objects); end != w.lsns[c.upload] {
				t.Errorf("recovered up to %s, want %s", end, w.lsns[c.upload])
			}
		})
	}
}

// A bucket that was set back has older manifests, while its new root names layers that it lacks.
func TestSalvageFallsBackToAnOlderBackup(t *testing.T) {
	w, objects, dir := threeUploads(t)
	older := w.lsn
	w.grow(60)
	u, registry := w.uploader(objects, dir)
	w.must(u.upload(t.Context()))
	manifest := func(shard placement.Shard) *Manifest {
		m, err := ReadManifest(t.Context(), objects, registry.Current(testBranch, shard).Ref)
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	spoilObject(t, objects, manifest(0).Layers[3].Object, "missing")
	for _, shard := range []placement.Shard{0, placement.Metadata} { // both get a new base layer
		if err := u.replaceDamaged(t.Context(), shardKey{testBranch, shard}, registry.Current(testBranch, shard), shardDamage{}); err != nil {
			t.Fatal(err)
		}
	}
	if err := u.writeRoot(t.Context()); err != nil {
		t.Fatal(err)
	}
	spoilObject(t, objects, manifest(0).Layers[0].Object, "missing")
	if end := w.recoverSalvaged(objects); end != older {
		t.Errorf("recovered up to %s, want %s", end, older)
	}
}

func TestSalvageTakesNoFailedRequestForDamage(t *testing.T) {
	_, objects, _ := threeUploads(t)
	root := mainRoot(t, objects)
	for _, fault := range []storetest.Fault{{Err: &store.Error{Kind: store.ErrThrottled, Err: storetest.ErrInjected}}, {Truncate: true}, {Flip: true}} {
		randtest.EachCall(t, func(at int) (reached bool) {
			s := newSalvage(t, failingAt(objects, at, fault, &reached))
			got, err := s.Run(t.Context(), root)
			if len(s.Damaged) > 0 || (err == nil && !reflect.DeepEqual(got, root)) {
				t.Errorf("%+v at call %d was taken for damage: %v", fault, at, s.Causes)
			}
			return reached
		})
	}
}

func TestSalvageTakesNoFailedRequestForDamage_Slow(t *testing.T) {
	TestSalvageTakesNoFailedRequestForDamage(t)
}
