package backup

import (
	"context"
	"io"
	"slices"
	"testing"

	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/deploy/test/storetest"
)

// rebalancing is a registry whose shards change their replicas during uploads. Only the goroutine of Run uses it.
type rebalancing struct {
	*Local
	changes  map[placement.Shard]int // how many more uploads of a shard meet a new epoch
	epochs   map[placement.Shard]uint64
	gone     []placement.Shard // that another node uploads now
	onChange func()
}

func newRebalancing(local *Local, changes map[placement.Shard]int) *rebalancing {
	return &rebalancing{Local: local, changes: changes, epochs: map[placement.Shard]uint64{}, onChange: func() {}}
}

func (r *rebalancing) Current(branch uint32, shard placement.Shard) Current {
	current := r.Local.Current(branch, shard)
	current.Epoch += r.epochs[shard]
	return current
}

func (r *rebalancing) Set(ctx context.Context, branch uint32, shard placement.Shard, old Current, next Next) error {
	if r.changes[shard] == 0 {
		return r.Local.Set(ctx, branch, shard, old, next)
	}
	r.changes[shard]--
	r.epochs[shard]++
	r.onChange()
	return ErrConflict
}

func (r *rebalancing) Mine(branch uint32) []placement.Shard {
	return slices.DeleteFunc(r.Local.Mine(branch), func(shard placement.Shard) bool { return slices.Contains(r.gone, shard) })
}

// uploadNow runs an uploader for one call of Now.
func uploadNow(t *testing.T, u *Uploader) error {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- u.Run(ctx) }()
	err := u.Now(ctx)
	cancel()
	<-done
	return err
}

func TestNowOutlastsARebalancing(t *testing.T) {
	const changes = 3 * maxOvertaken
	w, objects := newWorld(t, 1), storetest.NewMemory()
	w.grow(60)
	asked := w.lsn
	u, local := w.uploader(objects, t.TempDir())
	registry := newRebalancing(local, map[placement.Shard]int{1: changes})
	registry.onChange = func() { w.grow(10) }
	u.opt.Registry = registry
	if err := uploadNow(t, u); err != nil {
		t.Fatal(err)
	}
	if hi := w.recover(objects); hi < asked {
		t.Errorf("recovered up to %s, want %s", hi, asked)
	}
	const want = testShards + changes + 1 // the last is the metadata
	if layers := u.Status().Layers; layers != want {
		t.Errorf("exported %d layers, want %d: only the refused shard needs another", layers, want)
	}
}

// losingShard is a page store that gives a shard to another node just before its export.
type losingShard struct {
	*chunk.Store
	registry *rebalancing
	shard    placement.Shard
}

func (h losingShard) ExportLayer(ctx context.Context, spec chunk.LayerSpec, w io.Writer) (chunk.Layer, error) {
	if spec.Shard != h.shard {
		return h.Store.ExportLayer(ctx, spec, w)
	}
	h.registry.gone = append(h.registry.gone, h.shard)
	return chunk.Layer{}, chunk.ErrNotHere
}

func TestNowLeavesAMovedShardToItsNewNode(t *testing.T) {
	const moved = 1
	w := newWorld(t, 1)
	w.grow(60)
	u, local := w.uploader(storetest.NewMemory(), t.TempDir())
	registry := newRebalancing(local, nil)
	u.opt.Registry = registry
	u.opt.History = losingShard{w.s, registry, moved}
	if err := uploadNow(t, u); err != nil {
		t.Fatal(err)
	}
	for _, shard := range allShards(testShards) {
		uploaded := local.Current(testBranch, shard).LSN == w.lsn
		if uploaded == (shard == moved) {
			t.Errorf("shard %d was uploaded: %t", shard, uploaded)
		}
	}
	if metadata := local.Current(testBranch, placement.Metadata); metadata.Ref != "" {
		t.Errorf("the metadata has passed the missing shard: %+v", metadata)
	}
}
