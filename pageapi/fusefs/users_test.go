//go:build linux

package fusefs

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

func TestUsersAreFoundAfterTheMountIsGone(t *testing.T) {
	f := newFixture(t)
	f.Label = f.Overlay
	f.create(t)
	wantUsers := func(got []int, want ...int) {
		t.Helper()
		if !slices.Equal(got, want) {
			t.Errorf("the users are %v, want %v", got, want)
		}
	}
	wantUsers(Users(f.Label, f.Mountpoint))
	file, err := os.Open(f.mounted(table))
	must(t, err)
	defer file.Close()
	wantUsers(Users("", f.Mountpoint), os.Getpid())
	must(t, Abort(f.Mountpoint))
	wantUsers(Users(f.Label, f.Mountpoint), os.Getpid())
	wantUsers(Users("another", f.Mountpoint))
}

func TestFileOpenInABindMountPreventsUnmounting(t *testing.T) {
	f := newFixture(t).create(t)
	bound := t.TempDir()
	must(t, unix.Mount(f.Mountpoint, bound, "", unix.MS_BIND, ""))
	defer unix.Unmount(bound, unix.MNT_DETACH)
	file, err := os.Open(filepath.Join(bound, table))
	must(t, err)
	if f.fs.unmountIfIdle() || !IsMounted(f.Mountpoint) {
		t.Error("the directory was unmounted")
	}
	must(t, file.Close())
	await(t, "it is unmounted", f.fs.unmountIfIdle)
}
