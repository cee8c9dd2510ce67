package replay

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"syscall"

	"everpage/wal/pg"
	"everpage/wal/process"
	"everpage/wal/stream"
)

// backup describes a base backup in the form of a data directory.
type backup struct {
	dir     string
	control pg.ControlFile
	label   stream.BackupLabel // derived from control if there is no backup_label
	minimum Position           // replay must reach it; zero if only the label decides
	// snapshot indicates the files of a running server without a backup_label.
	snapshot bool
}

const controlFile = "global/pg_control"

// sameFiles reports whether two inspections found the same pg_control and backup_label.
func (b *backup) sameFiles(other *backup) bool {
	return b.control == other.control && b.label == other.label
}

// endsWithRecord reports whether an XLOG_BACKUP_END record marks consistency, rather than the minimum recovery point.
func (b *backup) endsWithRecord() bool { return b.label.From == "primary" }

// locate returns the directory that has a backup's files. In Barman's catalog, that is a subdirectory.
func locate(dir string) (string, error) {
	_, err := os.ReadDir(dir)
	if errors.Is(err, syscall.ENOTDIR) {
		return "", fmt.Errorf("%s is not a directory: for a backup in tar format, specify the directory that contains its files", dir)
	}
	if err != nil {
		return "", fmt.Errorf("could not read the backup: %w", err)
	}
	if isPgBackRest(dir) {
		return "", fmt.Errorf("%s belongs to a pgBackRest repository: specify --pgbackrest STANZA instead of a directory", dir)
	}
	inCatalog := exists(dir, barmanInfo) && exists(dir, "data")
	if inCatalog || (exists(dir, "data/backup_label") && !exists(dir, "PG_VERSION")) {
		dir = filepath.Join(dir, "data")
	}
	dir = resolve(dir)
	for _, parent := range []string{dir, filepath.Dir(dir)} {
		if info, err := readBarmanInfo(parent); err == nil {
			return dir, info.checkComplete(dir)
		}
	}
	return dir, nil
}

// isPgBackRest recognizes the directory of a repository, of a stanza's backups, and of one backup.
func isPgBackRest(dir string) bool {
	if exists(dir, "PG_VERSION") {
		return false
	}
	stanzas, _ := fs.Glob(os.DirFS(dir), "backup/*/backup.info.copy") // the pattern is valid
	return len(stanzas) > 0 || exists(dir, "backup.info.copy") || exists(dir, "backup.manifest")
}

// inspect reads a data directory. It accepts a running server's files only if the user says that they are a snapshot.
func inspect(dir string, snapshot bool) (*backup, error) {
	control, err := readIfExists(dir, controlFile)
	if err != nil {
		return nil, err
	}
	if control != nil && inUse(dir, ".") {
		return nil, errors.New("not a base backup: a server is running in this directory")
	}
	label, err := readIfExists(dir, "backup_label")
	if err != nil {
		return nil, err
	}
	b, err := parseBackup(control, label, snapshot)
	if err != nil {
		return nil, err
	}
	b.dir = dir
	if b.snapshot {
		return b, b.findSnapshotEnd()
	}
	return b, nil
}

// parseBackup takes the content of pg_control and of backup_label, or nil for a file that is missing.
func parseBackup(control, label []byte, snapshot bool) (*backup, error) {
	if control == nil {
		return nil, errors.New("not a complete base backup: global/pg_control is missing")
	}
	c, err := pg.ReadControl(control)
	if err != nil {
		return nil, err
	}
	if c.WALLevel == pg.WALLevelMinimal {
		return nil, errMinimal
	}
	b := &backup{control: c, minimum: Position{LSN: c.MinRecoveryPoint, Timeline: c.MinRecoveryTimeline}}
	if label != nil {
		b.label, err = stream.ParseBackupLabel(label)
		if err == nil && b.label.Incremental {
			err = errIncremental
		}
		return b, err
	}
	if c.BackupStart != 0 {
		return nil, errors.New("not a base backup: backup_label is missing, and the server had not finished recovering from a backup")
	}
	b.label = stream.BackupLabel{Start: c.Copy.Redo, Checkpoint: c.CheckPoint, Timeline: c.Copy.Timeline}
	b.snapshot = c.State != pg.DBShutdowned && c.State != pg.DBShutdownedInRecovery
	if b.snapshot && !snapshot {
		return nil, ErrNoLabel
	}
	return b, nil
}

var errIncremental = errors.New("the backup is incremental: reconstruct a full backup with pg_combinebackup, and import that")

var errMinimal = errors.New(`the server ran with wal_level = "minimal", whose WAL cannot be replayed: use a backup from after it was raised`)

// inUse reports whether a running server reaches dir by a name relative to its data directory.
func inUse(dir, name string) bool {
	want, _ := os.Stat(dir)
	for _, p := range process.All() {
		if p.Comm != "postgres" && p.Comm != "postmaster" {
			continue
		}
		if info, err := os.Stat(fmt.Sprintf("/proc/%d/cwd/%s", p.PID, name)); err == nil && os.SameFile(info, want) {
			return true
		}
	}
	return false
}

var oidName = regexp.MustCompile(`^\d+$`)

// tablespaces returns the directory of each tablespace by OID, except for in-place ones. Barman's copy beside the data
// directory takes precedence over a link, and a link over tablespace_map, which has the original server's locations.
func (b *backup) tablespaces() (map[string]string, error) {
	content, err := os.ReadFile(filepath.Join(b.dir, "tablespace_map"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	mapped, err := stream.ParseTablespaceMap(content)
	dirs := map[string]string{}
	for _, t := range mapped {
		dirs[fmt.Sprint(t.Oid)] = t.Location
	}
	links, _ := os.ReadDir(filepath.Join(b.dir, "pg_tblspc"))
	for _, e := range links {
		if delete(dirs, e.Name()); e.Type() == fs.ModeSymlink {
			dirs[e.Name()] = resolve(filepath.Join(b.dir, "pg_tblspc", e.Name()))
		}
	}
	parent := filepath.Dir(b.dir)
	if exists(parent, "backup.info") || exists(parent, "../../meta", filepath.Base(parent)+"-backup.info") {
		siblings, _ := os.ReadDir(parent)
		for _, e := range siblings {
			if oidName.MatchString(e.Name()) {
				dirs[e.Name()] = filepath.Join(parent, e.Name())
			}
		}
	}
	return dirs, err
}
