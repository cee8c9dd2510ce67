package wal_test

import (
	"os"
	"path/filepath"
	"testing"

	"everpage/wal"
)

// If the new timeline's first segment is missing, the old timeline's stands in for it only up to the switch point.
func TestDirEndsAtTheSwitchPoint(t *testing.T) {
	const size = wal.SegmentSize(wal.MinSegmentSize)
	path := t.TempDir()
	name := wal.Segment{Timeline: 1, Number: 1}.Name(size)
	if err := os.WriteFile(filepath.Join(path, name), make([]byte, size), 0o600); err != nil {
		t.Fatal(err)
	}
	history, err := wal.ParseHistory(2, []byte("1\t0/100100\tfailover\n"))
	if err != nil {
		t.Fatal(err)
	}
	dir, err := wal.OpenDir(path, size, history)
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	buffer := make([]byte, 0x200)
	if n, err := dir.ReadWAL(buffer, 0x100000); n != 0x100 || err != nil {
		t.Errorf("before the switch point: %d bytes, error %v", n, err)
	}
	if n, err := dir.ReadWAL(buffer, 0x100100); !wal.IsEnd(err) {
		t.Errorf("at the switch point: %d bytes, error %v", n, err)
	}
}
