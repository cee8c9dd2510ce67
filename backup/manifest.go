package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"
	"time"

	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// manifestFormat is the newest format of manifests that this release writes and reads.
const manifestFormat = 1

// Ref locates a manifest within an object. The registry stores its text form.
type Ref struct {
	Object         string
	Offset, Length int64
	CRC            uint32
}

// String returns the reference as text; "" for none.
func (r Ref) String() string {
	if r.Object == "" {
		return ""
	}
	return fmt.Sprintf("%s:%d:%d:%08x", r.Object, r.Offset, r.Length, r.CRC)
}

// ParseRef reads a reference's text.
func ParseRef(text string) (r Ref, err error) {
	if text == "" {
		return r, nil
	}
	f := strings.Split(text, ":")
	bad := fmt.Errorf("invalid manifest reference %q", text)
	if len(f) != 4 || store.CheckName(f[0]) != nil {
		return r, bad
	}
	r.Object = f[0]
	var crc uint64
	var errs [3]error
	r.Offset, errs[0] = strconv.ParseInt(f[1], 10, 64)
	r.Length, errs[1] = strconv.ParseInt(f[2], 10, 64)
	crc, errs[2] = strconv.ParseUint(f[3], 16, 32)
	r.CRC = uint32(crc)
	if errors.Join(errs[:]...) != nil || r.Offset < 0 || r.Length <= 0 {
		return Ref{}, bad
	}
	return r, nil
}

// Manifest lists the layers of one shard of a lineage. It is immutable; an update writes a new one.
type Manifest struct {
	Format        int
	Branch        uint32
	Shard         placement.Shard
	Shards        uint32
	SegmentBlocks uint32
	Epoch         uint64 // of the shard, when it was written
	Hi            pg.LSN // the layers have all versions up to here
	Layers        []Layer
	Image         *Layer    `json:",omitempty"` // the newest image layer; see image.go
	OlderImages   []Layer   `json:",omitempty"` // oldest first; older releases drop them
	Base          BaseStats `json:",omitzero"`  // older releases do not record it
}

// BaseStats estimates what the bytes of a manifest's base layer are kept for. Reads never depend on it.
type BaseStats struct {
	Written time.Time
	From    pg.LSN     // where the layer's history starts
	History int64      `json:",omitempty"` // bytes for the versions above From
	Pages   int64      `json:",omitempty"` // bytes for the pages as of From; metadata: for the sizes of files
	Blocks  int64      `json:",omitempty"` // size of the shard's relations at From; metadata: the number of files
	Pins    []PinSize  `json:",omitempty"`
	Pruned  PruneStats `json:",omitzero"`
}

// PinSize is how many bytes a base layer keeps for a pin and for no later moment.
type PinSize struct {
	LSN   pg.LSN
	Bytes int64
}

// Layer is one layer in the store: the stream that chunk exports, which can also be read at random.
type Layer struct {
	Object         string
	Offset, Length int64
	CRC            uint32
	Delta          bool `json:",omitempty"`
	Empty          bool `json:",omitempty"` // it has no versions, so reads can skip it; not set by older releases
	Lo, Hi         pg.LSN
}

// Lo returns the oldest LSN that the manifest's layers can serve.
func (m *Manifest) Lo() pg.LSN {
	if len(m.Layers) == 0 {
		return 0
	}
	return m.Layers[0].Lo
}

// Bytes returns the stored size of the layers, excluding image layers.
func (m *Manifest) Bytes() int64 { return bytesOf(m.Layers) }

func bytesOf(layers []Layer) (n int64) {
	for _, l := range layers {
		n += l.Length
	}
	return n
}

// check tells whether the layers join.
func (m *Manifest) check() error {
	if m.Format < 1 || m.Format > manifestFormat {
		return fmt.Errorf("manifest of shard %d has format %d, but this release supports up to %d", m.Shard, m.Format, manifestFormat)
	}
	for _, l := range m.Images() {
		if l.Delta || l.Lo != l.Hi || l.Hi > m.Hi || store.CheckName(l.Object) != nil || l.Offset < 0 || l.Length <= 0 {
			return fmt.Errorf("manifest of shard %d: an image layer is malformed", m.Shard)
		}
	}
	for i, l := range m.Layers {
		switch {
		case i == 0 && l.Delta, i > 0 && !l.Delta:
			return fmt.Errorf("manifest of shard %d: layer %d is in the wrong place", m.Shard, i)
		case i > 0 && l.Lo != m.Layers[i-1].Hi:
			return fmt.Errorf("manifest of shard %d: a layer ends at %s, but the next starts at %s", m.Shard, m.Layers[i-1].Hi, l.Lo)
		case l.Hi < l.Lo, l.Hi > m.Hi, store.CheckName(l.Object) != nil, l.Offset < 0, l.Length <= 0:
			return fmt.Errorf("manifest of shard %d: layer %d is malformed", m.Shard, i)
		}
	}
	return nil
}

// ReadManifest reads a manifest and checks it.
func ReadManifest(ctx context.Context, s store.Store, text string) (*Manifest, error) {
	ref, err := ParseRef(text)
	if err != nil {
		return nil, err
	}
	b, err := store.ReadAll(ctx, s, ref.Object, ref.Offset, ref.Length)
	if err != nil {
		return nil, err
	}
	var m Manifest
	if err = openJSON(b, &m); err == nil {
		err = m.check()
	}
	if err != nil {
		return nil, &store.Error{Op: "get", Name: text, Kind: store.ErrCorrupt, Err: err}
	}
	return &m, nil
}

// readManifestOf is ReadManifest, and checks that the manifest belongs to a shard.
func readManifestOf(ctx context.Context, s store.Store, key shardKey, ref string) (*Manifest, error) {
	m, err := ReadManifest(ctx, s, ref)
	if err != nil {
		return nil, err
	}
	if m.Branch != key.branch || m.Shard != key.shard {
		return nil, &store.Error{Op: "get", Name: ref, Kind: store.ErrCorrupt, Err: fmt.Errorf("it is the manifest of shard %d of lineage %d", m.Shard, m.Branch)}
	}
	return m, nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// sealJSON is a value as JSON and a line with its checksum.
func sealJSON(v any) ([]byte, error) {
	b, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	return fmt.Appendf(b, "\n%08x\n", crc32.Checksum(b, castagnoli)), nil
}

var errSealed = errors.New("its checksum is wrong")

func openJSON(b []byte, v any) error {
	body, sum, ok := bytes.Cut(b, []byte("\n"))
	if !ok || string(sum) != fmt.Sprintf("%08x\n", crc32.Checksum(body, castagnoli)) {
		return errSealed
	}
	return json.Unmarshal(body, v)
}
