package shutdownfiles

import (
	"archive/zip"
	"bytes"
	"compress/flate"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"

	"everpage/wal/pg"
	"everpage/wal/stream"
)

// A pack is a ZIP archive of the files and of manifestName.
const manifestName = "everpage-shutdown-1.json"

// These limits bound the memory of a mount and a node, and the time of a move.
const (
	// MaxPacked is the largest size of a pack.
	MaxPacked = 15 << 20

	maxPart = 64 << 20 // before compression
)

// Pack reads the files of a listing, without the passwords of the configuration. It omits a part that is unreadable or too
// large, and says so in the manifest.
func Pack(dir fs.FS, l Listing) ([]byte, error) {
	manifest := l.manifest
	manifest.Omitted = map[Part]string{}
	contents := map[Part]map[string][]byte{}
	for _, part := range parts {
		content, err := readPart(dir, l, part)
		if err != nil {
			manifest.Omitted[part] = pg.Text(err.Error())
			continue
		}
		contents[part] = content
	}
	for _, least := range slices.Backward(parts) {
		packed, err := compress(manifest, contents)
		if err != nil || len(packed) <= MaxPacked {
			return packed, err
		}
		if len(contents[least]) > 0 {
			manifest.Omitted[least] = fmt.Sprintf("the files exceed %s after compression", pg.PrettySize(MaxPacked))
			delete(contents, least)
		}
	}
	return compress(manifest, contents)
}

func readPart(dir fs.FS, l Listing, part Part) (map[string][]byte, error) {
	contents := map[string][]byte{}
	var size int64
	for _, f := range l.files {
		if l.manifest.PartOf(f.path) != part {
			continue
		}
		size += f.size
		if size > maxPart {
			return nil, fmt.Errorf("the files exceed %s", pg.PrettySize(maxPart))
		}
		content, err := fs.ReadFile(dir, f.path)
		if err != nil {
			return nil, err
		}
		switch {
		case part != Configuration:
			contents[f.path] = content
		case !stream.IsPrivateKey(content):
			contents[f.path] = stream.WithoutSecrets(content)
		}
	}
	return contents, nil
}

func compress(manifest Manifest, contents map[Part]map[string][]byte) ([]byte, error) {
	encoded, err := json.Marshal(manifest)
	if err != nil {
		return nil, err
	}
	files := map[string][]byte{manifestName: encoded}
	for _, part := range contents {
		maps.Copy(files, part)
	}
	var packed bytes.Buffer
	archive := zip.NewWriter(&packed)
	archive.RegisterCompressor(zip.Deflate, func(w io.Writer) (io.WriteCloser, error) { return flate.NewWriter(w, flate.BestSpeed) })
	for _, name := range slices.Sorted(maps.Keys(files)) {
		w, err := archive.Create(name)
		if err != nil {
			return nil, err
		}
		if _, err := w.Write(files[name]); err != nil {
			return nil, err
		}
	}
	if err := archive.Close(); err != nil {
		return nil, err
	}
	return packed.Bytes(), nil
}

var errInvalidPack = errors.New("the old primary's files are corrupt, or were sent by a newer release")

// Unpack is the inverse of Pack. It ignores files that belong to no part.
func Unpack(packed []byte) (*Files, error) {
	archive, err := zip.NewReader(bytes.NewReader(packed), int64(len(packed)))
	if err != nil {
		return nil, errInvalidPack
	}
	files := &Files{Content: map[string][]byte{}}
	room := uint64(len(parts)+1) * maxPart
	for _, f := range archive.File {
		if f.Name != manifestName && PartOf(f.Name) == "" && !mayBeIncluded(f.Name) {
			continue
		}
		if f.UncompressedSize64 > room {
			return nil, errInvalidPack
		}
		room -= f.UncompressedSize64
		files.Content[f.Name], err = extract(f)
		if err != nil {
			return nil, errInvalidPack
		}
	}
	if err := json.Unmarshal(files.Content[manifestName], &files.Manifest); err != nil {
		return nil, errInvalidPack
	}
	maps.DeleteFunc(files.Content, func(p string, _ []byte) bool { return p == manifestName || files.PartOf(p) == "" })
	if slices.ContainsFunc(files.Slots, func(name string) bool { return !isSlotName(name) }) {
		return nil, errInvalidPack
	}
	return files, nil
}

// extract fails if a file has another size or checksum than the archive says.
func extract(f *zip.File) ([]byte, error) {
	r, err := f.Open()
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return io.ReadAll(r)
}
