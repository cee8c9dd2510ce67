package replay

import (
	"encoding/binary"
	"errors"
	"fmt"

	"everpage/wal"
	"everpage/wal/pg"
)

// Record types (pg_control.h, standbydefs.h, tablespace.h).
const (
	xlogCheckpointShutdown = 0x00
	xlogBackupEnd          = 0x50
	xlogParameterChange    = 0x60
	xlogRunningXacts       = 0x10
	xlogTablespaceCreate   = 0x00
)

var errTarget = errors.New("reached the target")

// snapshots predicts when the server enables hot standby (ProcArrayApplyRecoveryInfo).
type snapshots struct {
	ready      bool             // for a server that started from the backup
	complete   bool             // the last snapshot did not overflow, so a server is ready wherever it started
	pendingXID pg.TransactionID // nextXid of the first snapshot
}

func (s *snapshots) add(overflowed bool, next, oldestRunning pg.TransactionID) {
	s.complete = !overflowed
	s.ready = s.ready || s.complete || s.pendingXID != 0 && int32(oldestRunning-s.pendingXID) >= 0
	if s.pendingXID == 0 {
		s.pendingXID = next
	}
}

// examine decides whether the server may replay a record, and notes what it needs for that.
func (s *Standby) examine(rec *wal.Record, to Target) error {
	if to.LSN != 0 && rec.End > to.LSN {
		return errTarget
	}
	field := func(i int) uint32 { return binary.LittleEndian.Uint32(rec.Main[4*i:]) }
	is := func(rmgr wal.Rmgr, op uint8, size int) bool {
		return rec.Rmgr == rmgr && rec.Op() == op && len(rec.Main) >= size
	}
	switch {
	case s.completion.Decode(rec):
		at := s.completion.Time.Time()
		if !to.Time.IsZero() && at.After(to.Time) {
			return errTarget
		}
		if s.completion.Commit {
			s.feed.position.LastCommit = at
		}
	case is(wal.RmStandby, xlogRunningXacts, 24):
		s.snapshots.add(rec.Main[8] != 0, field(3), field(4))
	case is(wal.RmXLOG, xlogCheckpointShutdown, 0):
		s.snapshots.add(false, 0, 0)
	case is(wal.RmXLOG, xlogBackupEnd, 8):
		s.backupEnded = s.backupEnded || pg.LSN(binary.LittleEndian.Uint64(rec.Main)) == s.feed.backup.label.Start
	case is(wal.RmXLOG, xlogParameterChange, 24):
		if int32(field(5)) == pg.WALLevelMinimal {
			return fmt.Errorf("from %s on, %w", rec.Start, errMinimal)
		}
		for i, limit := range s.needs.limits {
			s.needs.limits[i] = max(limit, int32(field(i)))
		}
	case is(wal.RmTablespace, xlogTablespaceCreate, 5):
		s.feed.diffInPlace(rec, s.original, s.inPlace)
		s.needs.inPlaceTablespaces++
	case rec.Rmgr == wal.RmTablespace && rec.Undecoded != nil:
		return fmt.Errorf("could not decode the tablespace record at %s: %w", rec.Start, rec.Undecoded)
	case rec.Rmgr >= wal.FirstCustomRmgr && !s.needs.libraries:
		if s.server.libraries == "" {
			return fmt.Errorf("the WAL record at %s belongs to custom resource manager %d: install its extension, "+
				"and specify the library with --preload", rec.Start, uint8(rec.Rmgr))
		}
		s.needs.libraries = true
	}
	return nil
}
