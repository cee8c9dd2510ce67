package hba

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"

	"everpage/pageapi/datadir"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// FromFile reads rules from this machine, in the syntax of the newest major version. All references must be readable.
func FromFile(name string) (*Rules, error) {
	const withIncludes = 16
	r, err := Read(localFiles{}, name, withIncludes)
	if err != nil {
		return nil, err
	}
	if missing := r.Missing(); len(missing) > 0 {
		return nil, fmt.Errorf("%s refers to %s, which could not be read", name, strings.Join(missing, ", "))
	}
	return r, nil
}

type localFiles struct{}

func (localFiles) ReadFile(name string) ([]byte, error) {
	b, err := disk.ReadInput(name)
	return disk.Text(b), err
}

func (localFiles) List(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if !e.IsDir() {
			names = append(names, e.Name())
		}
	}
	return names, err
}

// ErrNoFile says that a cluster's configuration files include no pg_hba.conf.
var ErrNoFile = errors.New("the primary's pg_hba.conf is not known")

// FromCluster reads the rules from the configuration files that Everpage has of a primary.
func FromCluster(c *datadir.Cluster) (*Rules, error) {
	files := storedFiles{}
	for _, f := range c.Files {
		files[f.Path] = f.Content
	}
	for _, name := range []string{pg.ExpandedHBA, "pg_hba.conf"} {
		if _, ok := files[name]; ok {
			return Read(files, name, c.Control.Major)
		}
	}
	return nil, ErrNoFile
}

// storedFiles are configuration files by their path in the data directory.
type storedFiles map[string][]byte

var errNotStored = errors.New("the file is not among those that Everpage stores")

func (s storedFiles) ReadFile(name string) ([]byte, error) {
	if b, ok := s[name]; ok {
		return b, nil
	}
	if f, err := pg.Classify(name); err == nil && f.Kind == pg.FileConfig {
		return nil, fs.ErrNotExist
	}
	return nil, errNotStored
}

func (s storedFiles) List(dir string) (names []string, err error) {
	if !fs.ValidPath(dir) {
		return nil, errNotStored
	}
	for name := range s {
		if path.Dir(name) == dir {
			names = append(names, path.Base(name))
		}
	}
	return names, nil
}
