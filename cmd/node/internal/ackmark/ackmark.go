// Package ackmark records how much WAL a node may have acknowledged, for a branch or for a primary whose mount sends it.
//
// A spool cannot tell damage from the torn write of a crash, nor a deleted directory from one that never existed, so the mark
// is a file outside the spool. It is raised after the spool's fsync and before the acknowledgement. A crash therefore never
// leaves it beyond the spool, and a spool that ends before it has lost WAL. Such a node must not vote on the end of the WAL:
// it may be the only voter from the majority that a commit has relied on.
package ackmark

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"sync"
	"sync/atomic"

	"everpage/wal/disk"
	"everpage/wal/pg"
)

// Mark is the highest LSN that this node may have acknowledged. It never decreases, and is safe for concurrent use.
type Mark struct {
	path string
	lsn  atomic.Uint64

	mu   sync.Mutex
	file *os.File // open from Note until Sync; guarded by mu
}

// Unknown is the value of a mark whose file is corrupt. No spool reaches it.
const Unknown = ^pg.LSN(0)

func encode(lsn pg.LSN) []byte {
	b := binary.BigEndian.AppendUint64(nil, uint64(lsn))
	return binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
}

// Read reads a mark, which is 0 if its file does not exist.
func Read(path string) (*Mark, error) {
	m := &Mark{path: path}
	switch b, err := os.ReadFile(path); {
	case errors.Is(err, os.ErrNotExist):
	case err != nil:
		return nil, err
	case len(b) == 12 && binary.BigEndian.Uint32(b[8:]) == crc32.ChecksumIEEE(b[:8]):
		m.lsn.Store(binary.BigEndian.Uint64(b))
	default:
		m.lsn.Store(uint64(Unknown))
	}
	return m, nil
}

// Path returns that of its file.
func (m *Mark) Path() string { return m.path }

// Get returns its value.
func (m *Mark) Get() pg.LSN { return pg.LSN(m.lsn.Load()) }

// Raise makes the mark durable at an LSN, unless it is higher already. It must not be mixed with Note.
func (m *Mark) Raise(lsn pg.LSN) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if lsn <= m.Get() {
		return nil
	}
	err := m.write(lsn)
	if err := errors.Join(err, syncAndClose(m.takeFile())); err != nil {
		return err
	}
	m.lsn.Store(uint64(lsn))
	return nil
}

// Note writes an LSN to the file, unless the mark is higher already. That outlasts the process, but not a power loss.
func (m *Mark) Note(lsn pg.LSN) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if lsn <= m.Get() {
		return nil
	}
	if err := m.write(lsn); err != nil {
		return err
	}
	m.lsn.Store(uint64(lsn))
	return nil
}

// Sync makes what was noted durable. Note need not wait for it.
func (m *Mark) Sync() error {
	m.mu.Lock()
	f := m.takeFile()
	m.mu.Unlock()
	return syncAndClose(f)
}

// write overwrites the file in place. Like pg_control, it relies on the write of one sector being atomic.
func (m *Mark) write(lsn pg.LSN) (err error) {
	if m.file == nil {
		m.file, err = os.OpenFile(m.path, os.O_WRONLY, 0)
	}
	switch {
	case errors.Is(err, os.ErrNotExist):
		err = disk.Create(m.path, encode(lsn))
	case err == nil:
		_, err = m.file.WriteAt(encode(lsn), 0)
	}
	if err != nil {
		return fmt.Errorf("could not record the acknowledged WAL position: %w", err)
	}
	return nil
}

func (m *Mark) takeFile() *os.File {
	f := m.file
	m.file = nil
	return f
}

func syncAndClose(f *os.File) error {
	if f == nil {
		return nil
	}
	if err := errors.Join(disk.SyncData(f), f.Close()); err != nil {
		return fmt.Errorf("could not sync the acknowledged WAL position: %w", err)
	}
	return nil
}
