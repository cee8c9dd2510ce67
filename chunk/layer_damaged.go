package chunk

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"regexp"

	"github.com/cockroachdb/pebble/v2/sstable"

	"everpage/chunk/format"
)

// This file opens a layer whose header or footer may be corrupt. Neither holds a version: the header repeats what the
// caller knows, and the footer lists tables that can also be found from the front. layer.go describes the encoding.
//
// The danger is a list of tables with a hole. A read would find no version there, and go on to an older layer. So all
// keys that are not accounted for belong to a table without bytes, every read of which fails.

// newerMagic matches the start of a layer that a later release may have written.
var newerMagic = regexp.MustCompile(`^everpage layer ([5-9]|\d\d+)\n`)

// OpenDamagedLayer is like OpenLayer, but takes known for a header that cannot be read, and finds the tables without
// the footer if it must. The result is only good for PageVersions. It takes an error of src for corruption, so the
// caller must discard it if src has failed.
func OpenDamagedLayer(ctx context.Context, src io.ReaderAt, size int64, known Layer) (*LayerFile, error) {
	head := make([]byte, len(layerMagic)+lengthBytes)
	if _, err := src.ReadAt(head, 0); err != nil {
		return nil, err
	}
	if newerMagic.Match(head) {
		return nil, fmt.Errorf("layer: %w: it begins with %q", ErrFormat, newerMagic.Find(head))
	}
	f := &LayerFile{src: src}
	if f.header(size) != nil {
		f.Layer = known
	}
	if f.footer(size) == nil {
		return f, nil
	}
	headerEnd := int64(len(head)) + int64(binary.BigEndian.Uint32(head[len(layerMagic):])) + crcBytes
	if !f.findTables(ctx, headerEnd, size) {
		var first format.Prefix
		if n := len(f.parts); n > 0 {
			last := format.Prefix(f.parts[n-1].Last)
			first = last.Next()
		}
		f.parts = append(f.parts, layerPart{Offset: size, First: first[:], Last: bytes.Repeat([]byte{0xff}, format.PrefixLen)})
	}
	f.tables = make([]layerTableFile, len(f.parts))
	for i, p := range f.parts {
		f.tables[i] = layerTableFile{layer: f, offset: p.Offset, size: p.Length}
	}
	f.memory.Store(int64(len(f.parts)) * tableOverhead)
	return f, ctx.Err()
}

const lengthBytes = 4

// findTables adds the intact tables that follow each other from an offset to f.parts, and reports whether those are all.
// Tags and lengths have no checksum. A table proves its own length, and the footer must fill the rest of the layer.
func (f *LayerFile) findTables(ctx context.Context, at, size int64) (complete bool) {
	var frame [1 + lengthBytes]byte
	for {
		if _, err := f.src.ReadAt(frame[:], at); err != nil {
			return false
		}
		part := layerPart{Offset: at + int64(len(frame)), Length: int64(binary.BigEndian.Uint32(frame[1:]))}
		end := part.Offset + part.Length
		if frame[0] == tagEnd {
			return end+crcBytes+lengthBytes+int64(len(layerFoot)) == size
		}
		if frame[0] != tagTable || end > size {
			return false
		}
		if f.readBounds(ctx, &part) != nil {
			return false
		}
		f.parts = append(f.parts, part)
		at = end + 1 // after tagWhole or tagPart
	}
}

// readBounds sets the first and last object of a table from its contents.
func (f *LayerFile) readBounds(ctx context.Context, part *layerPart) (err error) {
	file := &layerTableFile{layer: f, offset: part.Offset, size: part.Length}
	r, err := sstable.NewReader(ctx, tableReadable{file}, tableOptions())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	it, err := r.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	first := it.First()
	if first == nil || len(first.K.UserKey) < format.PrefixLen {
		return format.ErrShape
	}
	part.First = bytes.Clone(first.K.UserKey[:format.PrefixLen])
	last := it.Last()
	if last == nil || len(last.K.UserKey) < format.PrefixLen {
		return format.ErrShape
	}
	part.Last = bytes.Clone(last.K.UserKey[:format.PrefixLen])
	return nil
}
