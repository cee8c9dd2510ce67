package named

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"everpage/wal/disk"
	"everpage/wal/pg"
)

// This file persists the acknowledged LSN of an epoch. The value in memory never decreases, and is raised only after
// the file is synced. ackMark.writing is a leaf lock, which readers do not take.

// ackMark is the highest LSN of an epoch that this node may have acknowledged. A spool cannot tell damage from the torn
// write of a crash, nor a deleted directory from one that never existed, so the mark is a file outside the spool.
//
// It is raised after the spool's fsync and before the acknowledgement. A crash therefore never leaves it beyond the
// spool, and a spool that ends before it has lost WAL.
type ackMark struct {
	path    string
	writing sync.Mutex
	lsn     atomic.Uint64
}

// unknownMark is the value of a mark whose file is corrupt. No spool reaches it.
const unknownMark = ^pg.LSN(0)

func encodeMark(lsn pg.LSN) []byte {
	b := binary.BigEndian.AppendUint64(nil, uint64(lsn))
	return binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
}

// readMark reads a mark, which is 0 if its file does not exist.
func readMark(path string) (*ackMark, error) {
	m := &ackMark{path: path}
	switch b, err := os.ReadFile(path); {
	case errors.Is(err, os.ErrNotExist):
	case err != nil:
		return nil, err
	case len(b) == 12 && binary.BigEndian.Uint32(b[8:]) == crc32.ChecksumIEEE(b[:8]):
		m.lsn.Store(binary.BigEndian.Uint64(b))
	default:
		m.lsn.Store(uint64(unknownMark))
	}
	return m, nil
}

func (m *ackMark) get() pg.LSN { return pg.LSN(m.lsn.Load()) }

// raise makes the mark durable at lsn, unless it is higher already.
func (m *ackMark) raise(lsn pg.LSN) error {
	m.writing.Lock()
	defer m.writing.Unlock()
	if lsn <= m.get() {
		return nil
	}
	if err := m.write(encodeMark(lsn)); err != nil {
		return fmt.Errorf("could not record the acknowledged WAL position: %w", err)
	}
	m.lsn.Store(uint64(lsn))
	return nil
}

// write overwrites the file in place. Like pg_control, it relies on the write of one sector being atomic.
func (m *ackMark) write(b []byte) error {
	f, err := os.OpenFile(m.path, os.O_WRONLY, 0)
	if errors.Is(err, os.ErrNotExist) {
		return createFile(m.path, b)
	} else if err != nil {
		return err
	}
	_, err = f.Write(b)
	return errors.Join(err, disk.SyncData(f), f.Close())
}

// createFile creates a file atomically and durably, and its directory if necessary.
func createFile(path string, b []byte) error {
	dir := filepath.Dir(path)
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	if err := disk.Sync(filepath.Dir(dir)); err != nil {
		return err
	}
	return disk.Replace(path, b)
}
