//go:build linux

package fusefs

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

func await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	deadline := time.After(time.Minute)
	for poll := time.Tick(10 * time.Millisecond); !holds(); {
		select {
		case <-poll:
		case <-deadline:
			t.Error("timed out waiting until", what)
			return
		}
	}
}

// Another program has filled the disk, but for a page and a half. The write fails, and reads show only what is stored.
func TestWriteIsStoredOrFails(t *testing.T) {
	for name, c := range map[string]struct {
		block    int
		complete bool
	}{"remote pages": {3, false}, "extension": {tableBlocks, false}, "complete mount": {tableBlocks, true}} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			must(t, unix.Mount("tmpfs", f.Overlay, "tmpfs", 0, "size=2m"))
			t.Cleanup(func() { must(t, unix.Unmount(f.Overlay, unix.MNT_DETACH)) })
			f.create(t)
			if c.complete {
				must(t, f.fs.dir.Hydrate(t.Context(), nil))
			}
			var st unix.Statfs_t
			must(t, unix.Statfs(f.Overlay, &st))
			must(t, os.WriteFile(f.local("filler"), make([]byte, int64(st.Bavail)*st.Bsize-3*pg.BlockSize/2), 0o600))
			file, err := os.OpenFile(f.mounted(table), os.O_WRONLY, 0)
			must(t, err)
			data := bytes.Repeat([]byte{7}, 4*pg.BlockSize)
			offset := c.block * pg.BlockSize
			_, err = file.WriteAt(data, int64(offset))
			wantError(t, "write", err, unix.ENOSPC)
			must(t, os.Remove(f.local("filler")), file.Close())

			seen, err := os.ReadFile(f.mounted(table))
			must(t, err)
			n := bytes.Count(seen, data[:1])
			old := remoteTable()
			f.remount(t)
			wantContent(t, f.mounted(table), seen)
			wantContent(t, f.mounted(table), slices.Concat(old[:offset], data[:n], old[min(offset+n, len(old)):]))
		})
	}
}

// A copy of the overlay shows what a killed mount would leave.
func TestUnsyncedWriteOutlivesTheMount(t *testing.T) {
	t.Parallel()
	f := newFixture(t).create(t)
	file, err := os.OpenFile(f.mounted(table), os.O_WRONLY, 0)
	must(t, err)
	defer file.Close()
	want := remoteTable()
	copy(want[100:], "modified")
	_, err = file.WriteAt(want[:pg.BlockSize], 0)
	must(t, err)
	await(t, "the page map is saved", func() bool {
		files, err := overlay.ReadEvictions(f.Overlay)
		return err == nil && len(files) > 0
	})
	left := newFixture(t)
	must(t, os.CopyFS(left.Overlay, os.DirFS(f.Overlay)))
	left.mount(t)
	wantContent(t, left.mounted(table), want)
}

func TestWaitingReadsDelayNothingElse(t *testing.T) {
	f := newFixture(t)
	f.more = 100
	f.create(t)
	must(t, writeAt(f.mounted(table), remoteTable(), 0))
	f.remount(t)
	var users sync.WaitGroup
	defer users.Wait()
	f.hung.Lock()
	defer f.hung.Unlock()
	for i := range f.more {
		users.Go(func() { wantContent(t, f.mounted(fmt.Sprint("base/5/", 16385+i)), remoteTable()) })
	}
	await(t, "all reads wait for the nodes", func() bool { return f.reads.Load() >= int64(f.more) })
	var done atomic.Bool
	users.Go(func() {
		wantContent(t, f.mounted(table), remoteTable())
		wantError(t, "write", writeAt(f.mounted(table), []byte("modified"), 100), nil)
		done.Store(true)
	})
	await(t, "a local file is read and written", done.Load)
}

// The kernel locks the pages that it reads ahead, which must not keep a local one from being used during an outage.
func TestWaitingReadReleasesItsNeighbors(t *testing.T) {
	f := newFixture(t).create(t)
	second := remoteTable()[pg.BlockSize : 2*pg.BlockSize]
	must(t, writeAt(f.mounted(table), second, pg.BlockSize))
	f.remount(t)
	var users sync.WaitGroup
	defer users.Wait()
	f.hung.Lock()
	defer f.hung.Unlock()
	users.Go(func() { wantContent(t, f.mounted(table), remoteTable()) })
	await(t, "the read waits for the nodes", func() bool { return f.reads.Load() > 0 })
	var done atomic.Bool
	users.Go(func() {
		wantError(t, "write", writeAt(f.mounted(table), second, pg.BlockSize), nil)
		done.Store(true)
	})
	await(t, "the local page is written", done.Load)
	await(t, "the kernel asks again for the page that is needed", func() bool { return f.reads.Load() > 1 })
}

func TestNeededReadsDoNotTimeOut(t *testing.T) {
	for _, in := range []fuse.ReadIn{{Size: uint32(os.Getpagesize())}, {Size: requestBytes, Flags: unix.O_DIRECT}} {
		if isReadAhead(&in) {
			t.Errorf("a read of %d bytes with the flags %#x may fail, but the kernel would not repeat it", in.Size, in.Flags)
		}
	}
}

func TestAttributesOfRemoteFiles(t *testing.T) {
	f := newFixture(t).create(t)
	stat := func() (st unix.Statx_t) {
		must(t, unix.Statx(unix.AT_FDCWD, f.mounted(table), unix.AT_STATX_FORCE_SYNC, unix.STATX_BASIC_STATS, &st))
		return st
	}
	created := time.Unix(1_700_000_000, 0)
	must(t, os.Chtimes(f.local(".everpage/relations"), created, created))
	f.remount(t)
	remote := stat()
	if remote.Blocks*512 < remote.Size || remote.Mtime.Sec != created.Unix() {
		t.Errorf("a remote file has %d blocks, and was modified at %d", remote.Blocks, remote.Mtime.Sec)
	}
	must(t, f.fs.dir.Hydrate(t.Context(), nil))
	if fetched := stat(); fetched.Mtime != remote.Mtime || fetched.Ctime != remote.Ctime {
		t.Error("fetching has changed the times")
	}
	must(t, writeAt(f.mounted(table), []byte("modified"), 100))
	if stat().Mtime == remote.Mtime {
		t.Error("a write has not changed the time")
	}
}

// pgBackRest's delta restore deletes pg_control first, and writes it last.
func TestReplacedControlFileStaysHidden(t *testing.T) {
	f := newFixture(t).create(t)
	const control = "global/pg_control"
	must(t, os.Remove(f.mounted(control)))
	f.remount(t)
	must(t, os.WriteFile(f.mounted(control+".tmp"), []byte("new"), 0o600))
	must(t, os.Rename(f.mounted(control+".tmp"), f.mounted(control)))
	if overlay.Complete(f.Overlay) {
		t.Error("the overlay counts as complete while pages are missing")
	}
	must(t, f.fs.dir.Hydrate(t.Context(), nil))
	wantContent(t, f.local(control), []byte("new"))
}
