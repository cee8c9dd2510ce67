// Package offline reads a cleanly stopped data directory or an unpacked base backup, together with a directory of WAL
// segments. It fills a page store without a running primary.
package offline

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"

	"everpage/chunk"
	"everpage/chunk/importer"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// Source is a base directory and the WAL that follows it.
type Source struct {
	base, wal string

	Control pg.ControlFile // of the base
	History wal.History    // timeline history of the WAL

	Redo       pg.LSN // where replay begins
	Checkpoint pg.LSN // start of the checkpoint record for Redo
	End        pg.LSN // first consistent LSN: the end of the backup, or Redo

	size wal.SegmentSize
}

// Open determines where replay starts, from backup_label or else from pg_control. walDir must hold all segments from
// there on. It fails if base has no backup_label and was not shut down cleanly, or if the WAL lacks the backup's end.
func Open(base, walDir string) (*Source, error) {
	s := &Source{base: base, wal: walDir}
	control, err := ReadControl(base)
	if err != nil {
		return nil, fmt.Errorf("base: %w", err)
	}
	s.Control, s.size = control, wal.SegmentSize(control.WALSegmentSize)
	s.Redo, s.Checkpoint = control.Copy.Redo, control.CheckPoint
	timeline := control.Copy.Timeline
	b, err := os.ReadFile(filepath.Join(base, "backup_label"))
	labelled := err == nil
	if labelled {
		l, err := stream.ParseBackupLabel(b)
		if err != nil {
			return nil, err
		}
		s.Redo, s.Checkpoint, timeline = l.Start, l.Checkpoint, l.Timeline
	} else if control.State != pg.DBShutdowned && control.State != pg.DBShutdownedInRecovery {
		return nil, fmt.Errorf("base %s was not shut down cleanly and has no backup_label, so its pages are not consistent", base)
	}
	if s.History, err = newestHistory(walDir, s.size, timeline); err != nil {
		return nil, err
	}
	s.End = s.Redo
	if labelled {
		s.End, err = s.findBackupEnd()
	}
	return s, err
}

// ReadControl reads a data directory's pg_control.
func ReadControl(dir string) (pg.ControlFile, error) {
	b, err := os.ReadFile(filepath.Join(dir, "global", "pg_control"))
	if err != nil {
		return pg.ControlFile{}, fmt.Errorf("not a data directory: %w", err)
	}
	c, err := pg.ReadControl(b)
	if err != nil {
		return c, fmt.Errorf("data directory %s: %w", dir, err)
	}
	return c, nil
}

// newestHistory returns the history of the newest timeline in the directory that descends from base.
func newestHistory(dir string, size wal.SegmentSize, base pg.TimelineID) (wal.History, error) {
	h := wal.History{Timeline: base}
	_, timelines, err := wal.ListDir(dir, size)
	if err != nil {
		return h, err
	}
	for _, t := range append(timelines, base) {
		if t < h.Timeline || t == 1 {
			continue
		}
		candidate, err := wal.ReadHistory(dir, t)
		if err != nil {
			return h, err
		}
		if candidate.Member(base) {
			h = candidate
		}
	}
	return h, nil
}

// Reader returns a WAL reader positioned at from, the start of a record. The caller must close the wal.Dir.
func (s *Source) Reader(from pg.LSN) (*wal.Reader, *wal.Dir, error) {
	src, err := wal.OpenDir(s.wal, s.size, s.History)
	if err != nil {
		return nil, nil, err
	}
	reader, err := wal.NewReader(src, wal.ReaderOptions{SegmentSize: s.size, Major: s.Control.Major, SystemID: s.Control.SystemID, History: &s.History})
	if err != nil {
		src.Close()
		return nil, nil, err
	}
	reader.Seek(from)
	return reader, src, nil
}

// xlogBackupEnd is XLOG_BACKUP_END: its main data is the start LSN of the backup that ended.
const xlogBackupEnd = 0x50

// findBackupEnd looks for the record that ends the backup.
func (s *Source) findBackupEnd() (pg.LSN, error) {
	reader, src, err := s.Reader(s.Redo)
	if err != nil {
		return 0, err
	}
	defer src.Close()
	for {
		rec, err := reader.Next()
		if err != nil {
			return 0, fmt.Errorf("the WAL does not contain the end of the base backup that started at %s: %w", s.Redo, err)
		}
		if rec.Rmgr == wal.RmXLOG && rec.Op() == xlogBackupEnd && backupStart(rec.Main) == s.Redo {
			return rec.End, nil
		}
	}
}

// backupStart decodes the backup's start LSN from an XLOG_BACKUP_END record.
func backupStart(main []byte) pg.LSN {
	if len(main) < 8 {
		return 0
	}
	return pg.LSN(binary.LittleEndian.Uint64(main))
}

// Import writes the base into a new lineage, ready for an ingest.Pipeline. The returned Importer is already closed, and
// provides statistics.
func (s *Source) Import(ctx context.Context, store *chunk.Store, branch uint32) (*importer.Importer, error) {
	im, err := importer.New(store, importer.Options{
		Branch: branch, Major: s.Control.Major, Start: s.Redo, DataChecksums: s.Control.DataChecksumVersion != 0,
	})
	if err != nil {
		return nil, err
	}
	defer im.Close()
	info, err := stream.Directory(ctx, s.base, im.File)
	if err != nil {
		return im, err
	}
	if err := im.Tablespaces(info.Tablespaces); err != nil {
		return im, err
	}
	reader, src, err := s.Reader(s.Checkpoint)
	if err != nil {
		return im, err
	}
	defer src.Close()
	rec, err := reader.Next()
	if err != nil {
		return im, fmt.Errorf("checkpoint record at %s: %w", s.Checkpoint, err)
	}
	body, err := importer.CheckPointOf(rec)
	if err != nil {
		return im, err
	}
	return im, im.Finish(s.Checkpoint, body, s.End)
}
