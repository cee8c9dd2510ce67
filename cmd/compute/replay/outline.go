package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"everpage/cmd/internal/restorecmd"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file finds out what can be known about a backup without copying it.

// System identifies the database system of a backup and its archive.
type System struct {
	ID          uint64
	Major       pg.Major
	SegmentSize wal.SegmentSize
}

func systemOf(c pg.ControlFile) System {
	return System{ID: c.SystemID, Major: c.Major, SegmentSize: wal.SegmentSize(c.WALSegmentSize)}
}

// readSystem reads the header of a WAL segment.
func readSystem(segment io.Reader) (System, error) {
	var b [wal.LongPageHeaderSize]byte
	if _, err := io.ReadFull(segment, b[:]); err != nil {
		return System{}, err
	}
	h, err := wal.ParsePageHeader(b[:])
	if err != nil {
		return System{}, err
	}
	if !h.Long() || !h.SegmentSize.Valid() {
		return System{}, errors.New("it has no segment header")
	}
	major, err := pg.MajorOfMagic(h.Magic)
	return System{ID: h.SystemID, Major: major, SegmentSize: h.SegmentSize}, err
}

// Outline describes a backup that has not been copied.
type Outline struct {
	Name  string    // its directory, or its label in a Repository
	Start Position  // where its replay begins
	End   Position  // where it becomes consistent, or a lower bound of that
	Time  time.Time // when it ended, or a lower bound of that; zero if unknown
	Size  int64     // of the copy
	// Compressed indicates that Size is that of compressed files, because no manifest has the true one.
	Compressed bool
}

// precedes reports whether a history can be replayed from the backup.
func (o Outline) precedes(h wal.History) bool { return h.ContainsBranch(o.End.Timeline, o.End.LSN) }

// extendTo raises the lower bound of the backup's end.
func (o *Outline) extendTo(end Position) {
	if end.LSN > o.End.LSN {
		o.End = end
	}
}

func outlineOfLabel(label stream.BackupLabel) Outline {
	return Outline{
		Start: Position{LSN: label.Start, Timeline: label.Timeline},
		End:   Position{LSN: label.Checkpoint + 1, Timeline: label.Timeline},
	}
}

func (b *backup) outline() Outline {
	o := outlineOfLabel(b.label)
	o.Time = time.Unix(b.control.Copy.Time, 0)
	o.extendTo(b.minimum)
	return o
}

// outlineBackups returns the backups among which the plan chooses, and tells the archive their system.
func (s *Standby) outlineBackups(ctx context.Context) ([]Outline, error) {
	if r := s.options.Repository; r != nil {
		return r.Backups, s.identifyRepository(ctx, r)
	}
	dir := s.options.Backup
	outline := s.outlineDirectory
	if len(listTars(dir)) > 0 {
		outline = s.outlineTars
	}
	o, err := outline(ctx, dir)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", dir, err)
	}
	o.Name = dir
	m, err := readManifest(dir)
	if err != nil {
		return nil, err
	}
	if m.beginsAt(o.Start.LSN) {
		o.extendTo(m.end())
		o.Size = max(o.Size, m.size())
		o.Compressed = false
	}
	return []Outline{o}, nil
}

// identifyRepository learns the size of the segments from the last one, which also proves that the archive can be read.
func (s *Standby) identifyRepository(ctx context.Context, r *Repository) error {
	const assumed wal.SegmentSize = 16 << 20 // a command only selects the archive by the other two
	system := System{ID: r.SystemID, Major: r.Major, SegmentSize: assumed}
	if err := s.archive.setSystem(system); err != nil {
		return err
	}
	if r.LastSegment == "" {
		return errors.New("the repository has no WAL of the backup's database system")
	}
	system, err := s.archive.identify(ctx, r.LastSegment)
	if err != nil {
		return err
	}
	return s.archive.setSystem(system)
}

func (s *Standby) outlineDirectory(_ context.Context, dir string) (Outline, error) {
	b, err := inspect(dir, s.options.Snapshot)
	if err != nil {
		return Outline{}, err
	}
	files, err := planCopy(b)
	if err != nil {
		return Outline{}, err
	}
	s.directory = &directory{backup: b, files: files}
	s.archive.addWALDirs(dir)
	o := b.outline()
	o.Size = files.size
	return o, s.archive.setSystem(systemOf(b.control))
}

// outlineTars avoids reading the archives, since pg_control comes last in them. The start of the backup is in Barman's
// backup.info or in the first member, and the system in the header of its first segment. Only if one of those is missing
// does it search the archives for pg_control.
func (s *Standby) outlineTars(ctx context.Context, dir string) (Outline, error) {
	if s.options.Snapshot {
		return Outline{}, errors.New("--snapshot requires a data directory")
	}
	tars := listTars(dir)
	if err := checkParts(tars); err != nil {
		return Outline{}, err
	}
	o, system, err := s.peekAtTars(ctx, dir, tars)
	if errors.Is(err, errSearchTars) {
		o, system, err = searchTars(ctx, tars)
	}
	if err != nil {
		return Outline{}, err
	}
	for _, t := range tars {
		o.Size += t.size
		o.Compressed = o.Compressed || t.compression != ""
	}
	return o, s.archive.setSystem(system)
}

var errSearchTars = errors.New("the archives must be searched")

func (s *Standby) peekAtTars(ctx context.Context, dir string, tars []tarFile) (Outline, System, error) {
	label, err := peekAtLabel(ctx, dir, tars)
	if err != nil {
		return Outline{}, System{}, err
	}
	if label.Incremental {
		return Outline{}, System{}, errIncremental
	}
	o := outlineOfLabel(label)
	for _, t := range tars {
		if t.target != walTarget {
			continue
		}
		var system System
		err := t.read(ctx, func(m member) (bool, error) {
			var invalid error // it is a history or status file
			system, invalid = readSystem(m.content)
			return invalid == nil, nil
		})
		if err != nil || system.ID != 0 {
			return o, system, err
		}
	}
	// pgBackRest cannot select an archive without knowing the system.
	if command := s.options.RestoreCommand; command == "" || strings.Contains(command, "pgbackrest") {
		return Outline{}, System{}, errSearchTars
	}
	system, err := s.archive.identify(ctx, label.StartFile)
	if errors.Is(err, restorecmd.ErrMissing) && exists(dir, barmanInfo) { // its archives have no WAL
		return Outline{}, System{}, notFoundError(label.StartFile)
	}
	if errors.Is(err, restorecmd.ErrMissing) {
		return Outline{}, System{}, errSearchTars
	}
	return o, system, err
}

func peekAtLabel(ctx context.Context, dir string, tars []tarFile) (stream.BackupLabel, error) {
	info, err := readBarmanInfo(dir)
	if err == nil {
		return info.label(tars)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return stream.BackupLabel{}, err
	}
	var content []byte
	for _, t := range tars {
		if t.target != dataTarget || t.part != 0 {
			continue
		}
		err := t.read(ctx, func(m member) (done bool, err error) {
			if m.name == "backup_label" {
				content, err = m.smallContent()
			}
			return true, err
		})
		if err != nil {
			return stream.BackupLabel{}, err
		}
	}
	if content == nil {
		return stream.BackupLabel{}, errSearchTars
	}
	return stream.ParseBackupLabel(content)
}

func searchTars(ctx context.Context, tars []tarFile) (Outline, System, error) {
	found := map[string][]byte{}
	for _, t := range tars {
		if t.target != dataTarget {
			continue
		}
		err := t.read(ctx, func(m member) (done bool, err error) {
			if m.name == "backup_label" || m.name == controlFile {
				found[m.name], err = m.smallContent()
			}
			return len(found) == 2, err
		})
		if err != nil {
			return Outline{}, System{}, err
		}
	}
	b, err := parseBackup(found[controlFile], found["backup_label"], false)
	if err != nil {
		return Outline{}, System{}, err
	}
	return b.outline(), systemOf(b.control), nil
}

// readIfExists returns nil for a file that does not exist.
func readIfExists(path ...string) ([]byte, error) {
	content, err := os.ReadFile(filepath.Join(path...))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return content, err
}
