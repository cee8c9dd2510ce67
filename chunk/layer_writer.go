package chunk

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/cockroachdb/pebble/v2/sstable"

	"everpage/chunk/format"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file encodes layers in the format that layer.go describes. An object never spans two tables. It takes no lock.

// layerWriter encodes one layer: begin, then add for each version in key order, then end.
type layerWriter struct {
	s     *Store
	l     *Layer
	out   *bufio.Writer
	at    int64 // bytes written
	err   error
	buf   bytes.Buffer  // the current table
	first format.Prefix // its first object
	table *sstable.Writer
	pairs format.PairWriter
	chunk placement.Chunk // of the last version
	last  format.Prefix
	count layerEnd
	page  pg.Page // scratch
	image []byte  // scratch
}

// historyBlockSize is the block size of layers with several images of a page. Their images are stored plain, so that
// the block's compression reduces each to its difference from its neighbor. A read decompresses one block, and depends
// neither on redo nor on anything outside that block.
const historyBlockSize = 128 << 10

// hasHistory reports whether the layer is expected to have several images of a page.
func (l *Layer) hasHistory() bool { return l.Unsharded || !l.Metadata && (l.Delta || len(l.Pins) > 0) }

func (x *layerWriter) begin(w io.Writer, l *Layer) {
	x.l, x.out = l, bufio.NewWriterSize(w, 64<<10)
	x.write([]byte(layerMagic))
	x.json(l)
}

func (x *layerWriter) write(b []byte) {
	if x.err == nil {
		_, x.err = x.out.Write(b)
		x.at += int64(len(b))
	}
}

func (x *layerWriter) json(v any) {
	b, err := json.Marshal(v)
	if err != nil && x.err == nil {
		x.err = err
	}
	x.write(binary.BigEndian.AppendUint32(nil, uint32(len(b))))
	x.write(b)
	x.write(binary.BigEndian.AppendUint32(nil, crc32.Checksum(b, castagnoli)))
}

// tableBytes is an objstorage.Writable that buffers a table in memory.
type tableBytes struct{ *bytes.Buffer }

// Write implements objstorage.Writable.
func (w tableBytes) Write(b []byte) error {
	w.Buffer.Write(b)
	return nil
}

func (w tableBytes) Finish() error { return nil }
func (w tableBytes) Abort()        {}

func (x *layerWriter) add(p *format.Prefix, v version) error {
	if *p != x.last {
		next := x.chunk
		if !p.IsMetadata() {
			next = placement.ChunkOf(p.PageKey(), x.s.opt.SegmentBlocks)
		}
		switch {
		case x.table == nil:
		case x.table.Raw().EstimatedSize() >= layerTable && next != x.chunk:
			x.endTable(tagWhole)
		case x.table.Raw().EstimatedSize() >= layerTableMax:
			x.endTable(tagPart)
		}
		x.chunk, x.last = next, *p
	}
	if x.table == nil {
		x.buf.Reset()
		opt := writerOptions(x.s)
		if x.l.hasHistory() {
			opt.BlockSize = cmp.Or(x.s.opt.testBlockSize, historyBlockSize)
		}
		x.table = sstable.NewWriter(tableBytes{&x.buf}, opt)
		x.pairs, x.first = format.PairWriter{Set: x.table.Set}, *p
	}
	if x.l.hasHistory() && !p.IsMetadata() && VersionKind(v.value[0]) == KindImage && format.IsCompressed(format.Body(v.value)) {
		if x.page == nil {
			x.page = make(pg.Page, pg.BlockSize)
		}
		if err := format.GetImage(x.page, format.Body(v.value)); err != nil {
			at := *p
			return &CorruptError{Branch: p.Branch(), Key: p.String(), LSN: v.lsn, Err: err, at: &at}
		}
		x.image = appendSealedImage(x.image[:0], p, v.lsn, originOf(v.value), x.page, false)
		v.value = x.image
	}
	x.count.Versions++
	return x.pairs.Add(p, v.lsn, v.value)
}

func (x *layerWriter) endTable(tag byte) {
	if x.table == nil {
		return
	}
	err := errors.Join(x.pairs.Finish(), x.table.Close())
	x.table = nil
	if err != nil && x.err == nil {
		x.err = err
	}
	x.write([]byte{tagTable})
	x.write(binary.BigEndian.AppendUint32(nil, uint32(x.buf.Len())))
	x.count.Tables = append(x.count.Tables, layerPart{Offset: x.at, Length: int64(x.buf.Len()), First: bytes.Clone(x.first[:]), Last: bytes.Clone(x.last[:])})
	x.write(x.buf.Bytes())
	x.write([]byte{tag})
}

func (x *layerWriter) end() error {
	x.endTable(tagWhole)
	x.l.Empty = x.count.Versions == 0 && !x.l.Metadata
	x.write([]byte{tagEnd})
	start := x.at
	x.json(&x.count)
	x.write(binary.BigEndian.AppendUint32(nil, uint32(x.at-start-4-crcBytes)))
	x.write([]byte(layerFoot))
	if x.err == nil {
		x.err = x.out.Flush()
	}
	if x.err != nil {
		return fmt.Errorf("export of %s: %w", x.l.what(), x.err)
	}
	return nil
}
