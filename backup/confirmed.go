package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"everpage/backup/store"
	"everpage/chunk"
)

// This file reads a layer again after an ordinary read found it damaged. That read proves nothing: the bytes may have
// been damaged in transit, and it downloads more than it needs, so that a corrupt frame of an encrypted object also
// fails the reads of its neighbors.
//
// The second read uses confirmed bytes, which are those that several downloads in a row have agreed on. A frame that
// they all reject, or that is cut off, counts as zeros. All that a read relies on in a layer has a checksum, so this one
// fails exactly if it needs a damaged part, and then the damage is proven.

const (
	agreeingDownloads = 3
	maxDownloads      = 8 // of one frame, before its contents count as unknown

	// proofLifetime is how long confirmed bytes prove damage. An operator may put an intact object back.
	proofLifetime = 10 * time.Second
)

// confirmed reads the confirmed bytes of a layer. It implements io.ReaderAt.
type confirmed struct {
	ranged *ranged // of the whole object
	layer  Layer
	cache  string // stands for the object in the extents, so that no other reader shares them

	failure atomic.Pointer[error] // of the store, which a reader of the layer may have taken for damage
}

// confirmedReaders numbers the values of confirmed.cache.
var confirmedReaders atomic.Uint64

func (c *confirmed) ReadAt(p []byte, at int64) (n int, _ error) {
	end := c.layer.Offset + c.layer.Length
	for n < len(p) {
		next := c.layer.Offset + at + int64(n)
		if next >= end {
			return n, io.EOF
		}
		frame := next - next%store.FrameSize
		start := max(frame, c.layer.Offset)
		length := min(frame+store.FrameSize, end) - start
		b, err := c.ranged.extents.get(extentKey{c.cache, start, length}, func() ([]byte, error) { return c.download(start, length) })
		if err != nil {
			c.failure.Store(&err)
			return 0, err
		}
		n += copy(p[n:], b[next-start:])
	}
	return n, nil
}

// download reads a part of one frame until enough downloads agree.
func (c *confirmed) download(start, length int64) ([]byte, error) {
	var previous []byte
	agreeing := 0
	for range maxDownloads {
		b, err := c.downloadOnce(start, length)
		if err != nil {
			return nil, err
		}
		if !bytes.Equal(b, previous) {
			previous, agreeing = b, 0
		}
		agreeing++
		if agreeing == agreeingDownloads {
			return b, nil
		}
	}
	return nil, fmt.Errorf("the object store keeps returning different bytes at offset %d", start)
}

func (c *confirmed) downloadOnce(start, length int64) ([]byte, error) {
	b, err := c.ranged.read(context.Background(), start, length)
	if errors.Is(err, store.ErrTruncated) { // the object, or only the transfers
		ctx, cancel := context.WithTimeout(context.Background(), rangedTimeout)
		defer cancel()
		err = errors.Join(err, store.CheckObject(ctx, c.ranged.store, c.layer.Object, start+length, nil))
	}
	if errors.Is(err, store.ErrCorrupt) {
		return make([]byte, length), nil
	}
	return b, err
}

// failed returns the error of any download that has failed.
func (c *confirmed) failed() error {
	if err := c.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// readConfirmedIndex opens a layer on confirmed bytes. Other requests share the result, so none can cancel it.
func (s *Source) readConfirmedIndex(m *Manifest, l Layer, o *openLayer) (*chunk.LayerFile, error) {
	ctx, cancel := context.WithTimeout(context.Background(), rangedTimeout)
	defer cancel()
	if err := store.CheckDecrypted(ctx, s.store, l.Object); err != nil {
		return nil, err
	}
	o.confirmed = &confirmed{
		ranged: &ranged{store: s.store, extents: s.extents, name: l.Object},
		layer:  l,
		cache:  fmt.Sprintf("%s#%d", l.Object, confirmedReaders.Add(1)),
	}
	known := chunk.Layer{Branch: m.Branch, Shard: m.Shard, Shards: m.Shards, SegmentBlocks: m.SegmentBlocks, Delta: l.Delta, Lo: l.Lo, Hi: l.Hi}
	file, err := chunk.OpenDamagedLayer(context.Background(), o.confirmed, l.Length, known)
	if err != nil {
		return nil, err
	}
	if err := o.confirmed.failed(); err != nil {
		return nil, err
	}
	o.opened = time.Now()
	return file, checkRange(file, l)
}

// readLayer calls read with a layer, and again with its confirmed bytes if it appears damaged. An error names the
// object, and has the finding chunk.CorruptCopy if the damage is proven. A missing object proves nothing: its owner may
// have collected it, or a copy of the store may be unfinished.
func (s *Source) readLayer(ctx context.Context, m *Manifest, l Layer, read func(*chunk.LayerFile) error) error {
	file, err := s.open(m, l)
	if err == nil {
		err = read(file)
	}
	if err == nil {
		return nil
	}
	if ctx.Err() != nil || isUnavailable(err) {
		return l.named(err)
	}
	if errors.Is(err, store.ErrNotExist) {
		s.Damage.suspect(l.Object)
		return l.named(err)
	}
	if err := s.readConfirmed(ctx, m, l, read); err != nil {
		if store.IsDamage(err) {
			s.Damage.suspect(l.Object)
		}
		return l.named(err)
	}
	if !errors.Is(err, store.ErrCorrupt) { // a rejected frame is not cached, but bytes that were damaged in transit are
		s.discard(l)
	}
	return nil
}

func (s *Source) readConfirmed(ctx context.Context, m *Manifest, l Layer, read func(*chunk.LayerFile) error) error {
	began := time.Now()
	key := layerKey{object: l.Object, offset: l.Offset, confirmed: true}
	for {
		o := s.openOnce(key, func(o *openLayer) (*chunk.LayerFile, error) { return s.readConfirmedIndex(m, l, o) })
		if o.err != nil {
			return o.err
		}
		err := read(o.file)
		if err == nil || ctx.Err() != nil {
			return err
		}
		failure := o.confirmed.failed()
		if failure == nil && began.Sub(o.opened) < proofLifetime {
			return chunk.WithFinding(fmt.Errorf("%w: %w", store.ErrCorrupt, err), chunk.CorruptCopy)
		}
		s.mu.Lock()
		if s.layers[key] == o {
			s.forget(key)
		}
		s.mu.Unlock()
		if failure != nil {
			return failure
		}
	}
}
