package machine

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"

	"everpage/cmd/internal/keptfiles"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// This file passes the unlogged relations of a clean shutdown on. They travel in keptfiles.UnloggedFile, an archive that begins
// with the pg_control of that shutdown. The file is empty if they are too large.

// packUnlogged writes that file in a mounted directory, and so returns once the nodes have it.
func (m *Machine) packUnlogged(dir string) error {
	return m.inDirectory(dir, func(root *os.Root) error {
		forks, err := m.listUnlogged(dir)
		if err != nil || len(forks) == 0 {
			return err
		}
		if keptfiles.Size(forks) > keptfiles.MaxUnlogged {
			return replaceFile(root, keptfiles.UnloggedFile, nil)
		}
		control, err := root.ReadFile(datadir.ControlPath)
		if err != nil {
			return err
		}
		files := []keptfiles.File{{Path: datadir.ControlPath, Content: control}}
		for _, fork := range forks {
			content, err := os.ReadFile(filepath.Join(dir, fork.Path))
			if err != nil {
				return err
			}
			files = append(files, keptfiles.File{Path: fork.Path, Content: content})
		}
		archive, err := keptfiles.Archived(files)
		if err != nil {
			return err
		}
		return replaceFile(root, keptfiles.UnloggedFile, archive)
	})
}

// listUnlogged returns the files of all unlogged relations, other than their init forks.
func (m *Machine) listUnlogged(dir string) (forks []keptfiles.Entry, _ error) {
	data := os.DirFS(dir) // tablespaces are links
	for _, pattern := range []string{"base/[0-9]*", "pg_tblspc/*/PG_*/[0-9]*"} {
		databases, _ := fs.Glob(data, pattern) // the pattern is valid
		for _, database := range databases {
			more, err := m.listUnloggedIn(data, database)
			if err != nil {
				return nil, err
			}
			forks = append(forks, more...)
		}
	}
	return forks, nil
}

func (m *Machine) listUnloggedIn(data fs.FS, database string) (forks []keptfiles.Entry, _ error) {
	entries, err := fs.ReadDir(data, database)
	if err != nil {
		return nil, err
	}
	isUnlogged := map[string]bool{}
	for _, e := range entries {
		if relation, isInit := strings.CutSuffix(e.Name(), "_init"); isInit {
			isUnlogged[relation] = true
		}
	}
	for _, e := range entries {
		fork, _, _ := strings.Cut(e.Name(), ".")
		relation, kind, _ := strings.Cut(fork, "_")
		if !isUnlogged[relation] || kind == "init" {
			continue
		}
		info, err := e.Info()
		if err != nil {
			return nil, err
		}
		p := path.Join(database, e.Name())
		if stat, ok := info.Sys().(*syscall.Stat_t); !ok || !info.Mode().IsRegular() || int(stat.Uid) != m.Account.UID {
			return nil, fmt.Errorf("%s is not a file of the server", p)
		}
		forks = append(forks, keptfiles.Entry{Path: p, FileInfo: info})
	}
	return forks, nil
}

// takeUnlogged adds the unlogged relations if they are those of a shutdown checkpoint.
func (k *keptSet) takeUnlogged(in *inheritance, shutdown pg.LSN) {
	part := k.files[keptfiles.Unlogged]
	if len(part) != 1 {
		return
	}
	files, err := keptfiles.Extracted(part[0].Content)
	if err != nil || len(files) == 0 {
		return
	}
	control, err := pg.ReadControl(files[0].Content)
	if err == nil && control.CheckPoint == shutdown {
		in.unlogged = files[1:]
		in.UnloggedLSN = control.UnloggedLSN
	}
}

// writeUnlogged replaces the empty forks of a mounted directory.
func writeUnlogged(dir string, forks []keptfiles.File) error {
	for _, f := range forks {
		if file, err := pg.Classify(f.Path); err != nil || file.Kind != pg.FileRelation {
			return fmt.Errorf("%q is not the file of a relation", f.Path)
		}
		if err := os.WriteFile(filepath.Join(dir, f.Path), f.Content, 0o600); err != nil {
			return err
		}
	}
	return nil
}
