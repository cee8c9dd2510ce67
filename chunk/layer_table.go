package chunk

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/bits"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"

	"everpage/chunk/format"
	"everpage/chunk/internal/badblocks"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file reads the tables of a LayerFile. Each table has two locks; opening is acquired before growing.

// tableOptions returns the reader options for a table outside a database.
var tableOptions = sync.OnceValue(func() sstable.ReaderOptions {
	o := &pebble.Options{Comparer: format.Comparer, Filters: format.Filters()}
	o.EnsureDefaults()
	return o.MakeReaderOptions()
})

// cachedTableOptions returns tableOptions with a new file number in the block cache that all layers share. Each part of
// a scan starts in the block where the previous one ended, and would otherwise decompress it again.
func cachedTableOptions() sstable.ReaderOptions {
	o := withLayerCache()
	setNumber(&o.CacheOpts.FileNum, layerTables.Add(1))
	return o
}

var withLayerCache = sync.OnceValue(func() sstable.ReaderOptions {
	o := tableOptions()
	o.CacheOpts.CacheHandle = pebble.NewCache(8 << 20).NewHandle()
	return o
})

// layerTables generates the file numbers for that cache.
var layerTables atomic.Uint64

// setNumber sets a number whose type Pebble does not export.
func setNumber[T ~uint64](p *T, n uint64) { *p = T(n) }

// layerTableFile is one table of a LayerFile. It is opened on first use, and keeps its tail in memory: the index, the
// filter and the footer, which follow the data blocks. Data blocks would push them out of any shared cache.
type layerTableFile struct {
	layer        *LayerFile
	offset, size int64

	opening retry.Mutex // guards reader
	reader  table
	opened  atomic.Bool
	listed  atomic.Bool // in a LayerSpan

	growing retry.Mutex            // serializes growTail
	tail    atomic.Pointer[[]byte] // the last bytes of the table; replaced, never modified
}

const (
	minTableTail  = 16 << 10
	tailShare     = 256 // the first read of a tail is 1/tailShare of the table, and at least minTableTail
	tableOverhead = 256 // bytes of memory for a table that is not open
	readerMemory  = 2 << 10
)

func (t *layerTableFile) open(ctx context.Context) (table, error) {
	t.opening.Lock()
	defer t.opening.Unlock()
	if t.size == 0 { // see layer_damaged.go
		return nil, errors.New("the list of its tables is unreadable")
	}
	if t.reader == nil {
		r, err := sstable.NewReader(ctx, tableReadable{t}, cachedTableOptions())
		if err != nil {
			return nil, fmt.Errorf("table at offset %d of the layer: %w", t.offset, err)
		}
		t.reader = tableReader{r}
		t.opened.Store(true)
		t.layer.memory.Add(readerMemory)
	}
	return t.reader, nil
}

func (t *layerTableFile) close() (err error) {
	t.opening.Lock()
	defer t.opening.Unlock()
	if t.reader != nil {
		err, t.reader = t.reader.Close(), nil
		t.opened.Store(false)
	}
	return err
}

func (t *layerTableFile) knownTail() []byte {
	if b := t.tail.Load(); b != nil {
		return *b
	}
	return nil
}

// growTail extends the cached tail to include off. Each extension at least doubles it, up to the whole table.
func (t *layerTableFile) growTail(off int64) error {
	if off >= t.size-int64(len(t.knownTail())) {
		return nil
	}
	t.growing.Lock()
	defer t.growing.Unlock()
	old := t.knownTail()
	have := int64(len(old))
	if off >= t.size-have {
		return nil
	}
	tail := make([]byte, min(max(t.size-off, 2*have, t.size/tailShare, minTableTail), t.size))
	added := len(tail) - len(old)
	if err := t.readAt(tail[:added], t.size-int64(len(tail))); err != nil {
		return err
	}
	copy(tail[added:], old)
	t.tail.Store(&tail)
	t.layer.memory.Add(int64(added))
	return nil
}

func (t *layerTableFile) readAt(b []byte, off int64) error {
	if off < 0 || off+int64(len(b)) > t.size {
		return io.ErrUnexpectedEOF
	}
	tail := t.knownTail()
	if start := t.size - int64(len(tail)); off >= start {
		copy(b, tail[off-start:])
		return nil
	}
	if n, err := t.layer.src.ReadAt(b, t.offset+off); n < len(b) {
		return truncated(err)
	}
	return nil
}

// crcMask is added to the rotated CRC-32C that ends each block of a table.
const crcMask = 0xa282ead8

// readBlock reads a block and verifies its checksum, or reads the footer. Pebble verifies it too, but after a mismatch
// it searches for a flipped bit, which takes up to a second for each read.
func (t *layerTableFile) readBlock(b []byte, off int64) error {
	if err := t.readAt(b, off); err != nil {
		return err
	}
	if off+int64(len(b)) == t.size || len(b) < crcBytes {
		return nil
	}
	body, sum := b[:len(b)-crcBytes], b[len(b)-crcBytes:]
	if bits.RotateLeft32(crc32.Checksum(body, castagnoli), 17)+crcMask != binary.LittleEndian.Uint32(sum) {
		return fmt.Errorf("block at offset %d: %w", t.offset+off, badblocks.ErrCorrupt)
	}
	return nil
}

// tableReadable implements objstorage.Readable.
type tableReadable struct{ t *layerTableFile }

func (r tableReadable) ReadAt(_ context.Context, b []byte, off int64) error {
	return r.t.readBlock(b, off)
}
func (r tableReadable) Close() error { return nil }
func (r tableReadable) Size() int64  { return r.t.size }

// NewReadHandle distinguishes reads of the tail from those of data blocks: Pebble requests read-before only for the
// tail.
func (r tableReadable) NewReadHandle(before objstorage.ReadBeforeSize) objstorage.ReadHandle {
	h := objstorage.MakeNoopReadHandle(r)
	if before == objstorage.NoReadBefore {
		return &h
	}
	return tailHandle{&h, r.t}
}

// tailHandle keeps what it reads in the table's tail.
type tailHandle struct {
	objstorage.ReadHandle
	t *layerTableFile
}

func (h tailHandle) ReadAt(_ context.Context, b []byte, off int64) error {
	if err := h.t.growTail(max(off, 0)); err != nil {
		return err
	}
	return h.t.readBlock(b, off)
}

// seek passes the versions of one page to q.add for as long as q wants them, starting near q.at. It reads no data block
// if the table's filter excludes the page. It does without a filter that is corrupt.
func (t tableReader) seek(ctx context.Context, p *format.Prefix, q *pageQuery) error {
	found, err := t.seekWith(ctx, p, q, sstable.AlwaysUseFilterBlock)
	if !found && errors.Is(err, badblocks.ErrCorrupt) {
		_, err = t.seekWith(ctx, p, q, sstable.NeverUseFilterBlock)
	}
	return err
}

// seekWith is seek with or without the filter. found reports whether it has reached a version, even if it fails.
func (t tableReader) seekWith(ctx context.Context, p *format.Prefix, q *pageQuery, filter sstable.FilterBlockSizeLimit) (found bool, err error) {
	end := p.Next()
	it, err := t.NewPointIter(ctx, sstable.IterOptions{
		Upper: end[:], FilterBlockSizeLimit: filter,
		ReaderProvider: sstable.MakeTrivialReaderProvider(t.Reader), BlobContext: sstable.AssertNoBlobHandles,
	})
	if err != nil {
		return false, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }() // Close repeats the iterator's error
	for kv := it.SeekPrefixGE(p[:], p.AppendKey(nil, format.BucketEnd(q.at)), 0); kv != nil; kv = it.Next() {
		found = true
		if !bytes.HasPrefix(kv.K.UserKey, p[:]) {
			return found, format.ErrShape
		}
		value, _, err := kv.Value(nil)
		if err == nil {
			err = format.VersionsOf(kv.K.UserKey, value, q.add)
		}
		if err != nil || !q.wanted(p) {
			return found, err
		}
	}
	return found, it.Error()
}

// each verifies the versions in [lo, hi) and passes them to fn in key order. If wanted is not nil, pairs that it
// rejects are skipped.
func (t tableReader) each(lo, hi []byte, wanted func(*format.Prefix) bool, fn func(p *format.Prefix, lsn pg.LSN, sealed []byte) error) (err error) {
	it, err := t.NewIter(sstable.NoTransforms, lo, hi, sstable.AssertNoBlobHandles)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	var p format.Prefix
	for kv := it.First(); kv != nil; kv = it.Next() { // First respects lo
		var ok bool
		if p, _, ok = format.SplitKey(kv.K.UserKey); ok && wanted != nil && !wanted(&p) {
			continue
		}
		value, _, err := kv.Value(nil)
		if err != nil {
			return err
		}
		if err := format.VersionsOf(kv.K.UserKey, value, fn); err != nil {
			return err
		}
	}
	return it.Error()
}
