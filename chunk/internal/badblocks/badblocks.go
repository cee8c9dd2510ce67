// Package badblocks makes repeated reads of a corrupt block of a Pebble table fail immediately.
//
// At every checksum mismatch Pebble searches for a flipped bit, and computes the block's checksum once for each of its
// bits. That takes about a second of CPU time, and the result is not cached. Reads, compactions and the repair itself
// meet the same few blocks hundreds of times.
package badblocks

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// ErrCorrupt is the error of a read of a block that is known to be corrupt.
var ErrCorrupt = errors.New("checksum mismatch")

// rememberFor is how long a block is refused before it is read again. The fault may have been in memory or on the bus.
const rememberFor = 5 * time.Minute

// FS is a file system that refuses to read the blocks that were reported to it.
type FS struct {
	vfs.FS
	any   atomic.Bool
	until sync.Map // block → time.Time
}

type block struct {
	path   string
	offset int64
}

// mismatch matches Pebble's message, which is its only way to name the block.
var mismatch = regexp.MustCompile(`block (\d+)/\d+: \S+ checksum mismatch`)

// Report records the block that a corruption error of Pebble names, if it names one.
func (fs *FS) Report(path string, err error) {
	m := mismatch.FindStringSubmatch(err.Error())
	if m == nil {
		return
	}
	if offset, err := strconv.ParseInt(m[1], 10, 64); err == nil {
		fs.until.Store(block{path, offset}, time.Now().Add(rememberFor))
		fs.any.Store(true)
	}
}

// Open implements vfs.FS.
func (fs *FS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	return &table{f, fs, name}, nil
}

// Unwrap implements vfs.FS.
func (fs *FS) Unwrap() vfs.FS { return fs.FS }

type table struct {
	vfs.File
	fs   *FS
	path string
}

// ReadAt implements io.ReaderAt.
func (t *table) ReadAt(p []byte, offset int64) (int, error) {
	if t.fs.any.Load() {
		if until, ok := t.fs.until.Load(block{t.path, offset}); ok && time.Now().Before(until.(time.Time)) {
			return 0, fmt.Errorf("block at offset %d of %s: %w", offset, t.path, ErrCorrupt)
		}
	}
	return t.File.ReadAt(p, offset)
}
