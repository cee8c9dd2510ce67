//go:build !everpage_client

package wal

import (
	"sync/atomic"

	"everpage/wal/pg"
)

// This file writes padding: zeros after the end of the WAL in the spool's last segment file.
//
// The fdatasync of a file that has grown also writes its size and extents, even if the space was preallocated. That of
// WAL which overwrites padding does not. PostgreSQL gets the same from recycled files, but zeros cannot be mistaken for
// records, and are what OpenSpool leaves after a torn write anyway. Padded WAL is written twice, so the spool pads only
// while syncs are small.
//
// Readers of the files rely on two rules:
//
//   - Padding never includes a segment's last byte. A file of full length has been received in full, including the
//     zeros after a segment switch.
//   - A file has no padding before a record has ended in it. The file alone therefore shows where its WAL ends, although
//     a record that began in the previous one cannot be checked. See OpenSpoolDir.

const (
	// paddingSize is how much is padded at once. One commit waits for that, so it is far less than a segment.
	paddingSize = 256 << 10
	// paddingSyncs is how many syncs must fall into paddingSize bytes of WAL. At 32 KiB for each, the zeros still cost less
	// than the metadata.
	paddingSyncs = 8
)

// zeroPage is never modified.
var zeroPage [pg.BlockSize]byte

// syncCount counts the syncs of recent WAL.
type syncCount struct {
	syncs atomic.Int64
	since pg.LSN // guarded by Spool.appending
}

// frequent reports whether the WAL before end was synced often enough to pad. Counting starts again whenever the
// question is settled.
func (c *syncCount) frequent(end pg.LSN) bool {
	enough := c.syncs.Load() >= paddingSyncs
	if enough || end-c.since >= paddingSize {
		c.syncs.Store(0)
		c.since = end
	}
	return enough
}

// pad writes padding after the WAL that has just been written up to end, if the last is used up and more is worthwhile.
// The caller holds appending.
func (s *Spool) pad(end pg.LSN) {
	f := s.tail
	start := s.opts.SegmentSize.Start(f.number)
	from := int64(end - start)
	to := min(from+paddingSize, f.reserved, int64(s.opts.SegmentSize)-1)
	if from < f.padded || from >= to || s.Durable() <= start {
		return
	}
	if !s.recent.frequent(end) {
		return
	}
	f.padded = to
	// One large write would make Linux cache the zeros as one unit, all of which each commit would then mark as dirty.
	for from < to {
		n := min(pg.BlockSize-from%pg.BlockSize, to-from)
		if _, err := f.WriteAt(zeroPage[:n], from); err != nil {
			return // nothing depends on padding, and the next write or sync of WAL reports a full or failing disk
		}
		from += n
	}
}
