package ballast

import (
	"log/slog"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

type disk struct {
	vfs.FS
	free uint64
}

func (d disk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: d.free}, nil
}

func TestRestartOnANearlyFullDisk(t *testing.T) {
	fs, log := vfs.NewMem(), slog.New(slog.DiscardHandler)
	New(disk{fs, 4000}, "/", 1000, log).Take()
	b := New(disk{fs, 500}, "/", 1000, log)
	b.Take()
	if err := b.Room(500); err != nil {
		t.Errorf("the reserve is demanded twice: %v", err)
	}
	b.Release()
	if _, err := fs.Stat(b.path()); err == nil {
		t.Error("the reserve was not released")
	}
}
