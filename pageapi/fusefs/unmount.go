//go:build linux

package fusefs

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"everpage/cluster/mountmode"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// idlePoll is how often a busy restore is tried again.
const idlePoll = 200 * time.Millisecond

// unmountWhenWanted ends all mounts once one has ended, or the caller of Mount asks for that. Those of a restore stay until
// none is in use: its server also uses absolute paths, and after pg_upgrade, another server uses its tablespaces.
func (f *FS) unmountWhenWanted(mounted context.Context) {
	<-f.wanted.Done()
	if !f.o.Restore {
		f.detach()
		return
	}
	for !f.unmountIfIdle() {
		if _, err := f.dir.Lstat(pidFile); f.dir.Mode() == mountmode.Disposable && errors.Is(err, fs.ErrNotExist) { // a successor must not wait for a shell
			f.abort()
		}
		if retry.Sleep(mounted, idlePoll) != nil {
			return
		}
	}
}

// unmountIfIdle reports whether all is unmounted. The kernel refuses only for users of the same mount point, so open files
// are counted here as well: they may have been opened through a container's bind mount.
func (f *FS) unmountIfIdle() bool {
	trees := f.trees.list()
	if slices.ContainsFunc(trees, func(t *tree) bool { return t.handles.Load() > 0 }) {
		return false
	}
	_ = f.dir.Flush() // the process may be killed once nothing is mounted; Close reports an error
	for _, t := range trees {
		if IsMounted(t.point) && unmount(t.point, 0) != nil {
			return false
		}
	}
	return true
}

// abort ends all mounts, and fails the requests of whoever is still there.
func (f *FS) abort() {
	for _, t := range f.trees.list() {
		_ = Abort(t.point) // the supervisor aborts what is left
	}
}

// detach unmounts all at once. Whoever is still there is served to the end.
func (f *FS) detach() {
	for _, t := range f.trees.list() {
		if IsMounted(t.point) { // else this would unmount what lies beneath
			_ = unmount(t.point, unix.MNT_DETACH) // the supervisor aborts what is left
		}
	}
}

// ended records that the kernel has closed a tree's connection. Only a dropped tablespace may end alone.
func (f *FS) ended(t *tree) {
	if t.tablespace == pg.DefaultTablespace || t.tablespace == walTablespace || f.dir.HasTablespace(t.tablespace) {
		f.wanted.end()
	}
	if left := f.trees.remove(t); left == 0 {
		f.wanted.end()
		f.mounted.end()
	}
}

// treeSet is safe for concurrent use.
type treeSet struct {
	mu    sync.Mutex
	trees []*tree
}

func (s *treeSet) add(t *tree) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.trees = append(s.trees, t)
}

func (s *treeSet) remove(t *tree) (left int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.trees = slices.DeleteFunc(s.trees, func(other *tree) bool { return other == t })
	return len(s.trees)
}

// list returns the data directory first.
func (s *treeSet) list() []*tree {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(slices.Values(s.trees), func(a, b *tree) int { return cmp.Compare(a.tablespace, b.tablespace) })
}
