package storecopy

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

func (s *scene) writeRoot() {
	s.root.Counter++
	name := fmt.Sprintf("root/%016x-%016x", s.root.Epoch, s.root.Counter)
	s.must(s.original.Put(s.Context(), name, store.Bytes(seal(s, s.root))))
}

// beginHistory makes lineage 2 main, without layers.
func (s *scene) beginHistory() {
	s.root.Main = 2
	s.root.Lines = append(s.root.Lines, backup.BranchRecord{Branch: 2, Timeline: 1})
	s.writeRoot()
}

func (s *scene) putLayer(lo, hi pg.LSN) backup.Layer {
	layer := s.put("layers", []byte("pages"))
	layer.Lo = lo
	layer.Hi = hi
	layer.Delta = lo < hi
	return layer
}

// uploadHistory sets the layers of lineage 2.
func (s *scene) uploadHistory(layers ...backup.Layer) {
	end := layers[len(layers)-1].Hi
	m := s.put("manifests", seal(s, backup.Manifest{Format: 1, Branch: 2, Hi: end, Layers: layers}))
	ref := backup.Ref{Object: m.Object, Length: m.Length, CRC: m.CRC}.String()
	manifests := []backup.ManifestRoot{{Ref: ref, LSN: end}, {Shard: placement.Metadata, Ref: ref, LSN: end}}
	s.root.Branches = append(s.root.Branches[:1], backup.BranchRoot{Branch: 2, Manifests: manifests})
	s.writeRoot()
}

// findsDamage runs an update, and requires a text in its error.
func (s *scene) findsDamage(text string) {
	s.Helper()
	_, err := Run(s.Context(), Options{From: s.original, To: s.copy, Dir: s.TempDir(), Prune: true})
	if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), text) {
		s.Fatalf("got %v, want %q", err, text)
	}
}

func (s *scene) checkCopyReaches(branch uint32, want pg.LSN) {
	s.Helper()
	contents, err := backup.ReadContents(s.Context(), s.copy, nil, nil)
	s.must(err)
	reach, err := contents.Reach()
	s.must(err)
	if got := reach.Lineages[branch]; got.End != want {
		s.Errorf("lineage %d: got %+v, want the end %s", branch, got, want)
	}
}

func TestNewHistoryIsNotUploadedYet(t *testing.T) {
	s := newScene(t, store.Keys{})
	s.beginHistory()
	s.run(Options{}, ErrIncomplete)
	s.checkCopyReaches(1, segment+100)
	s.uploadHistory(s.putLayer(segment+70, segment+70))
	s.run(Options{}, nil)
}

func TestCopyGoesAroundADamagedHistory(t *testing.T) {
	for _, damage := range []func(*scene, store.Store, string){(*scene).corrupt, (*scene).remove} {
		s := newScene(t, store.Keys{})
		intact := s.contents(s.original, s.layer)[s.layer]
		damage(s, s.original, s.layer)
		s.beginHistory()
		s.uploadHistory(s.putLayer(segment+70, segment+70))
		for _, end := range []pg.LSN{segment + 100, 2*segment + 10} {
			s.archive('x', end)
			s.findsDamage("in the copy, lineage 1 has no state")
			s.checkCopyReaches(2, end)
		}

		s.remove(s.original, s.layer)
		s.must(s.original.Put(t.Context(), s.layer, store.Bytes([]byte(intact))))
		s.run(Options{}, nil)
		s.checkWhole()
	}
}

func TestWALOfTheCopyReplacesADamagedLayer(t *testing.T) {
	s := newScene(t, store.Keys{})
	s.archive('x', 2*segment+10)
	s.upload(2*segment + 5)
	s.beginHistory()
	base := s.putLayer(segment+70, segment+70)
	s.uploadHistory(base)
	s.run(Options{}, nil)

	s.archive('x', 3*segment+10)
	delta := s.putLayer(base.Hi, 3*segment+5)
	s.uploadHistory(base, delta)
	s.remove(s.original, segmentName(1))
	s.corrupt(s.original, delta.Object)
	s.findsDamage("the copy was updated")
	s.checkCopyReaches(2, 3*segment+10)
}

func TestDamageNeverCostsTheCopyALineage(t *testing.T) {
	s := newScene(t, store.Keys{})
	s.run(Options{}, nil)
	s.upload(segment + 60)
	s.corrupt(s.original, s.layer)
	s.beginHistory()
	s.uploadHistory(s.putLayer(segment+70, segment+70))
	s.findsDamage("only the copy has lineage 1")
	s.checkWhole()

	s.root.Lines[0].Deleted = true
	s.writeRoot()
	s.findsDamage("the copy was updated")
}
