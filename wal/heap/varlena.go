package heap

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	"everpage/wal"
	"everpage/wal/pg"
)

// The first byte of a varlena gives its form:
//
//	00000001  a tag and a pointer to a TOAST table follow
//	xxxxxxx1  one-byte header: the size, header included
//	xxxxxx00  four-byte header
//	xxxxxx10  four-byte header, then the raw size and compression method (va_tcinfo), then compressed data
const (
	headerExternal   = 0x01
	tagOnDisk        = 18 // VARTAG_ONDISK
	toastPointerSize = 18
	longHeaderSize   = 4

	sizeBits = 30 // of va_tcinfo and va_extinfo; the two bits above them name the compression method
	sizeMask = 1<<sizeBits - 1

	// maxCompressionRatio is more than pglz or LZ4 achieve. It keeps a damaged size from allocating a gigabyte.
	maxCompressionRatio = 256
)

var errTruncated = errors.New("value extends past the end of the tuple")

// varlenaSize returns the stored size, header included, of the varlena that b begins with and contains (VARSIZE_ANY).
func varlenaSize(b []byte) (int, error) {
	var size int
	switch {
	case len(b) == 0:
		return 0, errTruncated
	case b[0] == headerExternal:
		if len(b) > 1 && b[1] != tagOnDisk {
			return 0, fmt.Errorf("unknown TOAST pointer tag %d", b[1])
		}
		size = toastPointerSize
	case b[0]&1 == 1:
		size = int(b[0] >> 1)
	case len(b) < longHeaderSize:
		return 0, errTruncated
	default:
		if size = int(binary.LittleEndian.Uint32(b) >> 2); size < longHeaderSize {
			return 0, fmt.Errorf("invalid varlena size %d", size)
		}
	}
	if size > len(b) {
		return 0, errTruncated
	}
	return size, nil
}

// ToastPointer identifies a value that is stored in a TOAST table.
type ToastPointer struct {
	Table pg.Oid // the TOAST table's OID, not its file number
	Value pg.Oid // chunk_id
}

// ToastColumns returns the columns of a TOAST table: chunk_id, chunk_seq and chunk_data.
func ToastColumns() []Column { return []Column{{4, 4}, {4, 4}, {Variable, 4}} }

// ToastChunks holds tuples of one TOAST table, by chunk_id and chunk_seq.
type ToastChunks map[pg.Oid]map[uint32][]byte

// Add copies the data of a tuple, and returns its chunk_id.
func (c ToastChunks) Add(t Tuple) (pg.Oid, error) {
	var row [3][]byte
	if err := t.Deform(ToastColumns(), row[:]); err != nil || row[0] == nil || row[1] == nil || row[2] == nil {
		return 0, cmp.Or(err, errors.New("a TOAST chunk has a null column"))
	}
	id, sequence := binary.LittleEndian.Uint32(row[0]), binary.LittleEndian.Uint32(row[1])
	if c[id] == nil {
		c[id] = map[uint32][]byte{}
	}
	data, err := Detoast(row[2], nil)
	c[id][sequence] = slices.Clone(data)
	return id, err
}

// Join concatenates the chunks of a value for Detoast, which detects missing ones by the size.
func (c ToastChunks) Join(id pg.Oid) (data []byte) {
	for _, sequence := range slices.Sorted(maps.Keys(c[id])) {
		data = append(data, c[id][sequence]...)
	}
	return data
}

// Detoast returns the content of a varlena: decompressed and without a header (detoast_attr). For a value in a TOAST
// table it calls fetch, which must return the content of its chunks, joined in order. If fetch is nil, such a value is
// an error.
func Detoast(v []byte, fetch func(ToastPointer) ([]byte, error)) ([]byte, error) {
	size, err := varlenaSize(v)
	switch {
	case err != nil:
		return nil, err
	case v[0] == headerExternal:
		return detoastExternal(v, fetch)
	case v[0]&1 == 1:
		return v[1:size], nil
	case v[0]&3 == 0:
		return v[longHeaderSize:size], nil
	}
	return decompress(v[longHeaderSize:size])
}

func detoastExternal(v []byte, fetch func(ToastPointer) ([]byte, error)) ([]byte, error) {
	if fetch == nil {
		return nil, errors.New("value is stored in a TOAST table")
	}
	le := binary.LittleEndian
	rawSize, storedSize := int(le.Uint32(v[2:]))-longHeaderSize, int(le.Uint32(v[6:])&sizeMask)
	p := ToastPointer{Value: le.Uint32(v[10:]), Table: le.Uint32(v[14:])}
	data, err := fetch(p)
	if err != nil {
		return nil, err
	}
	if len(data) != storedSize {
		return nil, fmt.Errorf("TOAST value %d has %d bytes, expected %d", p.Value, len(data), storedSize)
	}
	if storedSize < rawSize {
		if data, err = decompress(data); err != nil {
			return nil, err
		}
	}
	if len(data) != rawSize {
		return nil, fmt.Errorf("TOAST value %d has %d bytes uncompressed, expected %d", p.Value, len(data), rawSize)
	}
	return data, nil
}

// decompress expands compressed data that begins with va_tcinfo.
func decompress(b []byte) ([]byte, error) {
	if len(b) < 4 {
		return nil, errors.New("compressed value has no header")
	}
	info, packed := binary.LittleEndian.Uint32(b), b[4:]
	methods := [...]wal.Compression{wal.PGLZ, wal.LZ4}
	method, size := int(info>>sizeBits), int(info&sizeMask)
	if method >= len(methods) {
		return nil, fmt.Errorf("unknown compression method %d", method)
	}
	if size > maxCompressionRatio*len(packed) {
		return nil, fmt.Errorf("invalid raw size %d of a compressed value of %d bytes", size, len(packed))
	}
	out := make([]byte, size)
	if err := wal.Decompress(methods[method], out, packed); err != nil {
		return nil, err
	}
	return out, nil
}
