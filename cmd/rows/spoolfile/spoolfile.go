// Package spoolfile keeps rows in temporary files.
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

// AppendRecord appends the record's length, and the length and bytes of each field. NULL has length -1.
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

// ReadRecord appends the fields of the next record.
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
