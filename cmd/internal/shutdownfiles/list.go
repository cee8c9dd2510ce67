package shutdownfiles

import (
	"errors"
	"io/fs"
	"path"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// Listing is the state of a data directory's files, which is much cheaper to get than their pack.
type Listing struct {
	manifest Manifest
	files    []listedFile
}

type listedFile struct {
	path     string
	size     int64
	modified int64
}

// Equal reports whether two listings give the same pack.
func (l Listing) Equal(other Listing) bool {
	a, b := l.manifest, other.manifest
	return a.Shutdown == b.Shutdown && slices.Equal(a.Slots, b.Slots) && slices.Equal(a.External, b.External) && slices.Equal(l.files, other.files)
}

// List examines a data directory. shutdown is the checkpoint in pg_control if that says "shut down", and otherwise 0.
func List(dir fs.FS, shutdown pg.LSN) (l Listing, err error) {
	l.manifest.Slots, err = slotNames(dir)
	if err != nil || shutdown == 0 {
		return l, err
	}
	if _, err := fs.Lstat(dir, "postmaster.pid"); !errors.Is(err, fs.ErrNotExist) { // the statistics are written last
		return l, err
	}
	l.manifest.Shutdown = shutdown
	l.manifest.External, err = relocatedByCommandLine(dir)
	if err != nil {
		return l, err
	}
	if err := fs.WalkDir(dir, ".", l.visit); err != nil {
		return l, err
	}
	err = l.addIncluded(dir)
	return l, err
}

// addIncluded adds the files that the configuration refers to, and those that these refer to.
func (l *Listing) addIncluded(dir fs.FS) error {
	for i := 0; i < len(l.files); i++ {
		f := l.files[i]
		if l.manifest.PartOf(f.path) != Configuration || f.size > maxPart {
			continue
		}
		content, err := fs.ReadFile(dir, f.path)
		if err != nil {
			return err
		}
		for _, p := range references(f.path, string(content)) {
			info, err := fs.Lstat(dir, p)
			if err == nil && info.Mode().IsRegular() && mayBeIncluded(p) && !slices.Contains(l.manifest.Included, p) {
				l.manifest.Included = append(l.manifest.Included, p)
				l.files = append(l.files, listedFile{p, info.Size(), info.ModTime().UnixNano()})
			}
		}
	}
	return nil
}

// references returns the relative paths that a file may refer to, whether it has settings or access rules.
func references(file, content string) (paths []string) {
	add := func(name string) {
		if !path.IsAbs(name) {
			paths = append(paths, path.Join(path.Dir(file), name))
		}
	}
	for line := range strings.Lines(content) {
		if name, value, _ := pg.ParseSetting(line); slices.Contains([]string{"include", "include_if_exists", "hba_file", "ident_file"}, name) {
			add(strings.Trim(value, `"`))
		}
	}
	for _, record := range pg.SplitHBA(content) {
		for _, token := range slices.Concat(record.Fields...) {
			if name, ok := strings.CutPrefix(token.Text, "@"); ok {
				add(name)
			}
		}
	}
	return paths
}

func slotNames(dir fs.FS) (names []string, _ error) {
	entries, err := fs.ReadDir(dir, slotsDir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if e.IsDir() && isSlotName(e.Name()) {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// unvisited are the directories that are large, or the mount's own, and have nothing that is carried.
var unvisited = []string{".everpage", "base", "global", "pg_commit_ts", "pg_multixact", "pg_subtrans", "pg_tblspc", "pg_wal", "pg_xact"}

func (l *Listing) visit(p string, entry fs.DirEntry, err error) error {
	switch part := PartOf(p); {
	case err != nil:
		return err
	case entry.IsDir() && slices.Contains(unvisited, p):
		return fs.SkipDir
	case entry.IsDir(), part == "":
		return nil
	case !entry.Type().IsRegular() && part == Configuration:
		l.manifest.External = append(l.manifest.External, p)
		return nil
	}
	info, err := entry.Info()
	if err != nil {
		return err
	}
	if info.Mode().IsRegular() {
		l.files = append(l.files, listedFile{p, info.Size(), info.ModTime().UnixNano()})
	}
	return nil
}

// relocatedByCommandLine returns the standard files whose location the server's last command line has set.
func relocatedByCommandLine(dir fs.FS) (files []string, _ error) {
	content, err := fs.ReadFile(dir, "postmaster.opts")
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	options := strings.ReplaceAll(strings.ToLower(string(content)), "-", "_")
	for _, location := range []struct{ setting, file string }{
		{"config_file", "postgresql.conf"}, {"hba_file", "pg_hba.conf"}, {"ident_file", "pg_ident.conf"}, {"hosts_file", "pg_hosts.conf"},
	} {
		if strings.Contains(options, location.setting+"=") {
			files = append(files, location.file)
		}
	}
	return files, nil
}
