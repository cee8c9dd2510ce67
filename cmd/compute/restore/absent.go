package restore

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"everpage/pageapi/datadir"
)

// absentDirs are the directories that a restore may create. If one were left after a refusal, "mv main.old main" would
// move the old database into it.
type absentDirs struct{ paths []string }

// watch adds those of some absolute paths, and of their parents, that do not exist. It ignores an empty one.
func (a *absentDirs) watch(paths ...string) {
	for _, path := range paths {
		for ; filepath.IsAbs(path); path = filepath.Dir(path) {
			if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
				break
			}
			a.paths = append(a.paths, path)
		}
	}
}

// watchTablespaces returns a datadir.Options.TablespaceTarget that also watches the results of another.
func (a *absentDirs) watchTablespaces(target func(datadir.Tablespace) (string, error)) func(datadir.Tablespace) (string, error) {
	return func(t datadir.Tablespace) (string, error) {
		location, err := target(t)
		a.watch(location)
		return location, err
	}
}

// removeEmpty removes those that exist by now, and have no file.
func (a *absentDirs) removeEmpty() {
	slices.SortFunc(a.paths, func(x, y string) int { return cmp.Compare(len(y), len(x)) }) // children first
	for _, path := range a.paths {
		_ = syscall.Rmdir(path)
	}
}
