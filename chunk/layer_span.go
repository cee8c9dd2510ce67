package chunk

import (
	"bytes"
	"context"

	"github.com/cockroachdb/pebble/v2/sstable"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// LayerSpan is the part of a layer that a scan has yet to read. It is only a hint for reading ahead.
type LayerSpan struct {
	Start, End int64        // offsets in the layer
	Tables     []pg.PageKey // the first page of each table that no read or span has reached before, for LayerFile.Prepare
}

// Span locates the versions from a page to the end of its chunk, but no more than limit bytes. It opens the first table
// that has any. A later table counts as a whole until it is open.
func (f *LayerFile) Span(ctx context.Context, first pg.PageKey, limit int64) (span LayerSpan, _ error) {
	last := first
	last.Block += f.SegmentBlocks - 1 - first.Block%f.SegmentBlocks
	lo, hi := f.prefix(first), f.prefix(last).Next()
	for i := f.partOf(&lo); i < len(f.parts) && bytes.Compare(f.parts[i].First, hi[:]) < 0; i++ {
		part := f.parts[i]
		begun := span.End != 0
		if begun && part.Offset >= span.Start+limit {
			break
		}
		if begun && !f.tables[i].opened.Load() {
			if !f.tables[i].listed.Swap(true) {
				prefix := format.Prefix(part.First)
				span.Tables = append(span.Tables, prefix.PageKey())
			}
			span.End = part.Offset + part.Length
			continue
		}
		t, err := f.table(ctx, i)
		if err != nil {
			return LayerSpan{}, err
		}
		start, end, err := t.locate(part.First, lo[:], hi[:])
		if err != nil {
			return LayerSpan{}, err
		}
		if !begun {
			span.Start = part.Offset + start
		}
		span.End = part.Offset + end
	}
	span.End = min(span.End, span.Start+limit)
	return span, nil
}

// locate returns the offsets of the data blocks with the keys from lo to hi. first is the table's first object.
func (t tableReader) locate(first, lo, hi []byte) (start, end int64, _ error) {
	upToEnd, err := t.EstimateDiskUsage(first, hi, sstable.NoReadEnv)
	if err != nil {
		return 0, 0, err
	}
	length, err := t.EstimateDiskUsage(lo, hi, sstable.NoReadEnv)
	if err != nil {
		return 0, 0, err
	}
	return int64(upToEnd - length), int64(upToEnd), nil
}
