package storecopy

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/deploy/test/storetest"
	"everpage/wal"
	"everpage/wal/pg"
)

const segment = 1 << 20

var testArchive = archive.ID{SystemID: 7, SegmentSize: segment}

// scene has a made-up backup with one shard. The simulation has the tests that recover a cluster.
type scene struct {
	*testing.T
	original, copy *storetest.Memory
	keys           store.Keys
	root           backup.Root
	objects        int
	layer          string // of the newest root
}

func newScene(t *testing.T, keys store.Keys) *scene {
	s := &scene{T: t, original: storetest.NewMemory(), copy: storetest.NewMemory(), keys: keys}
	s.root = backup.Root{
		Format: 1, Epoch: 1, Shards: 1, SystemID: 7, WALSegmentSize: segment, Main: 1,
		Lines: []backup.BranchRecord{{Branch: 1, Timeline: 1}}, Stamps: []backup.Stamp{{Cluster: "a", Writer: "w"}},
	}
	s.claim(s.original, "a")
	s.archive('x', segment+100)
	s.upload(segment + 50)
	return s
}

func (s *scene) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *scene) claim(objects store.Store, id string) {
	owner := backup.Owner{Store: store.Encrypt(objects, s.keys), ID: id, Former: func() []string { return nil }}
	s.must(owner.Take(s.Context()))
}

func checksum(b []byte) uint32 { return crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)) }

func seal[T backup.Root | backup.Manifest](s *scene, v T) []byte {
	b, err := json.Marshal(v)
	s.must(err)
	return fmt.Appendf(b, "\n%08x\n", checksum(b))
}

func (s *scene) put(kind string, body []byte) backup.Layer {
	s.objects++
	name := fmt.Sprintf("%s/1/%08x-%032x-%012x", kind, 1, 0, s.objects)
	s.must(store.Encrypt(s.original, s.keys).Put(s.Context(), name, store.Bytes(body)))
	return backup.Layer{Object: name, Length: int64(len(body)), CRC: checksum(body)}
}

// upload replaces the layer, the manifest and the root, and collects the old layer and manifest.
func (s *scene) upload(end pg.LSN) {
	s.remove(s.original, "layers/")
	s.remove(s.original, "manifests/")
	layer := s.put("layers", bytes.Repeat([]byte("page"), 100))
	s.layer = layer.Object
	m := s.put("manifests", seal(s, backup.Manifest{Format: 1, Layers: []backup.Layer{layer}}))
	ref := backup.Ref{Object: m.Object, Length: m.Length, CRC: m.CRC}.String()
	s.root.Branches = []backup.BranchRoot{{Branch: 1, Manifests: []backup.ManifestRoot{{Ref: ref, LSN: end}, {Shard: placement.Metadata, Ref: ref, LSN: end}}}}
	s.root.Counter++
	s.root.Stamps[len(s.root.Stamps)-1].Serial++
	name := fmt.Sprintf("root/%016x-%016x", s.root.Epoch, s.root.Counter)
	s.must(store.Encrypt(s.original, s.keys).Put(s.Context(), name, store.Bytes(seal(s, s.root))))
}

// filledSpool has WAL that consists of one repeated byte.
type filledSpool struct {
	fill byte
	end  pg.LSN
}

func (f filledSpool) First() pg.LSN                             { return segment }
func (f filledSpool) Durable() pg.LSN                           { return f.end }
func (f filledSpool) DurableWAL() wal.Source                    { return f }
func (f filledSpool) WaitDurable(context.Context, pg.LSN) error { return nil }
func (f filledSpool) ReadWAL(p []byte, _ pg.LSN) (int, error) {
	return copy(p, bytes.Repeat([]byte{f.fill}, len(p))), nil
}

// archive replaces all WAL by that from the first segment up to an LSN.
func (s *scene) archive(fill byte, end pg.LSN) {
	s.remove(s.original, "wal/")
	a := archive.New(archive.Options{Store: store.Encrypt(s.original, s.keys), ID: testArchive, History: wal.History{Timeline: 1}})
	for _, needed := range []pg.LSN{segment + 1, end} {
		_, err := a.RepairWith(s.Context(), filledSpool{fill, end}, needed, nil, nil)
		s.must(err)
	}
	s.remove(s.original, segmentName(1)+".00000000-00000001-")
}

func segmentName(number int) string { return fmt.Sprintf("wal/7/00000001/00000001%016X", number) }

func (s *scene) contents(objects store.Store, prefix string) map[string]string {
	all := map[string]string{}
	s.must(objects.List(s.Context(), prefix, func(i store.Info) error {
		b, err := store.ReadAll(s.Context(), objects, i.Name, 0, -1)
		all[i.Name] = string(b)
		return err
	}))
	return all
}

func (s *scene) remove(objects store.Store, prefix string) {
	for name := range s.contents(objects, prefix) {
		s.must(objects.Delete(s.Context(), name))
	}
}

func (s *scene) corrupt(objects store.Store, prefix string) {
	for name, text := range s.contents(objects, prefix) {
		body := []byte(text)
		body[len(body)/4] ^= 1
		s.must(objects.Delete(s.Context(), name))
		s.must(objects.Put(s.Context(), name, store.Bytes(body)))
	}
}

// run fills in the options, and requires an outcome.
func (s *scene) run(opt Options, want error) Result {
	s.Helper()
	if opt.From == nil {
		opt.From = s.original
	}
	if opt.To == nil {
		opt.To = s.copy
	}
	opt.Keys = s.keys
	opt.Dir = s.TempDir()
	result, err := Run(s.Context(), opt)
	if !errors.Is(err, want) {
		s.Fatalf("got %v, want %v", err, want)
	}
	return result
}

// checkWhole requires that the copy has all that its root needs.
func (s *scene) checkWhole() {
	s.Helper()
	s.run(Options{From: s.copy, To: storetest.NewMemory()}, nil)
}

// before calls a function before the first request of a kind.
func before(objects store.Store, operation, prefix string, fn func()) store.Store {
	var once sync.Once
	return &storetest.Faulty{Store: objects, Decide: func(op, name string) storetest.Fault {
		if op == operation && strings.HasPrefix(name, prefix) {
			once.Do(fn)
		}
		return storetest.Fault{}
	}}
}

func TestEncryptedCopy(t *testing.T) {
	file := filepath.Join(t.TempDir(), "keys")
	if err := store.AddKey(file, "k"); err != nil {
		t.Fatal(err)
	}
	keys, err := store.ReadKeys(file)
	if err != nil {
		t.Fatal(err)
	}
	s := newScene(t, keys)
	s.run(Options{}, nil)
	s.checkWhole()
	first := s.contents(s.copy, "")
	for name, body := range first {
		if !strings.HasPrefix(body, "EPCRYPT1") {
			t.Errorf("%s is not encrypted", name)
		}
	}
	read := func() { t.Error("an update without changes has read a layer") }
	s.run(Options{From: before(s.original, "get", "layers/", read), To: before(s.copy, "get", "layers/", read)}, nil)
	second := s.contents(s.copy, "")
	delete(second, backup.CopyRootName(2)) // it records the time of the update
	if !maps.Equal(first, second) {
		t.Error("an update without changes has written more than a root")
	}
	s.upload(segment + 60)
	s.corrupt(s.original, s.layer)
	s.run(Options{}, ErrDamaged)
	s.keys = store.Keys{}
	s.run(Options{}, store.ErrKey)
}

func TestRefusalsChangeNothing(t *testing.T) {
	for name, change := range map[string]func(s *scene){
		"the live store":        func(s *scene) { s.copy = s.original },
		"the copy itself":       func(s *scene) { s.original = s.copy },
		"recovered from copy":   func(s *scene) { s.claim(s.copy, "b") },
		"no claim":              func(s *scene) { s.remove(s.copy, "owner/") },
		"damaged claim":         func(s *scene) { s.corrupt(s.copy, "owner/") },
		"root set back":         func(s *scene) { s.remove(s.original, "root/0000000000000001-0000000000000002") },
		"WAL set back":          func(s *scene) { s.archive('x', 2*segment+50) },
		"other WAL in pieces":   func(s *scene) { s.archive('y', 2*segment+200) },
		"other WAL in segments": func(s *scene) { s.archive('y', 3*segment) },
		"shorter layers":        func(s *scene) { s.upload(segment + 10) },
		"another cluster": func(s *scene) {
			s.root.Stamps = []backup.Stamp{{Cluster: "b", Writer: "v", Serial: 9}}
			s.upload(segment + 70)
		},
		"recovered from an older root": func(s *scene) {
			s.root.Stamps = []backup.Stamp{{Cluster: "a", Writer: "w", Serial: 1}, {Cluster: "b", Writer: "v"}}
			s.upload(segment + 70)
		},
		"recovered without a branch": func(s *scene) {
			s.root.Named = []backup.NamedRoot{{Branch: 2, Layers: []backup.Layer{s.put("sources/x.1/layers", []byte("branch"))}}}
			s.root.Named[0].Layers[0].Hi = segment
			s.upload(segment + 70)
			s.run(Options{}, nil)
			s.root.Named = nil
			s.root.Stamps = append(s.root.Stamps, backup.Stamp{Cluster: "b", Writer: "v"})
			s.upload(segment + 80)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t, store.Keys{})
			s.archive('x', 2*segment+100)
			s.upload(segment + 60)
			s.run(Options{}, nil)
			change(s)
			earlier := s.contents(s.copy, "")
			s.run(Options{Prune: true}, ErrRefused)
			if !maps.Equal(earlier, s.contents(s.copy, "")) {
				t.Error("the destination has changed")
			}
		})
	}
}

func TestEmptiedAndRebuiltOriginal(t *testing.T) {
	s := newScene(t, store.Keys{})
	s.run(Options{}, nil)
	s.remove(s.original, "")
	s.run(Options{Prune: true}, backup.ErrNoRoot)
	s.checkWhole()

	s.root.Counter = 0 // the same name, with other contents
	s.archive('x', 2*segment+10)
	s.upload(2 * segment)
	s.run(Options{Prune: true}, nil)
	s.checkWhole()
	if got := slices.Collect(maps.Keys(s.contents(s.copy, "layers/"))); !slices.Equal(got, []string{s.layer}) {
		t.Errorf("the copy has the layers %q", got)
	}
}

func TestDamagedOriginal(t *testing.T) {
	for prefix, updates := range map[string]bool{"layers/": false, "manifests/": false, segmentName(2): true} {
		for _, damage := range []func(*scene, store.Store, string){(*scene).corrupt, (*scene).remove} {
			s := newScene(t, store.Keys{})
			s.run(Options{}, nil)
			s.archive('x', 3*segment+10)
			s.upload(segment + 60)
			damage(s, s.original, prefix)
			result := s.run(Options{Prune: true}, ErrDamaged)
			if roots := len(s.contents(s.copy, "root/")); result.PrunedObjects > 0 || (roots == 2) != updates {
				t.Errorf("%s: %d roots, %+v", prefix, roots, result)
			}
		}
	}
	s := newScene(t, store.Keys{})
	s.run(Options{}, nil)
	s.remove(s.original, s.layer) // which the copy has
	s.run(Options{Prune: true}, ErrDamaged)
	s.upload(segment + 60)
	s.corrupt(s.original, "root/0000000000000001-0000000000000002")
	s.run(Options{Prune: true}, ErrDamaged)
	s.checkWhole()
}

func TestDamagedCopy(t *testing.T) {
	s := newScene(t, store.Keys{})
	s.run(Options{To: before(s.copy, "get", s.layer, func() { s.corrupt(s.copy, s.layer) })}, ErrDamaged)
	s.run(Options{}, ErrDamaged) // being there is not enough
	s.run(Options{Prune: true}, nil)

	s.remove(s.copy, "manifests/")
	s.run(Options{}, nil)
	s.corrupt(s.copy, "wal/")
	s.run(Options{Recheck: true}, ErrDamaged)
	s.run(Options{Recheck: true, Prune: true}, nil)
	s.checkWhole()
}

func TestKnownDamageFailsLaterUpdates(t *testing.T) {
	for name, mend := range map[string]func(s *scene){
		"replaced":         func(s *scene) { s.run(Options{Prune: true}, nil) },
		"deleted by hand":  func(s *scene) { s.remove(s.copy, s.layer) },
		"no longer needed": func(s *scene) { s.upload(segment + 60) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t, store.Keys{})
			undeletable := before(s.copy, "delete", "", func() { t.Error("an update without Prune has deleted") })
			s.run(Options{}, nil)
			s.corrupt(s.copy, s.layer)
			s.run(Options{To: undeletable, Recheck: true}, ErrDamaged)
			s.run(Options{To: undeletable}, ErrDamaged)
			mend(s)
			s.run(Options{To: undeletable}, nil)
			s.checkWhole()
			s.run(Options{Prune: true}, nil)
			if left := s.contents(s.copy, "suspects/"); len(left) > 0 {
				t.Errorf("the copy still has %q", left)
			}
		})
	}
}

func TestDamageFoundByAConcurrentUpdate(t *testing.T) {
	s := newScene(t, store.Keys{})
	s.run(Options{}, nil)
	s.corrupt(s.copy, s.layer)
	s.run(Options{From: before(s.original, "get", "root/", func() { s.run(Options{Recheck: true}, ErrDamaged) })}, ErrDamaged)
}

func TestDamageIsDescribed(t *testing.T) {
	s := newScene(t, store.Keys{})
	says := func(opt Options, text string) {
		t.Helper()
		opt.From = s.original
		opt.Dir = t.TempDir()
		if _, err := Run(t.Context(), opt); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), text) {
			t.Errorf("got %v, want %q", err, text)
		}
	}
	s.run(Options{}, nil)
	s.corrupt(s.original, s.layer)
	s.corrupt(s.copy, s.layer)
	says(Options{To: s.copy, Recheck: true}, "in both stores")
	says(Options{To: s.copy, Prune: true}, "in both stores")
	says(Options{To: storetest.NewMemory()}, "nothing can be recovered from it")

	s.archive('x', 3*segment+10)
	s.upload(segment + 60)
	s.remove(s.original, segmentName(2))
	says(Options{To: s.copy}, "how to accept the loss")
}

func TestInterruptionAtEachWrite(t *testing.T) {
	for allowed := int32(0); ; allowed++ {
		s := newScene(t, store.Keys{})
		s.run(Options{}, nil)
		s.archive('x', 3*segment+10)
		s.upload(3*segment + 5)
		s.remove(s.original, segmentName(1))
		var writes atomic.Int32
		failing := &storetest.Faulty{Store: s.copy, Decide: func(op, _ string) storetest.Fault {
			if (op == "put" || op == "delete") && writes.Add(1) > allowed {
				return storetest.Fault{Err: storetest.ErrInjected}
			}
			return storetest.Fault{}
		}}
		_, err := Run(t.Context(), Options{From: s.original, To: failing, Dir: t.TempDir(), Prune: true})
		s.checkWhole()
		s.run(Options{Prune: true}, nil)
		if !maps.Equal(s.contents(s.copy, "wal/"), s.contents(s.original, "wal/")) {
			t.Fatalf("after %d writes, the WAL differs", allowed)
		}
		if err == nil {
			return
		}
	}
}

func TestOriginalChangesMeanwhile(t *testing.T) {
	s := newScene(t, store.Keys{})
	from := before(s.original, "get", "layers/", func() { s.upload(segment + 60) })
	from = before(from, "get", "wal/", func() { s.archive('x', 2*segment) })
	s.run(Options{From: from}, nil)
	s.checkWhole()
}

func TestOvertakenByAnotherUpdate(t *testing.T) {
	s := newScene(t, store.Keys{})
	s.run(Options{}, nil)
	s.upload(segment + 60)
	s.run(Options{Prune: true, To: before(s.copy, "put", "root/", func() {
		s.upload(segment + 70)
		s.run(Options{Prune: true}, nil)
	})}, nil)
	s.checkWhole()
}

func TestRecoveryStopsAnUpdate(t *testing.T) {
	s := newScene(t, store.Keys{})
	s.run(Options{}, nil)
	s.upload(segment + 60)
	s.run(Options{Prune: true, To: before(s.copy, "put", "layers/", func() { s.claim(s.copy, "b") })}, ErrRefused)
	if roots := s.contents(s.copy, "root/"); len(roots) != 1 {
		t.Errorf("the copy has %d roots", len(roots))
	}
}

func TestPruneSparesKeptWALAndForeignFiles(t *testing.T) {
	s := newScene(t, store.Keys{})
	s.must(s.copy.Put(t.Context(), "layers/notes.txt", store.Bytes([]byte("mine"))))
	s.root.Keep.WAL = 24 * time.Hour
	s.archive('x', 4*segment+10)
	s.upload(4*segment + 5)
	s.run(Options{}, nil)
	s.remove(s.original, segmentName(2))
	if result := s.run(Options{Prune: true}, nil); result.PrunedObjects > 0 || len(result.Warnings) != 1 {
		t.Errorf("%+v", result)
	}
}
