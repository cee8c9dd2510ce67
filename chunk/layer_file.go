package chunk

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sort"
	"sync/atomic"

	"everpage/chunk/format"

	"golang.org/x/sync/errgroup"

	"everpage/wal/pg"
)

// This file reads layers by random access, without a Store. Every version returned has a verified checksum. The only
// locks are those of layerTableFile.

// LayerFile provides random access to a layer in a file or an object store. It is safe for concurrent use, except that
// Close and Store.MergeLayers need exclusive access.
type LayerFile struct {
	Layer
	Versions uint64 // number of versions in the layer

	src   io.ReaderAt
	parts []layerPart

	tables []layerTableFile // one for each of parts
	memory atomic.Int64     // see Memory
}

// Each read of a layer's source may be a request to a distant service, where a round trip costs more than these bytes.
const (
	layerHeadBytes = 4 << 10  // first read of the start of a layer
	layerTailBytes = 32 << 10 // first read of its end: the footer and, usually, the index and filter of its last table
	maxLayerHead   = 64 << 10
)

// OpenLayer opens a layer of size bytes, reading its header and footer concurrently. It fails with ErrFormat if src is
// not a layer in a known format.
func OpenLayer(src io.ReaderAt, size int64) (*LayerFile, error) {
	f := &LayerFile{src: src}
	var footer errgroup.Group
	footer.Go(func() error { return f.footer(size) })
	if err := cmp.Or(f.header(size), footer.Wait()); err != nil {
		return nil, fmt.Errorf("layer: %w", err)
	}
	return f, nil
}

func (f *LayerFile) header(size int64) error {
	head := make([]byte, min(size, layerHeadBytes))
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
	return openJSON(b[:k], &f.Layer)
}

func (f *LayerFile) footer(size int64) error {
	n := min(size, layerTailBytes)
	tail := make([]byte, n)
	if _, err := f.src.ReadAt(tail, size-n); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	b, ok := bytes.CutSuffix(tail, []byte(layerFoot))
	if !ok || len(b) < 4 {
		return fmt.Errorf("%w: the footer is missing", format.ErrShape)
	}
	k := int64(binary.BigEndian.Uint32(b[len(b)-4:])) + crcBytes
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
	f.tables = make([]layerTableFile, len(f.parts))
	for i, p := range f.parts {
		t := &f.tables[i]
		t.layer, t.offset, t.size = f, p.Offset, p.Length
		if start := size - n; p.Offset+p.Length > start {
			known := tail[max(p.Offset-start, 0) : p.Offset+p.Length-start]
			t.tail.Store(&known)
		}
	}
	f.memory.Store(n + k + int64(len(f.parts))*tableOverhead)
	return nil
}

// Memory estimates the bytes that the layer holds in memory. It grows with each table that is read.
func (f *LayerFile) Memory() int64 { return f.memory.Load() }

// partOf returns the index of the first table whose last object is at or after p.
func (f *LayerFile) partOf(p *format.Prefix) int {
	return sort.Search(len(f.parts), func(i int) bool { return bytes.Compare(f.parts[i].Last, p[:]) >= 0 })
}

// tableOf returns the table that may hold a page's versions, or nil.
func (f *LayerFile) tableOf(p *format.Prefix) *layerTableFile {
	if i := f.partOf(p); i < len(f.parts) && bytes.Compare(f.parts[i].First, p[:]) <= 0 {
		return &f.tables[i]
	}
	return nil
}

func (f *LayerFile) prefix(key pg.PageKey) format.Prefix {
	return chunks{f.SegmentBlocks, f.Shards}.pagePrefix(f.Branch, key)
}

// Prepare loads the index and filter that a read of a page needs. Afterwards PageVersions reads from the source only if
// the layer is likely to have the page.
func (f *LayerFile) Prepare(ctx context.Context, key pg.PageKey) (err error) {
	p := f.prefix(key)
	if t := f.tableOf(&p); t != nil {
		_, err = t.open(ctx)
	}
	return err
}

// Prepared reports whether Prepare has nothing left to do for a page.
func (f *LayerFile) Prepared(key pg.PageKey) bool {
	p := f.prefix(key)
	t := f.tableOf(&p)
	return t == nil || t.opened.Load()
}

func (f *LayerFile) table(ctx context.Context, i int) (table, error) { return f.tables[i].open(ctx) }

// Close releases the open tables. It does not close the underlying io.ReaderAt.
func (f *LayerFile) Close() (err error) {
	for i := range f.tables {
		err = errors.Join(err, f.tables[i].close())
	}
	return err
}

// LayerVersions is the part of a page's chain that one layer holds.
type LayerVersions struct {
	// List has the versions at or below the requested LSN, newest first, down to the first base version, if any.
	List []PageVersion
	// Based is set if no older layer is needed: List ends with a base version, or this base layer serves the LSN.
	Based bool
}

// maxPointReads is the largest number of pages that are looked up individually, using the Bloom filters.
const maxPointReads = 8

// PageVersions returns the chains at an LSN of len(skip) consecutive pages, which must lie in one chunk. Result i is
// empty if skip[i] is set.
func (f *LayerFile) PageVersions(ctx context.Context, first pg.PageKey, skip []bool, at pg.LSN) ([]LayerVersions, error) {
	n := len(skip)
	out := make([]LayerVersions, n)
	based := f.Serves(first, min(at, f.Hi))
	for i := range out {
		out[i].Based = based && !skip[i]
	}
	var all []PageVersion
	var values []byte
	wanted := func(p *format.Prefix) bool {
		i := p.PageKey().Block - first.Block
		list := out[i].List
		return !skip[i] && (len(list) == 0 || !isBase(list[len(list)-1].Value[0]))
	}
	add := func(p *format.Prefix, lsn pg.LSN, sealed []byte) error {
		if lsn > at || !wanted(p) {
			return nil
		}
		if len(values)+len(sealed) > cap(values) {
			values = make([]byte, 0, max(len(sealed), 64*n))
		}
		values = append(values, sealed...)
		all = append(all, PageVersion{lsn, slices.Clip(values[len(values)-len(sealed):])})
		v := &out[p.PageKey().Block-first.Block]
		v.List = slices.Clip(all[len(all)-len(v.List)-1:]) // a page's versions are adjacent
		v.Based = v.Based || isBase(sealed[0])
		return nil
	}
	// A scan passes through all layers for the sake of a page that has not changed. So it, too, asks the filters of a
	// delta layer until it finds a version, and reads only from there to the last page that it needs.
	q := pageQuery{first, n, at, wanted, add}
	for q.n > 0 && skip[q.n-1] {
		q.n--
	}
	var err error
	for ; err == nil && q.n > 0 && (n <= maxPointReads || (f.Delta && len(all) == 0)); q.n-- {
		err = f.seekPage(ctx, &q)
		q.first.Block++
	}
	if err == nil && q.n > 0 {
		err = f.scanPages(ctx, q)
	}
	if err != nil {
		return nil, fmt.Errorf("%s in a layer of %s: %w", first, f.what(), err)
	}
	for i := range out { // reslice, so that the lists do not retain outgrown arrays
		k := len(out[i].List)
		out[i].List, all = all[:k:k], all[k:]
	}
	return out, nil
}

// pageQuery asks for the versions of n consecutive pages at or below an LSN.
type pageQuery struct {
	first  pg.PageKey
	n      int
	at     pg.LSN
	wanted func(*format.Prefix) bool                               // reports whether a page needs more versions
	add    func(p *format.Prefix, lsn pg.LSN, sealed []byte) error // may also receive unwanted versions
}

// seekPage reads only the blocks that hold the needed versions of the first page.
func (f *LayerFile) seekPage(ctx context.Context, q *pageQuery) error {
	p := f.prefix(q.first)
	file := f.tableOf(&p)
	if file == nil || !q.wanted(&p) {
		return nil
	}
	t, err := file.open(ctx)
	if err != nil {
		return err
	}
	return t.seek(ctx, &p, q)
}

// scanPages reads all blocks of the pages in one pass, which the source can read ahead.
func (f *LayerFile) scanPages(ctx context.Context, q pageQuery) error {
	lo := f.prefix(q.first)
	hi := f.prefix(pg.PageKey{RelFork: q.first.RelFork, Block: q.first.Block + pg.BlockNumber(q.n-1)}).Next()
	for i := f.partOf(&lo); i < len(f.parts) && bytes.Compare(f.parts[i].First, hi[:]) < 0; i++ {
		t, err := f.table(ctx, i)
		if err == nil {
			err = t.each(lo[:], hi[:], q.wanted, q.add)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
