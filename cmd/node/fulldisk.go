package node

import (
	"context"
	"errors"

	"everpage/chunk"
	"everpage/wal/disk"
)

// errRoomAgain stops a source whose page store is read-only, so that it is opened again for writing.
var errRoomAgain = errors.New("the disk has room again, so the page store is reopened")

// awaitRoom is a part of a source that has started on a full disk.
func (s *source) awaitRoom(ctx context.Context) error {
	if err := s.store.AwaitRoom(ctx); err != nil {
		return err
	}
	s.log.Warn("the disk has room again; restarting to write to the page store")
	return errRoomAgain
}

// closeStore closes the page store. A full disk is no failure, because the spool has all that could not be flushed.
func (s *source) closeStore() error {
	err := s.store.Close()
	if errors.Is(err, chunk.ErrFull) && disk.IsFull(err) {
		s.log.Warn("the disk is full; the next start replays the newest WAL from the spool", "error", err)
		return nil
	}
	return err
}
