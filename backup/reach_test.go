package backup

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

const reachSegment = 1 << 20

// sketch builds Contents with one shard. Its positions are numbers of segments.
type sketch struct{ Contents }

// newSketch has uploads of lineage 1 at 2, 4 and 6, and WAL up to 8.
func newSketch() *sketch {
	s := &sketch{Contents{Objects: map[string]store.Info{}, Manifests: map[string]*Manifest{}}}
	s.Roots = []*Root{s.root(2, 4, 6)}
	s.archive(1, 1, 8)
	return s
}

func (s *sketch) root(uploads ...pg.LSN) *Root {
	lineage := BranchRoot{Branch: 1}
	for shard, kind := range map[placement.Shard]string{0: "pages", placement.Metadata: "metadata"} {
		m := &Manifest{Branch: 1, Shard: shard}
		for i, end := range uploads {
			name := fmt.Sprintf("layers/%s-%d-%d", kind, m.Hi/reachSegment, end)
			s.Objects[name] = store.Info{Size: 1}
			m.Layers = append(m.Layers, Layer{Object: name, Length: 1, Delta: i > 0, Lo: m.Hi, Hi: end * reachSegment})
			m.Hi = end * reachSegment
		}
		ref := Ref{Object: fmt.Sprintf("manifests/%s-%d", kind, m.Hi/reachSegment), Length: 1}
		s.Objects[ref.Object] = store.Info{Size: 1}
		s.Manifests[ref.String()] = m
		lineage.Manifests = append(lineage.Manifests, ManifestRoot{Shard: shard, Ref: ref.String(), LSN: m.Hi})
	}
	return &Root{
		Epoch: 1, Shards: 1, SystemID: 7, WALSegmentSize: reachSegment, Main: 1,
		Lines: []BranchRecord{{Branch: 1, Timeline: 1, Start: reachSegment}}, Branches: []BranchRoot{lineage},
	}
}

func sketchedWAL(timeline, segment int) string {
	return fmt.Sprintf("wal/7/%08X/%08X%016X", timeline, timeline, segment)
}

func (s *sketch) archive(timeline, from, to int) {
	for segment := from; segment < to; segment++ {
		s.Objects[sketchedWAL(timeline, segment)] = store.Info{Size: 1}
	}
}

func TestReach(t *testing.T) {
	failOver := func(s *sketch) {
		s.Roots[0].Main = 2
		s.Roots[0].Lines = append(s.Roots[0].Lines, BranchRecord{
			Branch: 2, Parent: 1, Fork: 7 * reachSegment, Timeline: 2, History: []byte("1\t0/700000\tfailover\n"),
		})
		s.archive(2, 7, 10)
	}
	merge := func(s *sketch) { s.Roots = []*Root{s.root(7), s.Roots[0]} }
	copied := func(s *sketch) {
		root := s.Roots[0]
		root.Epoch = 0
		root.Counter = 1
		root.Copied = []CopiedWAL{{Archive: root.SystemOf(1).ID, Timeline: 1, End: 8 * reachSegment}}
	}
	expire := func(s *sketch) { s.Roots[0].Horizons = map[uint32]pg.LSN{1: 5 * reachSegment} }
	for name, c := range map[string]struct {
		change      func(*sketch)
		lost        []string
		layers, end pg.LSN // of main
		limited     bool
	}{
		"intact":                          {nil, nil, 6, 8, false},
		"WAL that no recovery reads":      {nil, []string{sketchedWAL(1, 3)}, 6, 8, false},
		"a gap":                           {nil, []string{sketchedWAL(1, 6)}, 6, 6, true},
		"the last WAL of a copy":          {copied, []string{sketchedWAL(1, 7)}, 6, 7, true},
		"a delta":                         {nil, []string{"layers/pages-2-4"}, 2, 8, false},
		"a delta and its WAL":             {nil, []string{"layers/pages-4-6", sketchedWAL(1, 5)}, 4, 4, true},
		"a delta below the horizon":       {expire, []string{"layers/pages-2-4"}, 0, 0, true},
		"metadata and its WAL":            {nil, []string{"layers/metadata-4-6", sketchedWAL(1, 5)}, 4, 5, true},
		"the base":                        {nil, []string{"layers/pages-0-2"}, 0, 0, true},
		"a merged base":                   {merge, []string{"layers/pages-0-7"}, 6, 8, false},
		"a manifest with an earlier root": {merge, []string{"manifests/pages-7"}, 6, 8, false},
		"a fork without layers":           {failOver, nil, 0, 10, false},
		"a gap before the fork":           {failOver, []string{sketchedWAL(1, 6)}, 0, 0, true},
		"a delta before the fork":         {failOver, []string{"layers/pages-4-6"}, 0, 10, false},
		"a delta and WAL before the fork": {failOver, []string{"layers/pages-4-6", sketchedWAL(1, 5)}, 0, 0, true},
		"a new history":                   {func(s *sketch) { s.Roots[0].Main = 2 }, nil, 0, 0, true},
	} {
		for _, how := range []string{"corrupt", "missing"} {
			s := newSketch()
			if c.change != nil {
				c.change(s)
			}
			for _, object := range c.lost {
				if how == "missing" {
					delete(s.Objects, object)
				} else {
					s.Damaged = append(s.Damaged, object)
				}
			}
			reach, err := s.Reach()
			if err != nil {
				t.Fatal(err)
			}
			got := reach.Lineages[reach.Main]
			if got.Layers != c.layers*reachSegment || got.End != c.end*reachSegment || (got.Limit != nil) != c.limited {
				t.Errorf("%s, %s: %+v", name, how, got)
			}
		}
	}
}

func TestReachOfABranchNeedsItsFork(t *testing.T) {
	s := newSketch()
	layer := Layer{Object: "layers/branch", Length: 1, Lo: 7 * reachSegment, Hi: 9 * reachSegment}
	s.Objects[layer.Object] = store.Info{Size: 1}
	s.Roots[0].Named = []NamedRoot{{Branch: 2, Layers: []Layer{layer}, Record: []byte(`{"Parent": 1, "Fork": "0/700000"}`)}}
	reach, err := s.Reach()
	if err != nil || reach.Lineages[2].End != layer.Hi || !slices.Contains(reach.Needs, Need{Layer: layer, Branch: 2}) {
		t.Fatalf("%+v, %v", reach, err)
	}
	delete(s.Objects, sketchedWAL(1, 6))
	reach, err = s.Reach()
	if err != nil || reach.Lineages[2].End != 0 || !errors.Is(reach.Lineages[2].Limit, ErrParentBehind) {
		t.Fatalf("%+v, %v", reach, err)
	}
}
