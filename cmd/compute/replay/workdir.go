package replay

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/postmaster"
	"everpage/wal/disk"
	"everpage/wal/retry"
)

const (
	lockFile = "everpage-import.lock" // also marks the directory as safe to remove
	copyDir  = "copy"                 // has the server and its files
	fetchDir = "fetch"                // is the data directory of the restore command
	// minFree is never used up, because production or a node may share the file system.
	minFree = 64 << 20
)

// plainPath matches what fits in a socket address, and needs no quoting in a shell or a connection string.
var plainPath = regexp.MustCompile(`^[\w/.-]{1,83}$`)

// workDir is the only directory that a replay writes.
type workDir struct {
	dir     string
	alias   string // dir if it is a plainPath, or else a link to it
	lock    *os.File
	account clone.Account // of the server
}

// path returns the path of a file of the copy.
func (w *workDir) path(name string) string { return filepath.Join(w.dir, copyDir, name) }

func (w *workDir) socketDir() string { return w.alias + "/" + copyDir }

// resolve returns an absolute path without links. The last components need not exist.
func resolve(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	} else if path == filepath.Dir(path) {
		return path
	}
	return filepath.Join(resolve(filepath.Dir(path)), filepath.Base(path))
}

func within(path, dir string) bool {
	rel, err := filepath.Rel(resolve(dir), resolve(path))
	return err == nil && filepath.IsLocal(rel)
}

func exists(path ...string) bool {
	_, err := os.Stat(filepath.Join(path...))
	return err == nil
}

func stat(info fs.FileInfo) *syscall.Stat_t { return info.Sys().(*syscall.Stat_t) }

// lockWorkDir creates a work directory, or takes over an abandoned one.
func lockWorkDir(ctx context.Context, dir string, account clone.Account) (*workDir, error) {
	w := &workDir{dir: resolve(dir), account: account}
	w.alias = w.dir
	if !plainPath.MatchString(w.dir) {
		w.alias = fmt.Sprintf("/tmp/everpage-import-%.8x", sha256.Sum256([]byte(w.dir)))
	}
	if err := os.MkdirAll(w.dir, 0o711); err != nil {
		return nil, err
	}
	if entries, err := os.ReadDir(w.dir); err != nil || (len(entries) > 0 && !exists(w.dir, lockFile)) {
		return nil, errors.Join(err, fmt.Errorf("work directory %s is not empty", dir))
	}
	if info, err := os.Stat(w.dir); err != nil || int(stat(info).Uid) != os.Geteuid() {
		return nil, errors.Join(err, fmt.Errorf("work directory %s belongs to another user", dir))
	}
	var err error
	if w.lock, err = os.OpenFile(filepath.Join(w.dir, lockFile), os.O_RDWR|os.O_CREATE|syscall.O_NOFOLLOW, 0o600); err != nil {
		return nil, err
	}
	// The server inherits the lock, and takes a moment to exit after its parent was killed.
	ctx, cancel := context.WithTimeoutCause(ctx, 5*time.Second, fmt.Errorf("another import is using work directory %s", dir))
	defer cancel()
	for {
		if err = syscall.Flock(int(w.lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) {
			err = retry.Sleep(ctx, 20*time.Millisecond)
		} else if err == nil {
			return w, nil
		}
		if err != nil {
			return nil, errors.Join(err, w.lock.Close())
		}
	}
}

// prepare creates what the restore command needs. It leaves the copy of an earlier replay.
func (w *workDir) prepare(ctx context.Context) error {
	if err := w.clear(copyDir, keptFile); err != nil {
		return err
	}
	if w.alias != w.dir {
		if err := os.Symlink(w.dir, w.alias); err != nil {
			return err
		}
	}
	fetch := filepath.Join(w.dir, fetchDir)
	for dir, mode := range map[string]fs.FileMode{w.dir: 0o711, fetch: 0o755, fetch + "/global": 0o755, fetch + "/pg_wal": 0o700} {
		if err := mkdirWithMode(dir, mode); err != nil {
			return err
		}
	}
	probe := exec.CommandContext(ctx, "/bin/sh", "-c", ":")
	probe.Dir = w.dir
	probe.SysProcAttr = postmaster.Attributes(w.account.UID, w.account.GID)
	if errors.Is(probe.Run(), fs.ErrPermission) {
		return fmt.Errorf("user %s, who runs the temporary standby, cannot access %s: choose another work directory", w.account.Name, w.dir)
	}
	return nil
}

// mkdirWithMode ignores the umask.
func mkdirWithMode(dir string, mode fs.FileMode) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return os.Chmod(dir, mode)
}

// shareFetchDir lets the server's account write the destination of the restore command.
func (w *workDir) shareFetchDir() error {
	return os.Lchown(filepath.Join(w.dir, fetchDir, "pg_wal"), w.account.UID, w.account.GID)
}

// resetCopy replaces any earlier copy with empty directories.
func (w *workDir) resetCopy() error {
	if err := w.forgetKept(); err != nil {
		return err
	}
	if err := os.RemoveAll(w.path("")); err != nil {
		return err
	}
	return w.makeCopyDirs()
}

// makeCopyDirs closes the copy to other accounts until makeStandby: the owner of restored files could replace them with
// links.
func (w *workDir) makeCopyDirs() error {
	if err := w.mkdirs("data", "tablespaces"); err != nil {
		return err
	}
	return mkdirWithMode(w.path("run"), 0o711)
}

func (w *workDir) mkdirs(names ...string) (err error) {
	for _, name := range names {
		err = errors.Join(err, os.MkdirAll(w.path(name), 0o700))
	}
	return err
}

// chown gives a directory tree to the server's account.
func (w *workDir) chown(name string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	entries, err := os.ReadDir(w.path(name))
	for _, e := range entries {
		if child := filepath.Join(name, e.Name()); e.IsDir() {
			err = errors.Join(err, w.chown(child))
		} else {
			err = errors.Join(err, os.Lchown(w.path(child), w.account.UID, w.account.GID))
		}
	}
	return errors.Join(err, os.Lchown(w.path(name), w.account.UID, w.account.GID))
}

// chownFile is chown for an open file.
func (w *workDir) chownFile(f *os.File) error {
	if os.Geteuid() != 0 {
		return nil
	}
	return f.Chown(w.account.UID, w.account.GID)
}

// checkSpace returns a *SpaceError unless n more bytes can be written.
func (w *workDir) checkSpace(n int64) error {
	if free, err := disk.Free(w.dir); err == nil && int64(free) < n+minFree {
		return &SpaceError{w.dir, n + minFree, int64(free)}
	}
	return nil
}

// clear removes all but some entries and the lock file, so that an interrupted removal leaves the directory marked.
func (w *workDir) clear(except ...string) error {
	if target, _ := os.Readlink(w.alias); target == w.dir {
		_ = os.Remove(w.alias) // if it belongs to another user, prepare fails
	}
	entries, err := os.ReadDir(w.dir)
	for _, e := range entries {
		if e.Name() != lockFile && !slices.Contains(except, e.Name()) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(w.dir, e.Name())))
		}
	}
	return err
}

// release unlocks the directory, and removes it unless it has a kept copy.
func (w *workDir) release() error {
	defer w.lock.Close()
	if exists(w.dir, keptFile) {
		return w.clear(copyDir, keptFile)
	}
	if err := w.clear(); err != nil {
		return err
	}
	defer os.Remove(w.dir) // fails for a mount point
	return os.Remove(filepath.Join(w.dir, lockFile))
}
