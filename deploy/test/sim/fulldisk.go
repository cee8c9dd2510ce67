package sim

// This file keeps a node from storing the WAL of "everpage primary", as a full disk does. The disks are real directories, so
// a file takes the place of the one in which the node must record each acknowledgment. Its other writes succeed.

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing/synctest"
)

// markPaths returns where the node has that directory, and where it is while the disk is full.
func (m *machine) markPaths() (usual, aside string) {
	usual = filepath.Join(m.data, "acknowledged")
	return usual, usual + ".aside"
}

func (m *machine) exists(path string) bool {
	_, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false
	}
	m.w.must(err)
	return true
}

func (m *machine) fillDisk() {
	synctest.Wait()
	usual, aside := m.markPaths()
	if m.data == "" || !m.exists(usual) || m.exists(aside) {
		return
	}
	m.w.must(os.Rename(usual, aside))
	m.w.must(os.WriteFile(usual, nil, 0o600))
}

func (m *machine) freeDisk() {
	usual, aside := m.markPaths()
	if m.data == "" || !m.exists(aside) {
		return
	}
	synctest.Wait()
	m.w.must(os.Remove(usual))
	m.w.must(os.Rename(aside, usual))
}
