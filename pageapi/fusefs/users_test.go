//go:build linux

package fusefs

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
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
	if HasOtherLabel(f.Mountpoint, f.Label) || !HasOtherLabel(f.Mountpoint, "another") {
		t.Error("the label is not recognized")
	}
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

func TestContainerDoesNotShareMounts(t *testing.T) {
	if testing.Short() {
		t.Skip("creates a mount namespace")
	}
	for _, flags := range []uintptr{0, unix.CLONE_NEWNS} {
		cmd := exec.Command("sleep", "600")
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: flags}
		must(t, cmd.Start())
		if got := sharesMounts(uint32(cmd.Process.Pid)); got != (flags == 0) {
			t.Errorf("with the flags %#x: %t", flags, got)
		}
		must(t, cmd.Process.Kill())
		_ = cmd.Wait() // it reports the signal
	}
}
