package fromstore

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// scratch is a private directory for the data of a temporary node. Its process holds a lock on it, and makes the data
// directory inside only then. So an unlocked one with a data directory was left by a killed process.
type scratch struct{ locked *os.File }

const scratchPrefix = "everpage-from-store-"

// newScratch makes a scratch directory, and removes the abandoned ones beside it.
func newScratch(parent string) (*scratch, error) {
	removeAbandoned(parent)
	dir, err := os.MkdirTemp(parent, scratchPrefix)
	if err != nil {
		return nil, err
	}
	s, err := lockScratch(dir)
	if err != nil {
		return nil, errors.Join(err, os.Remove(dir))
	}
	return s, nil
}

func lockScratch(dir string) (*scratch, error) {
	f, err := os.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &scratch{f}, nil
}

const dataDir = "node"

func (s *scratch) data() string { return filepath.Join(s.locked.Name(), dataDir) }

func (s *scratch) remove() error {
	defer s.locked.Close()
	return os.RemoveAll(s.locked.Name())
}

// removeAbandoned removes this account's abandoned scratch directories, as far as it can.
func removeAbandoned(parent string) {
	entries, _ := os.ReadDir(parent)
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), scratchPrefix) {
			continue
		}
		dir := filepath.Join(parent, e.Name())
		var data syscall.Stat_t
		if err := syscall.Lstat(filepath.Join(dir, dataDir), &data); err != nil || int(data.Uid) != os.Geteuid() {
			continue
		}
		if s, err := lockScratch(dir); err == nil {
			_ = s.remove() // the next command tries again
		}
	}
}
