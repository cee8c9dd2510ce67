package backup

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync"

	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Verifier proves that the object store has versions before a node evicts its own copy of them. It reads each layer
// back once.
type Verifier struct {
	Source *Source
	Store  store.Store // the store of Source, optionally rate-limited

	mu     sync.Mutex
	intact map[shardKey][]Layer // of the manifests, as far as they were read back
}

// Needs describes the versions of a shard that a node is about to evict.
type Needs struct {
	After, To pg.LSN   // the versions in (After, To]
	Horizon   pg.LSN   // reads below it occur only at Pins
	Pins      []pg.LSN // LSNs that must stay readable below Horizon
}

// Verify checks that the current manifest of a shard answers the reads that a node would no longer answer, and that the
// layers with those versions are intact. It returns the pins that the layers do not serve.
func (v *Verifier) Verify(ctx context.Context, branch uint32, shard placement.Shard, needs Needs) (unserved []pg.LSN, err error) {
	key := shardKey{branch, shard}
	ref := v.Source.registry.Current(branch, shard).Ref
	if ref == "" {
		return nil, fmt.Errorf("shard %d of lineage %d was never backed up", shard, branch)
	}
	m, err := ReadManifest(ctx, v.Store, ref) // not from memory: the object store may have lost everything since
	if err != nil {
		return nil, err
	}
	oldest := max(needs.After, needs.Horizon)
	if m.Branch != branch || m.Shard != shard || len(m.Layers) == 0 || m.Lo() > oldest || m.Hi < needs.To {
		return nil, fmt.Errorf("the backup of shard %d of lineage %d covers %s to %s, which does not include %s to %s",
			shard, branch, m.Lo(), m.Hi, oldest, needs.To)
	}
	if err := v.readBack(ctx, key, m, needs); err != nil {
		return nil, err
	}
	unserved = slices.DeleteFunc(slices.Clone(needs.Pins), func(at pg.LSN) bool { return at >= m.Lo() })
	if len(unserved) == 0 {
		return nil, nil
	}
	base, err := v.Source.open(m, m.Layers[0])
	if err != nil {
		return nil, v.Source.failed(ctx, m.Layers[0], err)
	}
	return slices.DeleteFunc(unserved, func(at pg.LSN) bool { return slices.Contains(base.Leased, at) }), nil
}

func (v *Verifier) readBack(ctx context.Context, key shardKey, m *Manifest, needs Needs) error {
	damage := v.Source.Damage
	v.mu.Lock()
	intact := slices.Clone(v.intact[key])
	v.mu.Unlock()
	intact = slices.DeleteFunc(intact, func(l Layer) bool { return !slices.Contains(m.Layers, l) || damage.Err(l) != nil })
	defer func() {
		v.mu.Lock()
		defer v.mu.Unlock()
		if v.intact == nil {
			v.intact = map[shardKey][]Layer{}
		}
		v.intact[key] = intact
	}()
	for _, l := range m.Layers {
		if l.Hi < needs.After || (l.Delta && (l.Empty || l.Lo >= needs.To)) || slices.Contains(intact, l) {
			continue
		}
		if err := damage.download(ctx, v.Store, key, []Layer{l}, func() error { return v.readWhole(ctx, l) }); err != nil {
			return fmt.Errorf("%s from %s to %s: %w", key, l.Lo, l.Hi, err)
		}
		intact = append(intact, l)
	}
	return nil
}

func (v *Verifier) readWhole(ctx context.Context, l Layer) error {
	r := newLayerReader(ctx, v.Store, l)
	defer r.close()
	buffer := make([]byte, 256<<10) // Discard alone reads 8 KiB at a time
	if _, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, r, buffer); err != nil {
		return inputError(ctx, l, err)
	}
	return nil
}

// BytesBetween estimates how much the versions in (after, to] take in the layers.
func (m *Manifest) BytesBetween(after, to pg.LSN) (n int64) {
	for _, l := range m.Layers {
		if lo, hi := max(l.Lo, after), min(l.Hi, to); lo < hi && !l.Empty {
			n += int64(float64(l.Length) * float64(hi-lo) / float64(l.Hi-l.Lo))
		}
	}
	return n
}
