package chunk

import (
	"context"
	"fmt"
	"os"
	"strings"
	"syscall"

	"everpage/wal/disk"
	"everpage/wal/retry"
)

// This file opens a store on a full disk. To be writable, Pebble must write its options and a new manifest, and a failure
// of the latter ends the process. Without room for them it is opened read-only. The store then behaves as one whose disk
// has filled up while it was open: reads work, writers fill the memtables, and whatever would change a table fails with
// ErrFull. Pebble cannot leave that mode, so the store must be opened again.

// openingMargin is the room for Pebble's options, and for the first changes to its manifest.
const openingMargin = 1 << 20

// chooseMode prepares the directory for writing, or else sets Store.readOnly.
func (s *Store) chooseMode() error {
	s.manifestBytes = s.measureManifest()
	err := s.prepareWrites(s.manifestBytes + openingMargin)
	if !disk.IsFull(err) || s.manifestBytes == 0 { // a new store has nothing to read
		return err
	}
	s.readOnly = fmt.Errorf("it is read-only until its disk has room: %w", err)
	s.writeErr = s.readOnly
	s.log.Error("the disk is full: opening the page store read-only", "err", err)
	return nil
}

// measureManifest returns the size of Pebble's largest manifest, or 0 if there is none.
func (s *Store) measureManifest() (bytes int64) {
	dir := s.fs.PathJoin(s.opt.Dir, "pebble")
	names, _ := s.fs.List(dir) // Pebble reports an unreadable directory
	for _, name := range names {
		if !strings.HasPrefix(name, "MANIFEST-") {
			continue
		}
		if info, err := s.fs.Stat(s.fs.PathJoin(dir, name)); err == nil {
			bytes = max(bytes, info.Size())
		}
	}
	return bytes
}

// prepareWrites records the process ID and creates ingestDir, which also shows that a quota or the number of inodes does
// not prevent writing. It then requires so many bytes to be available.
func (s *Store) prepareWrites(bytes int64) error {
	if err := writeFile(s.fs, s.opt.Dir, pidFile, fmt.Sprintf("%d\n", os.Getpid())); err != nil {
		_ = s.fs.Remove(s.fs.PathJoin(s.opt.Dir, pidFile)) // it names an earlier process
		return err
	}
	if err := s.fs.MkdirAll(s.fs.PathJoin(s.opt.Dir, ingestDir), 0o700); err != nil {
		return err
	}
	if have, known := s.ballast.Usable(); known && have < uint64(bytes) {
		return fmt.Errorf("%d bytes are free in %s, but %d are required: %w", have, s.opt.Dir, bytes, syscall.ENOSPC)
	}
	return nil
}

// ReadOnly reports whether the disk was too full to open the store for writing. Such a store serves reads and fills its
// memtables, but makes nothing durable. Close it and open it again once AwaitRoom returns.
func (s *Store) ReadOnly() bool { return s.readOnly != nil }

// AwaitRoom waits until a read-only store could be opened for writing. It requires twice the room that Open does, so that
// small writes of others do not undo that.
func (s *Store) AwaitRoom(ctx context.Context) error {
	for {
		if err := retry.Sleep(ctx, retryEvery); err != nil {
			return err
		}
		if s.prepareWrites(2*(s.manifestBytes+openingMargin)) == nil {
			return nil
		}
	}
}

// checkWritable must precede each change of the database.
func (s *Store) checkWritable() error {
	if s.readOnly != nil {
		return fmt.Errorf("%w: %w", ErrFull, s.readOnly)
	}
	return nil
}
