package clone

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"everpage/wal/pg"
)

// commandLineSetting matches a setting in postmaster.opts, which has each argument in quotes.
var commandLineSetting = regexp.MustCompile(`"(?:--|-c(?:" ")?)([\w.-]+)=([^"]*)"`)

// settingValues are settings by their names in lower case.
type settingValues map[string]string

// presentSettings returns the settings of a data directory's files, and of its server's last command line.
func presentSettings(dir string) (settingValues, error) {
	options, err := os.ReadFile(filepath.Join(dir, "postmaster.opts"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	typed := settingValues{}
	for _, match := range commandLineSetting.FindAllStringSubmatch(string(options), -1) {
		typed[strings.ReplaceAll(strings.ToLower(match[1]), "-", "_")] = match[2]
	}
	all := settingValues{}
	for _, file := range []string{cmp.Or(typed["config_file"], "postgresql.conf"), "postgresql.auto.conf"} {
		if err := all.readFile(resolveIn(dir, file), 0); err != nil {
			return nil, err
		}
	}
	maps.Copy(all, typed)
	return all, nil
}

func resolveIn(dir, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dir, path)
}

// readFile adds the settings of a file, if it exists, and of those that it includes.
func (s settingValues) readFile(path string, depth int) error {
	const maxDepth = 10 // CONF_FILE_MAX_DEPTH
	if depth > maxDepth {
		return fmt.Errorf("%s: includes are nested too deeply", path)
	}
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for line := range strings.Lines(string(text)) {
		name, value, ok := pg.ParseSetting(line)
		if !ok {
			continue
		}
		var err error
		switch name {
		case "include", "include_if_exists":
			err = s.readFile(resolveIn(filepath.Dir(path), value), depth+1)
		case "include_dir":
			err = s.readDir(resolveIn(filepath.Dir(path), value), depth+1)
		default:
			s[name] = value
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s settingValues) readDir(dir string, depth int) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if e.IsDir() || filepath.Ext(e.Name()) != ".conf" || strings.HasPrefix(e.Name(), ".") {
			continue
		}
		if err := s.readFile(filepath.Join(dir, e.Name()), depth); err != nil {
			return err
		}
	}
	return nil
}
