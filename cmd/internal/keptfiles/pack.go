package keptfiles

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"github.com/klauspost/compress/zstd"

	"everpage/cluster/command"
)

// A pack is a tar archive in zstd. It is the same for the same files, so that unchanged chunks are not stored again.

// File is a regular file, a directory or a symbolic link.
type File struct {
	Path    string
	Mode    fs.FileMode
	Content []byte // of a link, its target
}

const (
	// ChunkSize lets a chunk fit into one request.
	ChunkSize = 256 << 10
	// maxPart bounds the memory of a mount, and the size of a record.
	maxPart = 2 * MaxUnlogged
)

// Archived returns files as a tar archive.
func Archived(files []File) ([]byte, error) {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, f := range files {
		header := &tar.Header{Name: f.Path, Mode: int64(f.Mode.Perm()), Format: tar.FormatGNU} // which takes names in any encoding
		var content []byte
		switch f.Mode.Type() {
		case fs.ModeDir:
			header.Typeflag = tar.TypeDir
		case fs.ModeSymlink:
			header.Typeflag = tar.TypeSymlink
			header.Linkname = string(f.Content)
		default:
			content = f.Content
			header.Size = int64(len(content))
		}
		if err := w.WriteHeader(header); err != nil {
			return nil, err
		}
		if _, err := w.Write(content); err != nil {
			return nil, err
		}
	}
	err := w.Close()
	return archive.Bytes(), err
}

// Extracted is the inverse of Archived.
func Extracted(archive []byte) (files []File, _ error) {
	r := tar.NewReader(bytes.NewReader(archive))
	for {
		header, err := r.Next()
		if errors.Is(err, io.EOF) {
			return files, nil
		}
		if err != nil {
			return nil, err
		}
		content, err := io.ReadAll(r)
		if err != nil {
			return nil, err
		}
		if header.Typeflag == tar.TypeSymlink {
			content = []byte(header.Linkname)
		}
		files = append(files, File{Path: header.Name, Mode: header.FileInfo().Mode(), Content: content})
	}
}

// The options are valid.
var (
	encoder, _ = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1))
	decoder, _ = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(4*maxPart))
)

// Pack returns the pack of some files.
func Pack(files []File) ([]byte, error) {
	archive, err := Archived(files)
	return encoder.EncodeAll(archive, nil), err
}

// Unpack is the inverse of Pack. An empty pack has no files.
func Unpack(pack []byte) ([]File, error) {
	archive, err := decoder.DecodeAll(pack, nil)
	if err != nil {
		return nil, err
	}
	return Extracted(archive)
}

// Hash returns the name of a chunk.
func Hash(chunk []byte) string {
	sum := sha256.Sum256(chunk)
	return hex.EncodeToString(sum[:])
}

// Split returns the chunks of a pack, and its record.
func Split(part Part, pack []byte) (chunks [][]byte, record command.KeptPart) {
	record.Name = part
	chunks = slices.Collect(slices.Chunk(pack, ChunkSize))
	for _, chunk := range chunks {
		record.Chunks = append(record.Chunks, Hash(chunk))
	}
	return chunks, record
}

// Join returns the pack of a part. get returns a chunk.
func Join(ctx context.Context, part command.KeptPart, get func(ctx context.Context, hash string) ([]byte, error)) (pack []byte, _ error) {
	for _, hash := range part.Chunks {
		chunk, err := get(ctx, hash)
		if err == nil && Hash(chunk) != hash {
			err = errors.New("a chunk is corrupt")
		}
		if err != nil {
			return nil, fmt.Errorf("could not read the kept files (%s): %w", part.Name, err)
		}
		pack = append(pack, chunk...)
	}
	return pack, nil
}

// Nodes reads kept files. A *pageapi.Client does.
type Nodes interface {
	GetKeptFiles(ctx context.Context) ([]byte, error)
	GetKeptChunk(ctx context.Context, hash string) ([]byte, error)
}

// Latest returns the latest record.
func Latest(ctx context.Context, nodes Nodes) (kept command.Kept, _ error) {
	record, err := nodes.GetKeptFiles(ctx)
	if err != nil {
		return kept, fmt.Errorf("could not read the record of the kept files: %w", err)
	}
	err = json.Unmarshal(record, &kept)
	return kept, err
}

// Fetch returns the files of a part.
func Fetch(ctx context.Context, nodes Nodes, kept command.Kept, part Part) ([]File, error) {
	pack, err := Join(ctx, kept.Part(part), nodes.GetKeptChunk)
	if err != nil {
		return nil, err
	}
	files, err := Unpack(pack)
	if err != nil {
		return nil, fmt.Errorf("could not unpack the kept files (%s): %w", part, err)
	}
	return files, nil
}
