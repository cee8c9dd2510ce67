package keptfiles

import (
	"errors"
	"io/fs"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// Settings are those of a data directory's own files.
type Settings struct {
	Files  map[string][]byte // the content of each that exists, by path
	Values map[string]string
	// Incomplete says that they include a file which is elsewhere, or cannot be read.
	Incomplete bool
}

// ReadSettings follows postgresql.conf and postgresql.auto.conf through their includes, as far as those are below a data
// directory. at is the absolute path by which the server knows it.
func ReadSettings(dir fs.FS, at string) Settings {
	r := settingsReader{dir: dir, at: at, Files: map[string][]byte{}, Values: map[string]string{}}
	r.read("postgresql.conf")
	r.read("postgresql.auto.conf")
	return r.Settings
}

type settingsReader struct {
	Settings
	dir fs.FS
	at  string
}

func (r *settingsReader) read(file string) {
	if _, isKnown := r.Files[file]; isKnown {
		return
	}
	info, err := fs.Stat(r.dir, file)
	r.note(err)
	if err != nil || !info.Mode().IsRegular() || info.Size() > MaxBytes { // the server says what is wrong with it
		return
	}
	content, err := fs.ReadFile(r.dir, file)
	if err != nil {
		return
	}
	r.Files[file] = content
	for line := range strings.Lines(string(content)) {
		name, value, ok := pg.ParseSetting(line)
		switch {
		case name == "include" || name == "include_if_exists":
			r.read(Below(r.at, path.Dir(file), value))
		case name == "include_dir":
			r.readDir(Below(r.at, path.Dir(file), value))
		case ok:
			r.Values[name] = value
		}
	}
}

func (r *settingsReader) note(err error) {
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		r.Incomplete = true
	}
}

func (r *settingsReader) readDir(dir string) {
	entries, err := fs.ReadDir(r.dir, dir)
	r.note(err)
	for _, e := range entries {
		if path.Ext(e.Name()) == ".conf" && !strings.HasPrefix(e.Name(), ".") {
			r.read(path.Join(dir, e.Name()))
		}
	}
}

// Below returns the path within a data directory that a setting names, or "" if that is outside of it. A relative name begins
// at the directory from, which is within.
func Below(dataDirectory, from, name string) string {
	if !path.IsAbs(name) {
		name = path.Join(dataDirectory, from, name)
	}
	p, err := filepath.Rel(dataDirectory, name)
	if err != nil || !filepath.IsLocal(p) {
		return ""
	}
	return p
}

var logOption = regexp.MustCompile(`log[_-]directory=([^"]+)"`)

// WithLogsOf returns a layout that also has the log directories which the settings and the last command line name.
func (l Layout) WithLogsOf(dir fs.FS, at string) Layout {
	names := []string{ReadSettings(dir, at).Values["log_directory"]}
	options, _ := fs.ReadFile(dir, "postmaster.opts") // no server may have run yet
	for _, match := range logOption.FindAllSubmatch(options, -1) {
		names = append(names, string(match[1]))
	}
	for _, name := range names {
		if p := Below(at, ".", name); p != "" && p != "." && l.PartOf(p) == Configuration {
			l.LogDirectories = append(slices.Clone(l.LogDirectories), p)
		}
	}
	return l
}
