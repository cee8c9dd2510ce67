//go:build linux

package fusefs

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"everpage/pageapi/overlay"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// The overlay of these tests has one relation, none of whose pages is local.
const (
	table       = "base/5/16384"
	tableBlocks = 40
)

// remotePages stands in for the cluster.
type remotePages struct {
	down  atomic.Bool
	reads atomic.Int64
	hung  sync.RWMutex // is held while the nodes do not respond
}

func (r *remotePages) ReadBlocks(ctx context.Context, _ pg.RelFork, first pg.BlockNumber, _ pg.LSN, dst []byte) error {
	r.reads.Add(1)
	for !r.hung.TryRLock() {
		if err := retry.Sleep(ctx, 20*time.Millisecond); err != nil {
			return err
		}
	}
	defer r.hung.RUnlock()
	if r.down.Load() {
		return errors.New("no node responds")
	}
	copy(dst, remoteTable()[int(first)*pg.BlockSize:])
	return nil
}

func remoteTable() (b []byte) {
	for block := range tableBlocks {
		page := bytes.Repeat(fmt.Appendf(nil, "%7d.", block), pg.BlockSize/8)
		clear(page[:8]) // pd_lsn
		b = append(b, page...)
	}
	return b
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

type fixture struct {
	remotePages
	Options
	fs      *FS
	unmount func()
	more    uint32 // further relations like table, with the following numbers

	writesThrough bool // no file is passed through
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	if testing.Short() {
		t.Skip("mounts a file system")
	}
	return &fixture{Options: Options{Overlay: t.TempDir(), Mountpoint: t.TempDir(), Owner: os.Geteuid(), Group: os.Getegid()}}
}

// create writes an overlay of format 1, and mounts it.
func (f *fixture) create(t *testing.T) *fixture {
	t.Helper()
	f.write(t)
	f.mount(t)
	return f
}

func (f *fixture) write(t *testing.T) {
	t.Helper()
	for _, dir := range []string{".everpage/pages", "base/5", "global", "pg_wal"} {
		must(t, os.MkdirAll(f.local(dir), 0o700))
	}
	relations := []byte("everpage relations 1\n")
	for i := range f.more + 1 {
		for _, n := range []uint32{pg.DefaultTablespace, 5, 16384 + i, 0, tableBlocks} {
			relations = binary.BigEndian.AppendUint32(relations, n)
		}
	}
	relations = binary.BigEndian.AppendUint32(relations, crc32.Checksum(relations, crc32.MakeTable(crc32.Castagnoli)))
	for name, content := range map[string]string{
		"origin.json": `{"format": 1, "lsn": "0/1000000", "major": 15}`, "relations": string(relations), "ends": "", "pg_control": "control",
	} {
		must(t, os.WriteFile(f.local(".everpage/"+name), []byte(content), 0o600))
	}
}

func (f *fixture) mount(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	mounted, err := Mount(ctx, f, f.Options)
	f.fs, f.unmount = mounted, func() {
		cancel()
		must(t, mounted.Wait())
	}
	must(t, err)
	t.Cleanup(f.unmount)
	disablePolling(t, f.Mountpoint)
	if f.OpenDisposable != nil {
		disablePolling(t, WALPoint(f.Mountpoint))
	}
	if f.writesThrough {
		mounted.passthrough.Store(false)
	}
}

// disablePolling makes the kernel learn that a mount does not support poll. Otherwise the first os.Open would ask it, in a
// system call during which Go cannot stop the world, and a garbage collection in this same process would deadlock. go-fuse
// answers for the name below, but does not open it itself on a mount that it gets as a descriptor.
func disablePolling(t *testing.T, point string) {
	t.Helper()
	fd, err := unix.Open(filepath.Join(point, ".go-fuse-epoll-hack"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	must(t, err)
	_, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	must(t, err, unix.Close(fd))
}

// remount also empties the kernel's caches.
func (f *fixture) remount(t *testing.T) {
	t.Helper()
	f.unmount()
	f.mount(t)
}

func (f *fixture) local(name string) string   { return filepath.Join(f.Overlay, name) }
func (f *fixture) mounted(name string) string { return filepath.Join(f.Mountpoint, name) }

func wantContent(t *testing.T, path string, want []byte) {
	t.Helper()
	if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%s differs: it has %d bytes, want %d; error: %v", path, len(got), len(want), err)
	}
}

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: %v, want %v", what, got, want)
	}
}

func writeAt(path string, b []byte, offset int64) error {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = file.WriteAt(b, offset)
	return errors.Join(err, file.Sync(), file.Close())
}

func TestLocalWritesCoverRemotePages(t *testing.T) {
	f := newFixture(t).create(t)
	want := remoteTable()
	if info, err := os.Stat(f.mounted(table)); err != nil || info.Size() != int64(len(want)) || f.reads.Load() != 0 {
		t.Fatalf("stat: %v after %d reads; error: %v", info, f.reads.Load(), err)
	}
	const across = 3*pg.BlockSize - 4 // the boundary of two pages
	copy(want[across:], "modified")
	want = append(want, bytes.Repeat([]byte{1}, pg.BlockSize)...)
	must(t, writeAt(f.mounted(table), []byte("modified"), across), writeAt(f.mounted(table), want[tableBlocks*pg.BlockSize:], tableBlocks*pg.BlockSize))
	f.remount(t)
	wantContent(t, f.mounted(table), want)

	// Truncated pages must not come back from the cluster when the file grows again.
	must(t, os.Truncate(f.mounted(table), 5*pg.BlockSize), writeAt(f.mounted(table), []byte{2}, 9*pg.BlockSize-1))
	want = slices.Concat(want[:5*pg.BlockSize], make([]byte, 4*pg.BlockSize-1), []byte{2})
	f.remount(t)
	wantContent(t, f.mounted(table), want)

	must(t, os.Remove(f.mounted(table)))
	f.remount(t)
	if names, err := os.ReadDir(f.mounted("base/5")); err != nil || len(names) != 0 {
		t.Errorf("after unlink: %v; error: %v", names, err)
	}
}

func TestUnreadablePageIsAnIOError(t *testing.T) {
	f := newFixture(t).create(t)
	f.down.Store(true)
	_, err := os.ReadFile(f.mounted(table))
	wantError(t, "read without a cluster", err, unix.EIO)
	f.down.Store(false)
	wantContent(t, f.mounted(table), remoteTable())
}

// The kernel caches names for as long as the mount exists, so the nodes must follow a rename.
func TestRenameOfADirectory(t *testing.T) {
	f := newFixture(t).create(t)
	must(t, os.MkdirAll(f.mounted("slot.tmp/inner"), 0o700), os.WriteFile(f.mounted("slot.tmp/inner/state"), []byte("old"), 0o600))
	must(t, os.Rename(f.mounted("slot.tmp"), f.mounted("slot")))
	must(t, os.WriteFile(f.mounted("slot/inner/state.tmp"), []byte("new"), 0o600))
	must(t, os.Rename(f.mounted("slot/inner/state.tmp"), f.mounted("slot/inner/state")))
	f.remount(t)
	wantContent(t, f.mounted("slot/inner/state"), []byte("new"))
	_, err := os.Stat(f.mounted("slot.tmp"))
	wantError(t, "stat of the old name", err, fs.ErrNotExist)
}

// No server can start on the overlay itself until it has all pages.
func TestHydrate(t *testing.T) {
	f := newFixture(t).create(t)
	wantContent(t, f.mounted("global/pg_control"), []byte("control"))
	if overlay.Complete(f.Overlay) {
		t.Error("the overlay has pg_control while pages are missing")
	}
	want := remoteTable()
	copy(want[pg.BlockSize+100:], "modified")
	must(t, writeAt(f.mounted(table), []byte("modified"), pg.BlockSize+100), f.fs.dir.Hydrate(t.Context(), func(int64, int64) {}))
	f.unmount()
	wantContent(t, f.local(table), want)
	wantContent(t, f.local("global/pg_control"), []byte("control"))
}

func TestAbort(t *testing.T) {
	f := newFixture(t).create(t)
	if second, err := Mount(t.Context(), f, Options{Overlay: f.Overlay, Mountpoint: t.TempDir()}); err == nil {
		t.Errorf("the overlay is mounted twice: %v", second)
	}
	file, err := os.Open(f.mounted(table))
	must(t, err)
	defer file.Close()
	must(t, Abort(f.Mountpoint), Abort(f.Mountpoint))
	if _, err := file.Read(make([]byte, 1)); err == nil {
		t.Error("an open file is still served")
	}
	if names, err := os.ReadDir(f.Mountpoint); err != nil || len(names) != 0 {
		t.Errorf("the mount point has %v; error: %v", names, err)
	}
}

func TestMountWithoutPrivilege(t *testing.T) {
	f := newFixture(t).create(t)
	f.unmount()
	failed := make(chan error)
	go func() {
		runtime.LockOSThread() // capabilities belong to the thread, which ends with the goroutine
		var none [2]unix.CapUserData
		err := errors.Join(unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0),
			unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]))
		if err == nil {
			_, err = Mount(t.Context(), f, f.Options)
		}
		failed <- err
	}()
	if err := <-failed; !strings.Contains(fmt.Sprint(err), "CAP_SYS_ADMIN") {
		t.Errorf("the error does not name the privilege: %v", err)
	}
}
