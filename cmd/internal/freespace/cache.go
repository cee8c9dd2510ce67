package freespace

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"everpage/wal/disk"
)

// keepFor is how long maps stay in a Cache. An endpoint does not learn that a sleeping branch was removed.
const keepFor = 90 * 24 * time.Hour

// Cache is a directory with a file of Maps for each key. It is not durable, and may be deleted at any time.
type Cache string

func (c Cache) path(key string) string {
	return filepath.Join(string(c), fmt.Sprintf("%x.gob.gz", sha256.Sum256([]byte(key))))
}

// Load returns the maps that were last saved under a key, if any.
func (c Cache) Load(key string) (Maps, error) {
	f, err := os.Open(c.path(key))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	r, err := gzip.NewReader(f)
	if err != nil {
		return nil, err
	}
	content, err := io.ReadAll(r) // the checksum is at the end
	if err != nil {
		return nil, err
	}
	var maps Maps
	err = gob.NewDecoder(bytes.NewReader(content)).Decode(&maps)
	return maps, err
}

// Save replaces the maps of a key.
func (c Cache) Save(key string, maps Maps) error {
	if len(maps) == 0 {
		return os.RemoveAll(c.path(key))
	}
	var content bytes.Buffer
	w := gzip.NewWriter(&content)
	if err := gob.NewEncoder(w).Encode(maps); err != nil {
		return err
	}
	if err := w.Close(); err != nil {
		return err
	}
	if err := os.MkdirAll(string(c), 0o700); err != nil {
		return err
	}
	return disk.Swap(c.path(key), content.Bytes())
}

// Expire deletes old maps. It leaves what it cannot delete to the next call.
func (c Cache) Expire(now time.Time) {
	entries, _ := os.ReadDir(string(c))
	for _, e := range entries {
		if info, err := e.Info(); err == nil && now.Sub(info.ModTime()) > keepFor {
			_ = os.Remove(filepath.Join(string(c), e.Name()))
		}
	}
}
