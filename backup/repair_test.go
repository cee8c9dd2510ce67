package backup

import (
	"strings"
	"testing"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
)

// spoilers damage the contents of an object. A nil result deletes it.
var spoilers = map[string]func([]byte) []byte{
	"missing":   func([]byte) []byte { return nil },
	"truncated": func(b []byte) []byte { return b[:len(b)/2] },
	"flipped": func(b []byte) []byte {
		b[len(b)/2] ^= 1
		return b
	},
}

func spoilObject(t *testing.T, s store.Store, name, how string) {
	t.Helper()
	b, err := store.ReadAll(t.Context(), s, name, 0, -1)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Delete(t.Context(), name); err != nil {
		t.Fatal(err)
	}
	if b = spoilers[how](b); b == nil {
		return
	}
	if err := s.Put(t.Context(), name, store.Bytes(b)); err != nil {
		t.Fatal(err)
	}
}

// threeUploads returns a history whose shards have a base layer and two deltas, and the directory of its registry.
func threeUploads(t *testing.T) (_ *world, _ store.Store, dir string) {
	w, objects, dir := newWorld(t, 3), storetest.NewMemory(), t.TempDir()
	u, _ := w.uploader(objects, dir)
	w.uploads(u, 3, 60)
	return w, objects, dir
}

func TestRepairReplacesDamagedObjects(t *testing.T) {
	for how := range spoilers {
		for _, kind := range []string{layersDir, manifestsDir, rootDir} {
			t.Run(kind+how, func(t *testing.T) {
				w, objects, dir := threeUploads(t)
				u, registry := w.uploader(objects, dir) // it has no manifests in memory
				scrub := func() (corrupt, problems []string) {
					s := &Scrub{Store: objects, Registry: registry, Branches: []uint32{testBranch}, Shards: testShards, Note: func(string) {}}
					s.Report = func(problem string) { problems = append(problems, problem) }
					if err := s.Run(t.Context()); err != nil {
						t.Fatal(err)
					}
					return s.Corrupt, problems
				}
				err := objects.List(t.Context(), kind, func(i store.Info) error {
					spoilObject(t, objects, i.Name, how)
					return nil
				})
				if err != nil {
					t.Fatal(err)
				}
				var suspects []string
				if how == "flipped" { // a listing reveals the others
					suspects, _ = scrub()
				}
				var r Repairs
				if err := u.repair(t.Context(), suspects, &r); err != nil || len(r.Left) > 0 {
					t.Fatal(err, r.Left)
				}
				if _, problems := scrub(); len(problems) > 0 {
					t.Errorf("after the repair: %q", problems)
				}
				if end := w.recover(objects); end != w.lsn {
					t.Errorf("recovered up to %s, want %s", end, w.lsn)
				}
			})
		}
	}
}

func TestRepairNamesWhatTheNodeLacks(t *testing.T) {
	w, objects, dir := threeUploads(t)
	u, registry := w.uploader(objects, dir)
	u.opt.History = w.uploaded(u, objects) // it has only the metadata
	before := registry.Current(testBranch, 0)
	m, err := ReadManifest(t.Context(), objects, before.Ref)
	if err != nil {
		t.Fatal(err)
	}
	spoilObject(t, objects, m.Layers[0].Object, "missing")
	var r Repairs
	if err := u.repair(t.Context(), nil, &r); err != nil {
		t.Fatal(err)
	}
	if len(r.Left) == 0 || !strings.Contains(r.Left[0].Error(), m.Layers[0].Object) || registry.Current(testBranch, 0) != before {
		t.Errorf("the lost layer is not named, or its manifest was replaced: %+v", r)
	}
}
