package clone

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"

	"everpage/pageapi/overlay"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// Remains is what a restart of PostgreSQL keeps, although the WAL does not have it: the unlogged relations, and the
// settings of ALTER SYSTEM. A writer that was shut down cleanly leaves them in a directory for the next one.
type Remains struct {
	Checkpoint  pg.LSN // of the shutdown
	End         pg.LSN // of the writer's WAL
	UnloggedLSN pg.LSN // as in pg_control
	Settings    []byte // postgresql.auto.conf

	dir string
}

const (
	remainsFile  = "remains.json" // is written last
	settingsFile = "postgresql.auto.conf"
)

// ReadRemains returns the remains in a directory if they are valid at an LSN, and otherwise nil.
func ReadRemains(dir string, at pg.LSN) (*Remains, error) {
	content, err := os.ReadFile(filepath.Join(dir, remainsFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	r := &Remains{dir: dir}
	if err := json.Unmarshal(content, r); err != nil {
		return nil, fmt.Errorf("could not read %s: %w", filepath.Join(dir, remainsFile), err)
	}
	if at <= r.Checkpoint || at > r.End {
		return nil, nil
	}
	return r, nil
}

// ShutDown stops the server with a shutdown checkpoint, and waits until the standby has confirmed that.
func (w *Writer) ShutDown(ctx context.Context) error {
	_, err := w.pool.Supervisor.Stop(ctx, w.Name)
	return err
}

// LeaveRemains moves the remains of a writer that was shut down to a new directory on the same file system. end is where
// its durable WAL ends.
func (w *Writer) LeaveRemains(dir string, end pg.LSN) error {
	dataDir := w.pool.Home.data(w.Name)
	control, err := w.control()
	if err != nil {
		return err
	}
	if control.State != pg.DBShutdowned || end <= control.CheckPoint {
		return errors.New("the nodes have no shutdown checkpoint of the server")
	}
	data, err := os.OpenRoot(dataDir)
	if err != nil {
		return err
	}
	defer data.Close()
	r := Remains{Checkpoint: control.CheckPoint, End: end, UnloggedLSN: control.UnloggedLSN}
	if r.Settings, err = data.ReadFile(settingsFile); err != nil {
		return err
	}
	files, err := relationFiles(data.FS())
	if err != nil {
		return err
	}
	unlogged := slices.Clone(w.unloggedAtStart) // a mount need not have their init forks on disk
	for _, fork := range files {
		if fork.Fork == pg.InitFork {
			unlogged = append(unlogged, fork.RelFileLocator)
		}
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for _, name := range forksOf(unlogged, files) {
		if err := os.MkdirAll(filepath.Join(dir, path.Dir(name)), 0o700); err != nil {
			return err
		}
		if err := os.Rename(filepath.Join(dataDir, name), filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	if err := disk.SyncAll(dir); err != nil {
		return err
	}
	return writeJSON(disk.Replace, filepath.Join(dir, remainsFile), r)
}

func (w *Writer) control() (pg.ControlFile, error) {
	if w.Mounted {
		return overlay.ReadControl(w.pool.Home.data(w.Name))
	}
	return ReadControl(w.pool.Home.data(w.Name))
}

// relationFiles returns the fork of each regular file of a relation, by its path. It follows no link.
func relationFiles(dir fs.FS) (map[string]pg.RelFork, error) {
	files := map[string]pg.RelFork{}
	err := fs.WalkDir(dir, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		file, err := pg.Classify(name)
		if file.Kind == pg.FileRelation {
			files[name] = file.Rel
		}
		return err
	})
	return files, err
}

// forksOf returns the files that belong to some relations, except for their init forks.
func forksOf(relations []pg.RelFileLocator, files map[string]pg.RelFork) (names []string) {
	wanted := map[pg.RelFileLocator]bool{}
	for _, relation := range relations {
		wanted[relation] = true
	}
	for name, fork := range files {
		if wanted[fork.RelFileLocator] && fork.Fork != pg.InitFork {
			names = append(names, name)
		}
	}
	return names
}

// addUnlogged replaces the empty unlogged relations, before the server starts. It copies them, so that a start that fails
// loses nothing.
func (w *Writer) addUnlogged(r *Remains) error {
	files, err := relationFiles(os.DirFS(r.dir))
	if err != nil {
		return err
	}
	for _, relation := range w.unloggedAtStart { // a table must not be paired with an emptied index
		name := w.Major.RelationPath(pg.RelFork{RelFileLocator: relation}, 0)
		if _, ok := files[name]; !ok {
			return fmt.Errorf("%s lacks the unlogged relation %s; delete that directory to start with empty unlogged tables", r.dir, name)
		}
	}
	for _, name := range forksOf(w.unloggedAtStart, files) {
		from, err := os.Open(filepath.Join(r.dir, name))
		if err != nil {
			return err
		}
		err = w.addFile(name, from)
		from.Close()
		if err != nil {
			return err
		}
	}
	return nil
}

// addFile writes a file that the cluster does not supply, before the server starts.
func (w *Writer) addFile(name string, content io.Reader) error {
	data, err := os.OpenRoot(w.pool.Home.data(w.Name))
	if err != nil {
		return err
	}
	defer data.Close()
	f, err := data.Create(name)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	if err := errors.Join(err, f.Chmod(0o600), f.Close()); err != nil {
		return err
	}
	if owner := w.Account.Owner(); owner != nil {
		return data.Lchown(name, owner.UID, owner.GID)
	}
	return nil
}

// PutSettings gives a running server the settings of the remains, for its next reload. They did not take part in the
// start, so they can neither prevent it nor widen the sandbox.
func (w *Writer) PutSettings(r *Remains) error {
	data, err := os.OpenRoot(w.pgdata(w.pool.Home))
	if err != nil {
		return err
	}
	defer data.Close()
	return data.WriteFile(settingsFile, r.Settings, 0o600)
}
