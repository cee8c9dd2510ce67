package clonetest

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
)

// A mount namespace that another test creates has a private copy of the mount, which must not keep the disk in use.
func TestUnmountBesideAnotherNamespace_Slow(t *testing.T) {
	if testing.Short() {
		t.Skip("needs root")
	}
	dir := t.TempDir()
	disk, err := NewDisk(t.Context(), t.TempDir(), dir, 16<<20)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	other := exec.CommandContext(t.Context(), "sleep", "infinity")
	other.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	if err := other.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = other.Wait() }) // the end of the test has killed it

	if err := disk.Unmount(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := disk.Mount(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(file); err != nil {
		t.Error(err)
	}
	if err := disk.Unmount(t.Context()); err != nil {
		t.Fatal(err)
	}
}
