package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"strings"

	"everpage/backup/store"
	"everpage/wal/disk"
)

// A recovery does not write to the object store, so the manifests that a Salvage makes are files on the node. Their
// references look like any other. A repair finds them missing in the store, and uploads them.

const (
	salvagedPrefix = manifestsDir + "salvaged/"
	salvagedDir    = "salvaged-manifests" // in the source's directory
)

// saveSalvaged stores a manifest in a source's directory, and returns its reference.
func saveSalvaged(dir string, m *Manifest) (string, error) {
	if err := m.check(); err != nil {
		return "", err
	}
	text, err := sealJSON(m)
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(filepath.Join(dir, salvagedDir), 0o700); err != nil {
		return "", err
	}
	name := fmt.Sprintf("%x", sha256.Sum224(text))
	if err := disk.Replace(filepath.Join(dir, salvagedDir, name), text); err != nil {
		return "", err
	}
	ref := Ref{Object: salvagedPrefix + name, Length: int64(len(text)), CRC: crc32.Checksum(text, castagnoli)}
	return ref.String(), disk.Sync(dir)
}

// WithSalvaged returns a store whose Get also finds the manifests that a Salvage has left in a source's directory.
func WithSalvaged(s store.Store, dir string) store.Store { return withSalvaged{s, dir} }

type withSalvaged struct {
	store.Store
	dir string
}

func (s withSalvaged) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	if strings.HasPrefix(name, salvagedPrefix) && offset == 0 {
		if text, err := os.ReadFile(filepath.Join(s.dir, salvagedDir, filepath.Base(name))); err == nil {
			return io.NopCloser(bytes.NewReader(text)), nil
		}
	}
	return s.Store.Get(ctx, name, offset, length)
}
