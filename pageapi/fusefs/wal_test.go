//go:build linux

package fusefs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"everpage/pageapi/overlay"
)

// countedWAL stands in for the nodes.
type countedWAL struct {
	flushes atomic.Int64
	down    atomic.Bool
}

func (*countedWAL) Open(context.Context) error          { return nil }
func (*countedWAL) Remove(string) error                 { return nil }
func (*countedWAL) Admit(context.Context, uint32) error { return nil }
func (*countedWAL) EarlierSize(string) int64            { return 0 }

func (*countedWAL) ReadEarlier(context.Context, string) ([]byte, error) { return nil, os.ErrNotExist }

func (w *countedWAL) Flush(_ context.Context, _ string, check func() error) error {
	w.flushes.Add(1)
	if w.down.Load() {
		return unix.ENOSYS // which must not reach the kernel
	}
	return check()
}

// mountWAL mounts a disposable overlay, and returns its pg_wal.
func mountWAL(t *testing.T, disk WALDisk) string {
	f := newFixture(t)
	f.mountDisposable(t, disk)
	return WALPoint(f.Mountpoint)
}

func (f *fixture) mountDisposable(t *testing.T, disk WALDisk) {
	f.Log = slog.New(slog.DiscardHandler)
	f.OpenDisposable = func(*overlay.Dir) (WALDisk, Keeper, error) { return disk, nil, nil }
	f.write(t)
	const origin = `{"format": 1, "lsn": "0/1000000", "major": 15, "registration": {"disposable": true}}`
	must(t, os.WriteFile(f.local(".everpage/origin.json"), []byte(origin), 0o600))
	must(t, os.WriteFile(f.local(".everpage/state"), []byte("sealed\n"), 0o600))
	must(t, os.Mkdir(WALPoint(f.Mountpoint), 0o700))
	f.mount(t)
}

func TestEveryFdatasyncOfASegmentIsAFlush(t *testing.T) {
	disk := new(countedWAL)
	dir := mountWAL(t, disk)
	open := func(name string, flags int) (int, error) {
		fd, err := unix.Open(filepath.Join(dir, name), unix.O_CREAT|unix.O_RDWR|unix.O_CLOEXEC|flags, 0o600)
		if err == nil {
			t.Cleanup(func() { must(t, unix.Close(fd)) })
		}
		return fd, err
	}
	const name = "000000020000000000000001"
	for _, state := range []string{"new", "existing"} {
		for _, flag := range []int{unix.O_DSYNC, unix.O_SYNC} {
			if _, err := open(name, flag); !errors.Is(err, unix.EPERM) {
				t.Errorf("opening a %s segment with the flag %#x: got %v", state, flag, err)
			}
		}
		_, err := open(name, 0)
		must(t, err)
	}
	segment, err := open(name, 0)
	must(t, err)
	history, err := open("00000002.history", 0)
	must(t, err)

	must(t, unix.Fsync(segment), unix.Fsync(history), unix.Fdatasync(history))
	if n := disk.flushes.Load(); n != 0 {
		t.Fatalf("other syncs have caused %d flushes", n)
	}
	disk.down.Store(true)
	if err := unix.Fdatasync(segment); !errors.Is(err, unix.EIO) {
		t.Errorf("a flush that has failed: got %v", err)
	}
	disk.down.Store(false)
	must(t, unix.Fdatasync(segment))
	if n := disk.flushes.Load(); n != 2 {
		t.Errorf("got %d flushes, want 2", n)
	}
}

// earlierWAL has every segment.
type earlierWAL struct {
	countedWAL
	reads atomic.Int64
}

func (*earlierWAL) EarlierSize(name string) int64 { return int64(len(name)) }

func (w *earlierWAL) ReadEarlier(_ context.Context, name string) ([]byte, error) {
	w.reads.Add(1)
	return []byte(name), nil
}

func TestEarlierSegmentIsFetchedOnceForManyOpens(t *testing.T) {
	disk := new(earlierWAL)
	dir := mountWAL(t, disk)
	const segments = 3 * maxRecent
	for number := range segments {
		name := fmt.Sprintf("0000000100000000%08X", number)
		for range 5 {
			content, err := os.ReadFile(filepath.Join(dir, name))
			if err != nil || string(content) != name {
				t.Fatalf("%s: got %q and %v", name, content, err)
			}
		}
	}
	if reads := disk.reads.Load(); reads != segments {
		t.Errorf("%d segments were fetched %d times", segments, reads)
	}
}
