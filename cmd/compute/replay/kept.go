package replay

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"everpage/wal/disk"
	"everpage/wal/pg"
)

// This file keeps the copy for a later replay. A standby that was shut down cleanly is itself a backup, so that replay
// starts like any other, but in place. The server does not sync its files. The copy therefore counts as kept only while
// keptFile exists, which is written after a sync and removed before the next change.

const (
	keptFile = "kept.json"
	// replayedWAL is the server's earlier pg_wal. It may have WAL from the primary that is not archived yet.
	replayedWAL = "replayed_wal"
	// shutdownTimeout limits the last restartpoint.
	shutdownTimeout = 10 * time.Minute
)

// keptCopy is the content of keptFile.
type keptCopy struct {
	SystemID    uint64        `json:"system_id,string"`
	Backup      string        `json:"backup"`
	BackupStart pg.LSN        `json:"backup_start"`
	Consistent  pg.LSN        `json:"consistent"` // where the first replay became consistent
	End         pg.LSN        `json:"end"`        // no later WAL was replayed
	Timeline    pg.TimelineID `json:"timeline"`   // of End
	Listing     string        `json:"listing"`    // see workDir.listing
}

// readKept returns nil if the directory has no kept copy.
func (w *workDir) readKept() (*keptCopy, error) {
	content, err := readIfExists(w.dir, keptFile)
	if content == nil || err != nil {
		return nil, err
	}
	k := &keptCopy{}
	if err := json.Unmarshal(content, k); err != nil {
		return nil, fmt.Errorf("could not read %s: %w; remove the work directory", filepath.Join(w.dir, keptFile), err)
	}
	return k, nil
}

// obstacle returns why a plan cannot continue with the copy, or "" if it can. The nodes must get either a base backup at
// the end of the user's backup, or all WAL after the end of their history.
func (k *keptCopy) obstacle(p *Plan, o *Options) string {
	sameBackup := k.Backup == p.Backup.Name && k.BackupStart == p.Backup.Start.LSN
	// A repository chooses a later backup to continue a history, but the copy is later still.
	anyBackup := o.Repository != nil && o.Resume != 0
	switch {
	case k.SystemID != p.System.ID || (!sameBackup && !anyBackup):
		return "it is of another backup"
	case !p.History.ContainsBranch(k.Timeline, k.End):
		return "it is on another timeline"
	case o.Resume == 0 && k.End > k.Consistent:
		return "it is past the end of the backup, where a new history begins"
	case o.Resume != 0 && k.End > o.Resume:
		return "it is past the end of the history"
	}
	return ""
}

// listing returns a digest of the names and sizes of the copy's files. It shows whether some have been removed, as by an
// interrupted rm -r.
func (w *workDir) listing() (string, error) {
	digest := sha256.New()
	for _, top := range []string{"data", "tablespaces"} {
		if !exists(w.path(top)) {
			continue
		}
		err := fs.WalkDir(os.DirFS(w.path("")), top, func(name string, entry fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			info, err := entry.Info()
			if err != nil {
				return err
			}
			fmt.Fprintf(digest, "%q", name)
			if info.Mode().IsRegular() {
				fmt.Fprint(digest, info.Size())
			}
			return nil
		})
		if err != nil {
			return "", err
		}
	}
	return hex.EncodeToString(digest.Sum(nil)), nil
}

// forgetKept durably marks the copy as a leftover.
func (w *workDir) forgetKept() error {
	err := os.Remove(filepath.Join(w.dir, keptFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return disk.Sync(w.dir)
}

// reopenKept turns the kept copy into a backup that was restored into the work directory.
func (w *workDir) reopenKept() error {
	if err := w.forgetKept(); err != nil {
		return err
	}
	if err := os.Chmod(w.path(""), 0o700); err != nil {
		return err
	}
	for _, name := range []string{replayedWAL, socketName, "run"} {
		if err := os.RemoveAll(w.path(name)); err != nil {
			return err
		}
	}
	if err := os.Rename(w.path("data/pg_wal"), w.path(replayedWAL)); err != nil {
		return err
	}
	return w.makeCopyDirs()
}

// Keep shuts the server down, so that Close leaves the copy for a later replay with the same work directory.
func (s *Standby) Keep(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, shutdownTimeout)
	defer cancel()
	if err := s.server.shutDown(ctx); err != nil {
		return err
	}
	b, err := inspect(s.work.path("data"), false)
	if err != nil {
		return err
	}
	if b.control.State != pg.DBShutdownedInRecovery {
		return errors.New("the temporary standby did not shut down cleanly")
	}
	if err := s.server.move(autoConfAside, autoConf); err != nil {
		return err
	}
	if err := disk.SyncAll(s.work.path("")); err != nil {
		return err
	}
	k := s.origin
	k.End = s.Position().LSN
	k.Timeline = s.Position().Timeline
	if k.Listing, err = s.work.listing(); err != nil {
		return err
	}
	content, err := json.Marshal(k)
	if err != nil {
		return err
	}
	return disk.Replace(filepath.Join(s.work.dir, keptFile), content)
}
