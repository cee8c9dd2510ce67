//go:build linux

package fusefs

import (
	"cmp"
	"context"
	"slices"
	"time"

	"golang.org/x/sys/unix"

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
		if retry.Sleep(mounted, idlePoll) != nil {
			return
		}
	}
}

// unmountIfIdle reports whether all is unmounted. The kernel refuses only for users of the same mount point, so open files
// are counted here as well: they may have been opened through a container's bind mount.
func (f *FS) unmountIfIdle() bool {
	trees := f.servedTrees()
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

// detach unmounts all at once. Whoever is still there is served to the end.
func (f *FS) detach() {
	for _, t := range f.servedTrees() {
		if IsMounted(t.point) { // else this would unmount what lies beneath
			_ = unmount(t.point, unix.MNT_DETACH) // the supervisor aborts what is left
		}
	}
}

// servedTrees lists the data directory first.
func (f *FS) servedTrees() []*tree {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.SortedFunc(slices.Values(f.trees), func(a, b *tree) int { return cmp.Compare(a.tablespace, b.tablespace) })
}

// ended records that the kernel has closed a tree's connection. Only a dropped tablespace may end alone.
func (f *FS) ended(t *tree) {
	if t.tablespace == pg.DefaultTablespace || f.dir.HasTablespace(t.tablespace) {
		f.wanted.end()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.trees = slices.DeleteFunc(f.trees, func(other *tree) bool { return other == t })
	if len(f.trees) == 0 {
		f.wanted.end()
		f.mounted.end()
	}
}
