package chunk

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"everpage/chunk/format"
)

// This file decodes the header and the footer of a layer. layer.go describes the encoding.

// readLayer reads a layer's header.
func readLayer(in *bufio.Reader) (l Layer, err error) {
	magic := make([]byte, len(layerMagic))
	if _, err := io.ReadFull(in, magic); err != nil {
		return l, fmt.Errorf("layer: %w", truncated(err))
	}
	if string(magic) != layerMagic && string(magic) != plainMagic {
		return l, fmt.Errorf("layer: %w: it begins with %q", ErrFormat, magic)
	}
	if err := readJSON(in, &l); err != nil {
		return l, fmt.Errorf("layer: %w", err)
	}
	return l, nil
}

func truncated(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

func readJSON(in *bufio.Reader, v any) error {
	n, err := readLength(in, maxLayerJSON)
	if err != nil {
		return err
	}
	b := make([]byte, int64(n)+crcBytes)
	if _, err := io.ReadFull(in, b); err != nil {
		return truncated(err)
	}
	return openJSON(b, v)
}

// openJSON verifies and decodes JSON that is followed by its checksum.
func openJSON(b []byte, v any) error {
	body, sum := b[:len(b)-crcBytes], b[len(b)-crcBytes:]
	if crc32.Checksum(body, castagnoli) != binary.BigEndian.Uint32(sum) {
		return fmt.Errorf("%w: checksum mismatch", format.ErrShape)
	}
	if err := json.Unmarshal(body, v); err != nil {
		return fmt.Errorf("%w: %w", format.ErrShape, err)
	}
	return nil
}

func readLength(in *bufio.Reader, most uint32) (uint32, error) {
	var b [4]byte
	if _, err := io.ReadFull(in, b[:]); err != nil {
		return 0, truncated(err)
	}
	n := binary.BigEndian.Uint32(b[:])
	if n > most {
		return 0, fmt.Errorf("%w: a piece of %d bytes", format.ErrShape, n)
	}
	return n, nil
}
