package simpg

import (
	"bytes"
	"context"
	"crypto/sha256"
	"embed"
	"encoding/gob"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"syscall"
	"testing"
	"time"

	"everpage/deploy/postgres"
	"everpage/deploy/test/pgtest"
	"everpage/wal/disk"
)

// This file caches the recording, under a hash of its recipe: the code that makes it, and the product's files whose
// queries it answers.

//go:embed workload.go record*.go
var recipe embed.FS

var queryFiles = []string{
	"wal/stream/fileaccess.go", "wal/stream/files.go", "wal/stream/grants.go", "wal/stream/hba.go", "wal/stream/hbareject.go", "wal/stream/plan.go",
	"wal/stream/recovery.go", "wal/stream/report.go", "cmd/compute/sortorder/server.go",
}

// keepOthers is the age at which the recordings of other recipes are removed.
const keepOthers = 24 * time.Hour

var loadOnce = sync.OnceValues(load)

// Load returns the recording, and makes it with a real server if it is not cached. Call it outside of a bubble.
func Load(t testing.TB) *Recording {
	t.Helper()
	pgtest.NeedsServer(t)
	r, err := loadOnce()
	if err != nil {
		t.Fatalf("could not load the primary's recording: %v", err)
	}
	return r
}

func load() (*Recording, error) {
	ctx := context.Background()
	cache, err := postgres.CacheDir(ctx)
	if err != nil {
		return nil, err
	}
	hash, err := hashRecipe()
	if err != nil {
		return nil, err
	}
	path := filepath.Join(cache, "simpg", hash)
	if err := ensureRecorded(ctx, path); err != nil {
		return nil, err
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	r := new(Recording)
	if err := gob.NewDecoder(file).Decode(r); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return r, nil
}

func hashRecipe() (string, error) {
	hash := sha256.New()
	own, err := recipe.ReadDir(".")
	if err != nil {
		return "", err
	}
	for _, entry := range own {
		content, err := recipe.ReadFile(entry.Name())
		if err != nil {
			return "", err
		}
		hash.Write(content)
	}
	_, thisFile, _, _ := runtime.Caller(0)
	root := filepath.Join(filepath.Dir(thisFile), "../../../..")
	for _, name := range queryFiles {
		content, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			return "", err
		}
		hash.Write(content)
	}
	return fmt.Sprintf("%.8x", hash.Sum(nil)), nil
}

// ensureRecorded creates the file unless it exists. Of several processes, one records and the others wait.
func ensureRecorded(ctx context.Context, path string) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX); err != nil {
		return err
	}
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := removeOld(dir); err != nil {
		return err
	}
	r, err := record(ctx)
	if err != nil {
		return err
	}
	var encoded bytes.Buffer
	if err := gob.NewEncoder(&encoded).Encode(r); err != nil {
		return err
	}
	return disk.Replace(path, encoded.Bytes())
}

func removeOld(dir *os.File) error {
	files, err := dir.Readdir(0)
	if err != nil {
		return err
	}
	for _, file := range files {
		if time.Since(file.ModTime()) < keepOthers {
			continue
		}
		if err := os.Remove(filepath.Join(dir.Name(), file.Name())); err != nil {
			return err
		}
	}
	return nil
}
