package fromstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"everpage/chunk"
	"everpage/pageapi/datadir"
)

// scratch is a private directory for the data of a temporary node. Its process holds a lock on it, and makes the data
// directory inside only then. So an unlocked one with a data directory was left by a killed process.
type scratch struct {
	locked *os.File
	path   string // by which the node reaches it
}

// placeScratch makes a scratch directory beside a destination. If there is none, or that fails, it uses tempDir.
func placeScratch(destination, tempDir string) (*scratch, error) {
	if destination != "" {
		if s, err := newScratchBeside(destination); err == nil {
			return s, nil
		}
	}
	return newScratch(tempDir)
}

func newScratchBeside(destination string) (*scratch, error) {
	parent, err := beside(destination)
	if err != nil {
		return nil, err
	}
	s, err := newScratch(parent)
	if err != nil {
		return nil, err
	}
	if err := s.pin(); err != nil {
		return nil, errors.Join(err, s.remove())
	}
	return s, nil
}

// beside returns where the scratch directory of a restore goes: into the nearest directory above its destination, or into
// the destination itself if only that is writable or on the same file system.
func beside(destination string) (string, error) {
	dir, err := filepath.Abs(destination)
	if err != nil {
		return "", err
	}
	parent := filepath.Dir(dir)
	var own, above unix.Stat_t
	for errors.Is(unix.Stat(parent, &above), unix.ENOENT) {
		parent = filepath.Dir(parent)
	}
	exists := unix.Stat(dir, &own) == nil
	if exists && (own.Dev != above.Dev || unix.Access(parent, unix.W_OK) != nil) {
		return dir, nil
	}
	return parent, nil
}

// newScratch makes a scratch directory, and removes the abandoned ones beside it.
func newScratch(parent string) (*scratch, error) {
	removeAbandoned(parent)
	dir, err := os.MkdirTemp(parent, datadir.ScratchPrefix)
	if err != nil {
		return nil, err
	}
	s, err := lockScratch(dir)
	if err != nil {
		return nil, errors.Join(err, os.Remove(dir))
	}
	return s, nil
}

// pin makes root reach the directory by its descriptor. The directory above may belong to the server's account, which could
// otherwise replace it by a link to anywhere.
func (s *scratch) pin() error {
	path := fmt.Sprint("/proc/self/fd/", s.locked.Fd())
	var own unix.Stat_t
	if os.Geteuid() != 0 || unix.Stat(path, &own) != nil {
		return nil
	}
	if own.Uid != 0 {
		return fmt.Errorf("%s does not belong to root", s.path)
	}
	s.path = path
	return nil
}

// NameScratch adds the place of the scratch directory to an error that concerns it.
func (b *Backup) NameScratch(err error) error {
	s := b.scratch
	if err == nil || (!strings.Contains(err.Error(), s.path+"/") && !errors.Is(err, chunk.ErrFull)) {
		return err
	}
	return fmt.Errorf("%w\nthe temporary files are in %s; TMPDIR selects another place", err, filepath.Dir(s.locked.Name()))
}

func lockScratch(dir string) (*scratch, error) {
	f, err := os.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &scratch{locked: f, path: dir}, nil
}

const dataDir = "node"

func (s *scratch) data() string { return filepath.Join(s.path, dataDir) }

func (s *scratch) remove() error {
	defer s.locked.Close()
	return os.RemoveAll(s.locked.Name())
}

// removeAbandoned removes this account's abandoned scratch directories, as far as it can.
func removeAbandoned(parent string) {
	entries, _ := os.ReadDir(parent)
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), datadir.ScratchPrefix) {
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
