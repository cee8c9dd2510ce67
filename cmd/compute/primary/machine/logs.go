package machine

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/keptfiles"
)

// This file keeps the logs that a replaced server has written into its data directory. They may be all that explains its end.

const (
	logsDir = "logs"
	// maxLogs bounds all of them. The oldest are deleted first.
	maxLogs = 100 << 20
)

// saveLogs copies the newest logs of a directory that is not mounted to logs/ID.
func (m *Machine) saveLogs(id string) error {
	stored, err := os.OpenRoot(clone.OverlayOf(m.dataDir(id)))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer stored.Close()
	layout := keptfiles.Layout{}.WithLogsOf(keptfiles.FS(stored), m.path(currentLink))
	logs, err := newestFirst(keptfiles.FS(stored), append(layout.LogDirectories, "log", "pg_log"))
	if err != nil {
		return err
	}
	room := int64(maxLogs / 2) // so that those of a successor that fails at once displace nothing
	for _, log := range logs {
		size := min(log.Size(), room)
		if size == 0 {
			continue
		}
		if err := m.saveLog(stored, log, size, m.path(filepath.Join(logsDir, id))); err != nil {
			return err
		}
		room -= size
	}
	return m.trimLogs()
}

// saveLog copies the end of a log into a directory, which only this process's account can change.
func (m *Machine) saveLog(stored *os.Root, log keptfiles.Entry, size int64, dir string) error {
	from, err := stored.Open(log.Path)
	if err != nil {
		return err
	}
	defer from.Close()
	content, err := io.ReadAll(io.NewSectionReader(from, log.Size()-size, size))
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	to := filepath.Join(dir, log.Name())
	if err := os.WriteFile(to, content, 0o600); err != nil {
		return err
	}
	if err := os.Chtimes(to, log.ModTime(), log.ModTime()); err != nil || m.Account.Owner() == nil {
		return err
	}
	return os.Chown(to, m.Account.UID, m.Account.GID)
}

func (m *Machine) trimLogs() error {
	logs, err := newestFirst(os.DirFS(m.Dir), []string{logsDir})
	if err != nil {
		return err
	}
	var total int64
	for _, log := range logs {
		if total += log.Size(); total <= maxLogs {
			continue
		}
		if err := os.Remove(m.path(log.Path)); err != nil {
			return err
		}
		_ = os.Remove(filepath.Dir(m.path(log.Path))) // unless it has others
	}
	return nil
}

// newestFirst lists the regular files below some directories, which need not exist.
func newestFirst(root fs.FS, dirs []string) (files []keptfiles.Entry, _ error) {
	for _, dir := range dirs {
		entries, err := keptfiles.ListBelow(root, dir, func(string) bool { return true })
		if err != nil {
			return nil, err
		}
		files = append(files, slices.DeleteFunc(entries, func(e keptfiles.Entry) bool { return !e.Mode().IsRegular() })...)
	}
	slices.SortFunc(files, func(a, b keptfiles.Entry) int { return b.ModTime().Compare(a.ModTime()) })
	return files, nil
}
