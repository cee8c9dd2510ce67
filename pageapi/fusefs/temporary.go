//go:build linux

package fusefs

import (
	"syscall"

	"everpage/pageapi/overlay"
)

// checkReserve refuses to let a temporary file grow into the space that a Reserver keeps for WAL and pages. That fails only
// the query which owns the file, whereas a full disk fails others too, and can stop the server.
func (t *tree) checkReserve(f *overlay.File, offset, bytes int64) error {
	reserver, ok := t.fs.o.Limiter.(Reserver)
	if !ok || !isTemporary(f.Path()) {
		return nil
	}
	file, err := f.Stat()
	if err != nil {
		return err
	}
	growth := min(offset+bytes-file.Size, bytes)
	if growth <= 0 {
		return nil
	}
	disk, err := t.dir.StatfsOf(t.tablespace)
	if err != nil {
		return err
	}
	blockSize := int64(disk.Bsize)
	if int64(disk.Bavail)*blockSize-growth < reserver.Reserve(int64(disk.Blocks)*blockSize) {
		return syscall.ENOSPC
	}
	return nil
}
