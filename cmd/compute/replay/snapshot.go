package replay

import (
	"errors"
	"fmt"
	"path/filepath"

	"everpage/wal"
	"everpage/wal/pg"
)

// ErrNoLabel refuses the files of a server that was running. A disk snapshot cannot be told from a copy that was made file
// by file, or from a backup whose label was deleted, and the pages of those would be wrong.
var ErrNoLabel = errors.New("not a base backup: backup_label is missing, and the server was not shut down cleanly")

// findSnapshotEnd sets the point at which the snapshot of a primary is consistent. As after a crash, that is the end of
// the WAL in its pg_wal. A standby has that point in pg_control.
func (b *backup) findSnapshotEnd() error {
	if b.control.State == pg.DBInArchiveRecovery {
		return nil
	}
	end, err := b.lastLocalRecord()
	if err != nil {
		return fmt.Errorf("a snapshot must include pg_wal, with all WAL since the last checkpoint: %w", err)
	}
	b.minimum = end
	return nil
}

func (b *backup) lastLocalRecord() (Position, error) {
	dir := filepath.Join(b.dir, "pg_wal")
	// Between a promotion and the next checkpoint, only the minimum recovery point has the new timeline.
	history := wal.History{Timeline: max(b.label.Timeline, b.minimum.Timeline)}
	content, err := readIfExists(dir, wal.HistoryName(history.Timeline))
	if err == nil && content != nil {
		history, err = wal.ParseHistory(history.Timeline, content)
	}
	if err != nil {
		return Position{}, err
	}
	system := systemOf(b.control)
	segments, err := wal.OpenDir(dir, system.SegmentSize, history)
	if err != nil {
		return Position{}, err
	}
	defer segments.Close()
	reader, err := wal.NewReader(segments, wal.ReaderOptions{SegmentSize: system.SegmentSize, Major: system.Major, SystemID: system.ID})
	if err != nil {
		return Position{}, err
	}
	reader.Seek(b.label.Start)
	var end Position
	for {
		rec, err := reader.Next()
		if errors.As(err, new(*wal.EndError)) && end.LSN > b.label.Checkpoint && end.LSN >= b.minimum.LSN {
			return end, nil
		}
		if err != nil {
			return Position{}, err
		}
		end = Position{LSN: rec.End, Timeline: history.TimelineAt(rec.Start)}
	}
}
