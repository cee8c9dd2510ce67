// Package spoolfile keeps rows in temporary files, so that commands can process more rows than fit into memory.
//
// A file is a sequence of records, and a record is a list of fields, each a byte string or nil for NULL. A record
// begins with the length of its remainder, in 8 little-endian bytes. Each field is its length as a signed varint, which
// is -1 for NULL, followed by its bytes. The fields "ab", NULL and "" are thus:
//
//	05 00 00 00 00 00 00 00  04 61 62  01  00
//
// Only the process that wrote a file reads it, so the format has no version and no checksum.
package spoolfile

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"
)

// Create creates a file without a name, so that no rows stay behind if the process is killed.
func Create() (*os.File, error) {
	f, err := os.CreateTemp("", "everpage-rows-")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// AppendRecord appends the encoding of a record to out. Different lists of fields have different encodings, so callers
// also hash it.
func AppendRecord(out []byte, fields [][]byte) []byte {
	start := len(out)
	out = binary.LittleEndian.AppendUint64(out, 0)
	for _, f := range fields {
		if f == nil {
			out = binary.AppendVarint(out, -1)
		} else {
			out = append(binary.AppendVarint(out, int64(len(f))), f...)
		}
	}
	binary.LittleEndian.PutUint64(out[start:], uint64(len(out)-start-8))
	return out
}

// ReadRecord appends the fields of the next record to fields. Their bytes are newly allocated, so the caller may keep
// them. At the end of the file, the error wraps io.EOF.
func ReadRecord(in io.Reader, fields [][]byte) ([][]byte, error) {
	data := make([]byte, 8)
	_, err := io.ReadFull(in, data)
	if err == nil {
		data = make([]byte, binary.LittleEndian.Uint64(data))
		_, err = io.ReadFull(in, data)
	}
	if err != nil {
		return nil, fmt.Errorf("could not read a temporary file: %w", err)
	}
	for len(data) > 0 {
		length, n := binary.Varint(data)
		if data = data[n:]; length < 0 {
			fields = append(fields, nil)
		} else {
			fields, data = append(fields, data[:length:length]), data[length:]
		}
	}
	return fields, nil
}
