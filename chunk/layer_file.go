package chunk

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"everpage/chunk/format"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"

	"everpage/wal/pg"
)

// LayerFile is a layer that is read at random, from a file or an object. Its methods may be called from any goroutine.
type LayerFile struct {
	Layer
	Versions uint64 // that it holds

	src   io.ReaderAt
	parts []layerPart

	mu   sync.Mutex
	open map[int]table
}

// tableOptions are those of a table that belongs to no open database.
var tableOptions = sync.OnceValue(func() sstable.ReaderOptions {
	o := &pebble.Options{Comparer: format.Comparer}
	o.EnsureDefaults()
	return o.MakeReaderOptions()
})

// cachedTableOptions are tableOptions for one more table, with a block cache that all layers share. Each part of a scan begins in the block where the one before has
// ended, and would decompress it again.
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

// layerTables counts the tables that were opened. The cache knows them by their numbers.
var layerTables atomic.Uint64

// setNumber sets a number whose type Pebble does not export.
func setNumber[T ~uint64](p *T, n uint64) { *p = T(n) }

// OpenLayer opens a layer of size bytes. It reads its beginning and its end.
func OpenLayer(src io.ReaderAt, size int64) (*LayerFile, error) {
	f := &LayerFile{src: src, open: map[int]table{}}
	if err := f.header(size); err != nil {
		return nil, fmt.Errorf("layer: %w", err)
	}
	return f, nil
}

func (f *LayerFile) header(size int64) error {
	n := min(size, layerEdge)
	head := make([]byte, n)
	if _, err := f.src.ReadAt(head, 0); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	b, ok := bytes.CutPrefix(head, []byte(layerMagic))
	if !ok {
		b, ok = bytes.CutPrefix(head, []byte(plainMagic))
	}
	if !ok || len(b) < 4 {
		return ErrFormat
	}
	at := int64(len(layerMagic)) + 4
	k := int64(binary.BigEndian.Uint32(b)) + crcBytes
	if b = b[4:]; k > int64(len(b)) {
		if k > maxLayerHead || at+k > size {
			return format.ErrShape
		}
		b = make([]byte, k)
		if _, err := f.src.ReadAt(b, at); err != nil {
			return err
		}
	}
	if err := openJSON(b[:k], &f.Layer); err != nil {
		return err
	}
	n = min(size, layerEdge)
	tail := make([]byte, n)
	if _, err := f.src.ReadAt(tail, size-n); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	b, ok = bytes.CutSuffix(tail, []byte(layerFoot))
	if !ok || len(b) < 4 {
		return fmt.Errorf("%w: the footer is missing", format.ErrShape)
	}
	k = int64(binary.BigEndian.Uint32(b[len(b)-4:])) + crcBytes
	if b = b[:len(b)-4]; k > int64(len(b)) {
		if k > maxLayerJSON || k > size {
			return format.ErrShape
		}
		b = make([]byte, k)
		if _, err := f.src.ReadAt(b, size-k-4-int64(len(layerFoot))); err != nil {
			return err
		}
	}
	var end layerEnd
	if err := openJSON(b[int64(len(b))-k:], &end); err != nil {
		return err
	}
	for i, p := range end.Tables {
		if len(p.First) != format.PrefixLen || len(p.Last) != format.PrefixLen || p.Offset < 0 || p.Length < 0 || p.Offset+p.Length > size ||
			bytes.Compare(p.First, p.Last) > 0 || i > 0 && bytes.Compare(end.Tables[i-1].Last, p.First) >= 0 {
			return format.ErrShape
		}
	}
	f.parts, f.Versions = end.Tables, end.Versions
	return nil
}

// Close lets go of what was opened; the layer's source stays open.
func (f *LayerFile) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	var err error
	for i, t := range f.open {
		err = errors.Join(err, t.Close())
		delete(f.open, i)
	}
	return err
}

// Each read of a layer's source may be a request to a service far away. So little is read as will do, mostly: of a layer's beginning and end, and of a table's
// end, where footer, index and filter lie.
const (
	layerEdge    = 4 << 10
	maxLayerHead = 64 << 10
	tableEnd     = 16 << 10
)

// part is a range of the source as a table's file.
type part struct {
	src  io.ReaderAt
	off  int64
	size int64
}

// ReadAt implements objstorage.Readable, as do the others.
func (p *part) ReadAt(_ context.Context, b []byte, off int64) error {
	if off < 0 || off+int64(len(b)) > p.size {
		return io.ErrUnexpectedEOF
	}
	if end := max(p.size-tableEnd, 0); off >= end && len(b) > 0 {
		// What is asked for piece by piece is read at once; the source remembers it.
		all := make([]byte, p.size-end)
		n, err := p.src.ReadAt(all, p.off+end)
		if n < len(all) {
			return truncated(err)
		}
		copy(b, all[off-end:])
		return nil
	}
	n, err := p.src.ReadAt(b, p.off+off)
	if n == len(b) {
		return nil
	}
	return truncated(err)
}

func (p *part) Close() error { return nil }
func (p *part) Size() int64  { return p.size }
func (p *part) NewReadHandle(objstorage.ReadBeforeSize) objstorage.ReadHandle {
	h := objstorage.MakeNoopReadHandle(p)
	return &h
}

// table opens one of the tables, once.
func (f *LayerFile) table(ctx context.Context, i int) (table, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if t := f.open[i]; t != nil {
		return t, nil
	}
	r, err := sstable.NewReader(ctx, &part{f.src, f.parts[i].Offset, f.parts[i].Length}, cachedTableOptions())
	if err != nil {
		return nil, fmt.Errorf("table %d of the layer: %w", i, err)
	}
	f.open[i] = tableReader{r}
	return f.open[i], nil
}

// LayerVersions are what a layer tells of a page.
type LayerVersions struct {
	// List are its versions at or below an LSN, newest first, down to the first that needs none under it, or to the last one.
	List []PageVersion
	// Based tells that nothing below the layer is needed: it is a base layer that serves reads at that LSN, or such a version was found.
	Based bool
}

// PageVersions reads the versions of consecutive pages of a chunk at or below an LSN, in one pass. skip has an element for each page. Nothing is told of
// a page whose element is set.
func (f *LayerFile) PageVersions(ctx context.Context, first pg.PageKey, skip []bool, at pg.LSN) ([]LayerVersions, error) {
	n := len(skip)
	out := make([]LayerVersions, n)
	based := f.Serves(first, min(at, f.Hi))
	for i := range out {
		out[i].Based = based && !skip[i]
	}
	c := chunks{f.SegmentBlocks, f.Shards}
	lo, hi := c.pagePrefix(f.Branch, first), c.pagePrefix(f.Branch, pg.PageKey{RelFork: first.RelFork, Block: first.Block + pg.BlockNumber(n-1)}).Next()
	var all []PageVersion
	var values []byte
	wanted := func(p *format.Prefix) bool {
		i := p.PageKey().Block - first.Block
		list := out[i].List
		return !skip[i] && (len(list) == 0 || !ends(list[len(list)-1].Value[0]))
	}
	i := sort.Search(len(f.parts), func(i int) bool { return bytes.Compare(f.parts[i].Last, lo[:]) >= 0 })
	for ; i < len(f.parts) && bytes.Compare(f.parts[i].First, hi[:]) < 0; i++ {
		t, err := f.table(ctx, i)
		if err != nil {
			return nil, err
		}
		if err := t.each(lo[:], hi[:], wanted, func(p *format.Prefix, lsn pg.LSN, sealed []byte) error {
			v := &out[p.PageKey().Block-first.Block]
			if k := len(v.List); lsn > at || k > 0 && ends(v.List[k-1].Value[0]) {
				return nil
			}
			if len(values)+len(sealed) > cap(values) {
				values = make([]byte, 0, max(len(sealed), 64*n))
			}
			values = append(values, sealed...)
			all = append(all, PageVersion{lsn, slices.Clip(values[len(values)-len(sealed):])})
			v.List = slices.Clip(all[len(all)-len(v.List)-1:]) // a page's versions come together
			v.Based = v.Based || ends(sealed[0])
			return nil
		}); err != nil {
			return nil, fmt.Errorf("%s in a layer of %s: %w", first, f.what(), err)
		}
	}
	for i := range out { // else the lists would keep each array that all has outgrown
		k := len(out[i].List)
		out[i].List, all = all[:k:k], all[k:]
	}
	return out, nil
}

// Walk verifies the whole layer: order and checksums of all versions. fn, where set, is called for every version.
func (f *LayerFile) Walk(ctx context.Context, fn func(key pg.PageKey, lsn pg.LSN, bytes int) error) error {
	versions := uint64(0)
	for i := range f.parts {
		t, err := f.table(ctx, i)
		if err != nil {
			return err
		}
		var last format.Prefix
		var at pg.LSN
		err = t.each(nil, nil, nil, func(p *format.Prefix, lsn pg.LSN, sealed []byte) error {
			versions++
			if *p == last && lsn >= at || p.Compare(&last) < 0 {
				return fmt.Errorf("%w: %s at %s is out of order", format.ErrShape, *p, lsn)
			}
			if last, at = *p, lsn; bytes.Compare(p[:], f.parts[i].First) < 0 || bytes.Compare(p[:], f.parts[i].Last) > 0 || lsn > f.Hi ||
				p.Branch() != f.Branch || p.IsMetadata() != f.Metadata {
				return fmt.Errorf("%w: %s at %s does not belong in the layer", format.ErrShape, *p, lsn)
			}
			if fn != nil && !f.Metadata {
				if err := fn(p.PageKey(), lsn, len(sealed)); err != nil {
					return err
				}
			}
			return ctx.Err()
		})
		if err != nil {
			return fmt.Errorf("table %d of a layer of %s: %w", i, f.what(), err)
		}
	}
	if versions != f.Versions {
		return fmt.Errorf("a layer of %s has %d versions, but its footer records %d", f.what(), versions, f.Versions)
	}
	return nil
}

// each calls fn with the versions in a table, verified, in the order of its pairs. wanted, where set, is asked before each pair.
func (t tableReader) each(lo, hi []byte, wanted func(*format.Prefix) bool, fn func(p *format.Prefix, lsn pg.LSN, sealed []byte) error) (err error) {
	it, err := t.NewIter(sstable.NoTransforms, lo, hi, sstable.AssertNoBlobHandles)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	var p format.Prefix
	for kv := it.First(); kv != nil; kv = it.Next() { // First heeds lo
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
