package chunk

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"everpage/chunk/format"

	"everpage/cluster/placement"
)

// layerWriter encodes one layer: begin, then add for each version in key order, then end.
type layerWriter struct {
	s     *Store
	l     *Layer
	out   *bufio.Writer
	at    int64 // bytes written
	err   error
	buf   bytes.Buffer  // the table that is being made
	first format.Prefix // of it
	table io.Closer
	pairs format.PairWriter
	bytes int
	chunk placement.Chunk // of the last version
	last  format.Prefix
	count layerEnd
}

func (x *layerWriter) begin(w io.Writer, l *Layer) {
	x.l, x.out = l, bufio.NewWriterSize(w, 64<<10)
	if x.s.upgraded.Load() {
		x.write([]byte(layerMagic))
	} else {
		x.write([]byte(plainMagic))
	}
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

// tableBytes gathers a table in memory.
type tableBytes struct{ *bytes.Buffer }

// Write implements objstorage.Writable, as do the others.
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
		case x.bytes >= layerTable && next != x.chunk:
			x.endTable(tagWhole)
		case x.bytes >= layerTableMax:
			x.endTable(tagPart)
		}
		x.chunk, x.last = next, *p
	}
	if x.table == nil {
		x.buf.Reset()
		table := newTable(x.s, tableBytes{&x.buf})
		x.table, x.pairs = table, format.PairWriter{Set: table.Set}
		x.bytes, x.first = 0, *p
	}
	x.bytes += len(v.value)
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
