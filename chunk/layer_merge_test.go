package chunk

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// layerStack is the layers of one shard, oldest first.
type layerStack struct {
	t      testing.TB
	s      *Store
	branch uint32
	shard  placement.Shard
	layers [][]byte
	hi     pg.LSN
}

// extend adds a layer with all that the store has beyond the stack.
func (k *layerStack) extend() {
	k.t.Helper()
	var b bytes.Buffer
	l, err := k.s.ExportLayer(k.t.Context(), LayerSpec{Branch: k.branch, Shard: k.shard, From: k.hi, Delta: k.hi != 0}, &b)
	if err != nil {
		k.t.Fatal(err)
	}
	k.layers, k.hi = append(k.layers, b.Bytes()), l.Hi
}

func openLayers(layers ...[]byte) (files []*LayerFile, err error) {
	for _, b := range layers {
		f, err := OpenLayer(bytes.NewReader(b), int64(len(b)))
		if err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	return files, nil
}

// merge replaces some layers by one, and returns that.
func (k *layerStack) merge(from, to int) *LayerFile {
	k.t.Helper()
	files, err := openLayers(k.layers[from:to]...)
	var b bytes.Buffer
	if err == nil {
		_, err = k.s.MergeLayers(k.t.Context(), files, MergeSpec{}, &b)
	}
	if err == nil {
		files, err = openLayers(b.Bytes())
	}
	if err != nil {
		k.t.Fatal(err)
	}
	k.layers = slices.Replace(k.layers, from, to, b.Bytes())
	return files[0]
}

// restoredFrom is a store that has a world's metadata, and its pages from the stacks.
func restoredFrom(x *world, stacks []*layerStack) *world {
	t, ctx := x.t, x.t.Context()
	y := unopenedWorld(t, x.g)
	y.s = mustOpen(t, y.opt)
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, k := range stacks { // as in a recovery: a parent that is filled before its child exists is filled again
		if k.shard == 0 {
			copyMetadata(t, x.s, y.s, k.branch)
		}
	}
	for _, k := range stacks {
		must(y.s.Own(k.branch, k.shard))
		im, err := y.s.Import(k.branch, k.shard, nil)
		must(nil, err)
		for _, b := range k.layers {
			must(im.Add(ctx, bytes.NewReader(b)))
		}
		must(nil, im.Finish())
	}
	y.resume()
	return y
}

// However layers are merged while the horizon moves and pins come and go, they answer as the model does: with
// truncations, copies of databases, and on a branch whose parent has lost the history around the fork.
func TestMergeLayers_Slow(t *testing.T) {
	rng := rand.New(rand.NewPCG(randtest.Seed(t), 31))
	for round := range 2 * randtest.Rounds(1) {
		var x *world
		branches := []uint32{testBranch}
		if round%2 == 0 {
			x = newWorld(t, rng)
		} else {
			x, branches = forked(t, rng), []uint32{parentBranch, testBranch}
		}
		var stacks []*layerStack
		for _, b := range branches {
			for shard := range placement.Shard(x.opt.Shards) {
				stacks = append(stacks, &layerStack{t: t, s: x.s, branch: b, shard: shard})
			}
		}
		for step := range 10 {
			x.advance(5 + rng.IntN(40))
			for _, k := range stacks {
				k.extend()
			}
			p, _ := x.s.Progress(testBranch)
			between := func(lo, hi pg.LSN) pg.LSN { return lo + pg.LSN(rng.Uint64N(uint64(hi-lo)+1)) }
			low := max(p.Horizon, p.Consistent, p.Fork+1)
			if rng.IntN(2) == 0 {
				horizon := between(low, x.high)
				pins := slices.DeleteFunc(slices.Clone(p.Pins), func(pg.LSN) bool { return rng.IntN(4) == 0 })
				x.pin(horizon, append(pins, between(low, horizon))...)
				if parent, ok := x.s.Progress(parentBranch); ok {
					if err := x.s.SetHorizon(parentBranch, parent.Resume, nil); err != nil {
						t.Fatal(err)
					}
				}
			}
			for _, k := range stacks {
				from := rng.IntN(len(k.layers))
				if rng.IntN(3) == 0 {
					k.merge(from, from+1+rng.IntN(len(k.layers)-from))
				}
			}
			if step%5 == 4 {
				y := restoredFrom(x, stacks)
				y.every(4)
				y.close()
			}
		}
		x.close()
	}
}

// A base layer keeps one version of a page for each moment, and none that a truncation hides from all of them.
func TestMergedBaseKeepsOnlyWhatIsRead(t *testing.T) {
	s, w := openWriter(t, testOptions(vfs.NewMem()))
	key := testPage(5, 0)
	k := &layerStack{t: t, s: s, branch: testBranch, shard: s.Shard(key)}
	for lsn := pg.LSN(100); lsn <= 800; lsn += 100 {
		err := w.Image(key, lsn, Origin{}, image(lsn))
		if lsn == 600 || lsn == 800 {
			err = errors.Join(err, w.Truncate(key.RelFork, lsn+10, 0))
		}
		if err := errors.Join(err, w.Commit(Progress{Start: 100, Consistent: 100, Readable: lsn + 50, Resume: lsn + 50})); err != nil {
			t.Fatal(err)
		}
		k.extend()
	}
	for _, c := range []struct {
		horizon    pg.LSN
		pins, want []pg.LSN
	}{
		{450, []pg.LSN{250, 260}, []pg.LSN{800, 700, 600, 500, 400, 200}},
		{650, []pg.LSN{260, 609}, []pg.LSN{800, 700, 600, 200}},
		{650, []pg.LSN{260}, []pg.LSN{800, 700, 200}},
		{810, nil, nil},
	} {
		if err := s.SetHorizon(testBranch, c.horizon, c.pins); err != nil {
			t.Fatal(err)
		}
		var got []pg.LSN
		f := k.merge(0, len(k.layers))
		in := &mergeInput{file: f}
		in.read(t.Context(), func(struct{}) bool {
			got = append(got, in.version.lsn)
			return in.page == s.pagePrefix(testBranch, key)
		})
		if in.err != nil || !slices.Equal(got, c.want) || f.Lo != c.horizon || !slices.Equal(f.Leased, c.pins) {
			t.Errorf("horizon %d, pins %d: versions %d from %d with pins %d, %v; want %d", c.horizon, c.pins, got, f.Lo, f.Leased, in.err, c.want)
		}
	}
}

// A flipped bit in a layer either makes the merge fail and name that layer, or does not change the result.
func TestMergeOfDamagedLayers(t *testing.T) {
	x := newWorld(t, rand.New(rand.NewPCG(randtest.Seed(t), 32)))
	defer x.close()
	s, w := x.s, x.w
	key := testPage(99, 0)
	k := &layerStack{t: t, s: s, branch: testBranch, shard: s.Shard(key)}
	for i := range pg.LSN(3) {
		lsn := x.m.start + 100*i
		if err := errors.Join(w.Image(key, lsn, Origin{}, image(lsn)), w.Commit(Progress{Start: x.m.start, Consistent: x.m.start, Readable: lsn, Resume: lsn})); err != nil {
			t.Fatal(err)
		}
		k.extend()
	}
	merge := func(files []*LayerFile) ([]byte, error) {
		var b bytes.Buffer
		_, err := s.MergeLayers(t.Context(), files, MergeSpec{}, &b)
		return b.Bytes(), err
	}
	files, err := openLayers(k.layers...)
	if err != nil {
		t.Fatal(err)
	}
	want, err := merge(files)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.MergeLayers(t.Context(), []*LayerFile{files[0], files[2]}, MergeSpec{}, io.Discard); err == nil {
		t.Error("layers with a gap between them were merged")
	}
	for try := range 12 {
		i := x.rng.IntN(len(k.layers))
		part := files[i].parts[0]
		at := part.Offset
		if try > 0 {
			at += x.rng.Int64N(part.Length)
		}
		k.layers[i][at] ^= 1
		damaged, err := openLayers(k.layers...)
		if err != nil {
			t.Fatal(err)
		}
		got, err := merge(damaged)
		if input, ok := errors.AsType[*MergeInputError](err); ok && input.Index != i || !ok && (err != nil || try == 0 || !bytes.Equal(got, want)) {
			t.Errorf("byte %d of layer %d was changed: %v", at, i, err)
		}
		k.layers[i][at] ^= 1
	}
}
