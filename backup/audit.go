package backup

import (
	"context"
	"fmt"
	"io"
	"slices"

	"everpage/backup/store"
	"everpage/cluster/placement"
)

// audit finds missing and damaged layers and manifests. It costs two listings, and reads only the suspected objects.
// The errors of its checks are those of store.CheckObject.
type audit struct {
	store    store.Store
	listed   map[string]store.Info
	suspects []string
}

func newAudit(ctx context.Context, s store.Store, suspects []string) (*audit, error) {
	a := &audit{store: s, listed: map[string]store.Info{}, suspects: suspects}
	for _, dir := range []string{layersDir, manifestsDir} {
		err := s.List(ctx, dir, func(i store.Info) error {
			a.listed[i.Name] = i
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return a, nil
}

// check checks a layer, or a manifest that is described as one.
func (a *audit) check(ctx context.Context, l Layer) error {
	switch {
	case slices.Contains(a.suspects, l.Object):
		return CheckLayer(ctx, a.store, l)
	case a.listed[l.Object].Size >= l.Offset+l.Length:
		return nil
	}
	return store.CheckObject(ctx, a.store, l.Object, l.Offset+l.Length, nil) // it may be newer than the listing
}

// CheckLayer reads a whole layer and verifies its checksum. Its errors are those of store.CheckObject.
func CheckLayer(ctx context.Context, s store.Store, l Layer) error {
	return store.CheckObject(ctx, s, l.Object, l.Offset+l.Length, func() error {
		r := newLayerReader(ctx, s, l)
		defer r.close()
		_, err := io.Copy(io.Discard, r)
		return err
	})
}

// extent describes the bytes of a manifest as a layer, which has the same kind of checksum.
func (r Ref) extent() Layer {
	return Layer{Object: r.Object, Offset: r.Offset, Length: r.Length, CRC: r.CRC}
}

func (k shardKey) String() string {
	if k.shard == placement.Metadata {
		return fmt.Sprintf("the metadata of lineage %d", k.branch)
	}
	return fmt.Sprintf("shard %d of lineage %d", k.shard, k.branch)
}

// checkRoot reads a root. Its errors are those of store.CheckObject.
func checkRoot(ctx context.Context, s store.Store, name string) (root *Root, err error) {
	root, err = readRoot(ctx, s, name)
	if err == nil {
		return root, nil
	}
	err = store.CheckObject(ctx, s, name, 0, func() error {
		root, err = readRoot(ctx, s, name)
		return err
	})
	return root, err
}
