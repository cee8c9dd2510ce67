package backup

import (
	"context"
	"encoding/json"
	"io"
	"time"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
)

// A named branch is not sharded. Its backup is a short list of layers with all of its versions, which the cluster keeps in
// place of manifests.

// NamedRoot is a branch in a Root.
type NamedRoot struct {
	Branch uint32
	Layers []Layer
	Record json.RawMessage `json:",omitempty"` // opaque to this package
}

// namedRegistry is a Registry that knows named branches.
type namedRegistry interface{ Named() []NamedRoot }

// asManifest describes the layers for inventories.
func (n NamedRoot) asManifest() *Manifest {
	return &Manifest{Branch: n.Branch, Shard: placement.Metadata, Layers: n.Layers}
}

// UploadLayer stores the layer that write produces as an object of its own, and returns the upload time by the store's
// clock.
func (u *Uploader) UploadLayer(ctx context.Context, write func(io.Writer) (chunk.Layer, error)) (Layer, time.Time, error) {
	p, exported, err := u.stage(func(p *pack) (chunk.Layer, error) { return write(p) })
	if err != nil {
		return Layer{}, time.Time{}, err
	}
	defer p.close()
	object, err := u.uploadPack(ctx, p, "layers", exported.Branch, 0)
	l := p.describe(exported)
	l.Object = object.Name
	return l, object.Modified, err
}

// ReadLayer reads a layer as a stream, which fails at its end if the checksum is wrong.
func ReadLayer(ctx context.Context, s store.Store, l Layer) io.ReadCloser {
	return newLayerReader(ctx, s, l)
}
